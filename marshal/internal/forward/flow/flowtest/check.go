package flowtest

import (
	"fmt"
	"slices"
	"time"
)

// Report is the result of running a Plan.
type Report struct {
	Share    float64  // the throughput, as a fraction of the best fixed concurrency's or of an upper bound on that
	Promised float64  // the smallest Share that the manual promises
	Faults   []string // the properties that do not hold
	LeftOut  string   // the kind of service, if the manual promises no Share for it
}

func (p Plan) isSlow() bool { return p.Takes > min(5*time.Second, p.timeout()/3) }

func (p Plan) recoveryTime() time.Duration {
	if p.isSlow() {
		return 20 * time.Minute
	}
	return 10 * time.Minute
}

// offered returns how many messages could be accepted in a second without the trouble.
func (p Plan) offered() float64 {
	if p.PerSecond > 0 {
		return min(p.PerSecond, p.Capacity())
	}
	return p.Capacity()
}

// upperBound returns how many messages per second can be accepted in the long run, of the keys that the
// trouble does not affect.
func (p Plan) upperBound() float64 {
	bound := p.offered()
	if p.has(RefusedKeys, BusyTenant, HangingKeys) && p.PerSecond > 0 {
		bound = min(p.Capacity(), p.PerSecond*(1-p.Share))
	}
	switch {
	case p.has(BucketLimit, WindowLimit):
		return min(bound, p.Limit)
	case p.has(BusyTenant):
		return min(bound, smallTenants*p.Limit)
	case p.Stage == AfterWork:
		return min(bound, p.Capacity()*(1-p.Share))
	}
	return bound
}

// bestFixed returns the most messages that any fixed concurrency gets accepted in the measured period.
// Those runs leave out the event.
func (p Plan) bestFixed(bound float64) (best float64) {
	p.Event = ""
	if p.has(BucketLimit, WindowLimit) { // bound already includes the rate limit
		p.Trouble = ""
	}
	if early := p.From - 3*time.Minute; early > 0 && !p.hangs() { // only hangs change with time, so other runs can be shorter
		p.From, p.To, p.TroubleAt = p.From-early, p.To-early, max(p.TroubleAt-early, 0)
	}
	for p.Fixed = Defaults().Concurrency; p.Fixed > 0 && best < 0.95*bound; p.Fixed = p.Fixed * 2 / 3 {
		if float64(p.Fixed*p.Forwarders) > p.Capacity()*Timeout.Seconds() && p.Fixed > 1 && !p.hangs() {
			continue // the queue would be longer than the timeout
		}
		m := new(Model)
		s := p.Start(m)
		m.Play(s, p.Load, p.To)
		got := float64(s.Tally(p.From, p.To).Others)
		if best = max(best, got); got < 0.8*best && s.Tally(0, p.To).TimedOut == 0 { // a lower concurrency can only be worse
			break
		}
	}
	return min(best, bound)
}

// Check checks the four properties of docs/forward-limits.md, once the plan has run until To.
// deadLetters holds the keys of the dead letters.
func (p Plan) Check(s *Server, deadLetters []int) Report {
	r := Report{Promised: 0.8, LeftOut: p.leftOut()}
	fault := func(format string, args ...any) { r.Faults = append(r.Faults, fmt.Sprintf(format, args...)) }

	got, possible := s.Tally(p.From, p.To), p.upperBound()*(p.To-p.From).Seconds()
	if p.isSlow() {
		r.Promised = 0.4
	}
	if float64(got.Others) < r.Promised*possible {
		possible = p.bestFixed(possible)
	}
	if r.Share = 1; float64(got.Others) < possible {
		r.Share = float64(got.Others) / possible
	}
	if r.Share < r.Promised && r.LeftOut == "" {
		fault("share: %d messages were accepted, where a fixed concurrency gets %.0f", got.Others, possible)
	}
	// The promised throughput also holds for other rate limits, but those may have to refuse more requests.
	singleThreads := p.Queue == Puma && p.Instances[0] == 1
	plain := p.Forwarders == 1 && p.Limit >= 5 && p.Refusal.RetryAfter <= 2*time.Second && !singleThreads
	if p.has(BucketLimit, WindowLimit) && plain && got.Refused > got.Accepted*3/2 {
		fault("rate limit: %d requests were refused, and %d accepted", got.Refused, got.Accepted)
	}

	if p.Event == Grows && p.offered()*p.Takes.Seconds() >= 10 { // with few requests at a time, chance decides
		later := s.Tally(p.At+time.Minute, p.At+3*time.Minute)
		if fair := later.Accepted * (len(p.Instances) - 1) / len(p.Instances); later.Connections >= 100 && later.ByAdded < fair*7/10 && r.LeftOut == "" {
			fault("added instances: they accepted %d of %d messages", later.ByAdded, later.Accepted)
		}
	}

	if good := slices.DeleteFunc(slices.Clone(deadLetters), func(key int) bool { return p.hangs() && p.isTroubled(key) }); len(good) > 0 {
		fault("dead letters: %d were good messages", len(good))
	}

	// By then, the requests from before the event have ended, and so have those that took their place.
	from, to, gap := p.At+3*Timeout, p.At+p.Lasts, 500*time.Millisecond
	if p.Event == Stalls && p.Refusal.Status == 0 {
		gap = p.timeout()
	}
	if sent := s.Tally(from, to).Requests; to > from && sent > p.Forwarders*int(3+(to-from)/gap) {
		fault("probes: %d requests were sent in %v without a success", sent, to-from)
	}
	return r
}

func (p Plan) timeout() time.Duration {
	if p.ProxyTimeout > 0 {
		return min(p.ProxyTimeout, Timeout)
	}
	return Timeout
}

// leftOut names the kind of service if docs/forward-limits.md promises no throughput for it.
func (p Plan) leftOut() string {
	most := float64(p.Forwarders * Defaults().Concurrency)
	capacity := p.Capacity() * p.timeout().Seconds() // the requests that the service can finish within one timeout
	smallest := capacity * float64(p.Instances[0]) / float64(p.workers())
	abandoned := min(scale(time.Second, most/p.Capacity()), time.Duration(p.Factor*min(p.Forwarders, 3))*Timeout/4)
	uneven := p.Spread == TenthSlow || p.Spread == HalfSlow || p.Queue.bindsWorkers()
	simple := p.Forwarders == 1 && p.Queue == Fair && p.Spread == Even && p.Trouble == ""
	switch {
	case p.Stage == AfterWork && p.Share > 0.5, p.has(BusyTenant) && (p.Share > 0.9 || p.Limit < 0.1):
		return "hardly any request succeeds"
	case p.PerSecond > 0 && p.PerSecond < p.Capacity()/2: // the remaining cases need a heavy load
		return ""
	case (p.Event == SlowsDown || p.Event == Shrinks) && !p.Drops && abandoned > p.recoveryTime()/2:
		return "a long queue of abandoned requests"
	case p.Queue == RandomOrder && !p.Drops && capacity < 4*most:
		return "a queue in random order"
	case len(p.Instances) > 1 && smallest < 200 && !simple, p.Instances[0] < slices.Max(p.Instances) && smallest < most:
		return "small or unequal instances"
	case p.Forwarders > 1 && (capacity < float64(3*p.Forwarders) || p.workers() < 2*p.Forwarders && uneven):
		return "too many forwarders"
	case p.hangs() && p.Takes > p.timeout()/2:
		return "slow requests beside hanging ones"
	}
	return ""
}
