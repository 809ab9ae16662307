package outage

import "time"

// Pause carries out marshal.Unavailable. Nothing starts until the pause ends. Then one call runs, and
// each result other than Unavailable allows one more at a time, so that a dependency that is still down
// gets one call and not hundreds. The zero value is not paused.
type Pause struct {
	limit   int // of the calls that started after the pause; 0 for none
	running int // those calls
	round   int // counts the pauses
	until   time.Duration
	fullAt  time.Duration // when a call last reached the limit
}

// slowCall is how long a call may keep the limit from growing.
const slowCall = 5 * time.Second

// Begin pauses until the given time, or extends the current pause.
func (p *Pause) Begin(until time.Duration) {
	p.until = max(p.until, until)
	p.limit, p.running = 1, 0
	p.round++
}

// Active reports whether calls are limited.
func (p *Pause) Active() bool { return p.limit > 0 }

// Until returns the end of the latest pause.
func (p *Pause) Until() time.Duration { return p.until }

// StartAt returns the earliest time at which another call may start. A result can make that earlier.
func (p *Pause) StartAt() time.Duration {
	if p.running < p.limit {
		return p.until
	}
	return p.fullAt + slowCall
}

// Started records a call, and returns the value for its Ended.
func (p *Pause) Started(now time.Duration) (round int) {
	p.running++
	if p.running >= p.limit {
		p.limit, p.fullAt = p.running, now
	}
	return p.round
}

// Withdrawn records the end of a call that says nothing about the dependency. Another may take its place.
func (p *Pause) Withdrawn(round int) {
	if round == p.round && p.Active() {
		p.running--
	}
}

// Ended records the end of a call. If it returned Unavailable, call Begin afterwards.
func (p *Pause) Ended(round, concurrency int) {
	if round != p.round || !p.Active() {
		return
	}
	p.running--
	p.limit++
	if p.limit >= concurrency {
		p.limit = 0
	}
}
