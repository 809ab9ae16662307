package outage

import (
	"math"
	"time"
)

// Target is a function of the application that can return Unavailable.
type Target uint8

// The targets.
const (
	Handler     Target = iota
	DeadLetters        // OnDeadLetter
)

// Pauses holds the Pause of a worker, which all its calls obey, and one for each target. The targets may
// use different services. So the one that returned Unavailable gets more calls only for its own results,
// however well the other is doing. The zero value is not paused.
type Pauses struct {
	all   Pause
	of    [2]Pause
	since time.Duration // when all became active
}

// Round identifies the pauses after which a call started.
type Round struct{ all, own int }

// Begin records that target has returned Unavailable.
func (p *Pauses) Begin(target Target, now, until time.Duration) {
	if !p.all.Active() {
		p.since = now
	}
	p.all.Begin(until)
	p.of[target].Begin(until)
}

// Active reports whether the calls of target are limited.
func (p *Pauses) Active(target Target) bool { return p.all.Active() || p.of[target].Active() }

// Period returns since when calls have been limited, and the end of the latest pause.
func (p *Pauses) Period() (since, until time.Duration) { return p.since, p.all.Until() }

// StartAt returns the earliest time at which another call of target may start, which is 0 if nothing limits
// it. A result can make that earlier.
func (p *Pauses) StartAt(target Target) (at time.Duration) {
	if p.all.Active() {
		at = p.all.StartAt()
	}
	if own := &p.of[target]; own.Active() {
		at = max(at, own.StartAt())
	}
	return at
}

// Room returns how many more calls the target's own pause allows.
func (p *Pauses) Room(target Target, now time.Duration) int {
	switch own := &p.of[target]; {
	case !own.Active():
		return math.MaxInt
	case own.StartAt() > now:
		return 0
	default:
		return max(own.limit-own.running, 1)
	}
}

// Started records a call, and returns the value for its Ended.
func (p *Pauses) Started(target Target, now time.Duration) (round Round) {
	if p.all.Active() {
		round.all = p.all.Started(now)
	}
	if own := &p.of[target]; own.Active() {
		round.own = own.Started(now)
	}
	return round
}

// Withdrawn replaces Ended for a call that returned Postpone.
func (p *Pauses) Withdrawn(target Target, round Round) {
	p.all.Withdrawn(round.all)
	p.of[target].Withdrawn(round.own)
}

// Ended records the end of a call. If it returned Unavailable, call Begin afterwards.
func (p *Pauses) Ended(target Target, round Round, concurrency int) {
	if round != (Round{}) {
		p.all.Ended(round.all, concurrency)
		p.of[target].Ended(round.own, concurrency)
	}
}
