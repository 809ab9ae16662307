package flowtest

import (
	"math"
	"slices"
	"time"
)

// Plan describes a service, its forwarders, one event that it must recover from, and one lasting trouble.
type Plan struct {
	Load
	Instances    []int // the workers of each instance, after the event
	Queue        Queue
	Drops        bool
	ProxyTimeout time.Duration
	ProxyStatus  int
	Takes        time.Duration // the longest latency, after the event
	Spread       Spread

	Event     Event
	At, Lasts time.Duration
	Factor    int      // the factor of a change in speed or size
	Outage    Response // the response during RefusesAll

	Trouble      Trouble
	TroubleAt    time.Duration
	Share        float64 // the fraction of the requests or keys that the trouble affects
	Limit        float64 // the rate limit, per second
	Run          int     // the number of keys in a RefusedRun or HangingRun
	Refusal      Response
	RefusalTakes time.Duration
	Stage        Stage

	From, To time.Duration // the period that is measured
}

// Spread says how the latencies differ.
type Spread string

// The spreads.
const (
	Even      Spread = ""
	Varied    Spread = "varied"
	TenthSlow Spread = "a tenth slow"
	HalfSlow  Spread = "half slow"
)

// Event is something that happens once.
type Event string

// The events.
const (
	Stalls     Event = "stalls"
	SlowsDown  Event = "slows down"
	SpeedsUp   Event = "speeds up"
	Restarts   Event = "restarts"
	Grows      Event = "grows" // the service starts with only its first instance
	Shrinks    Event = "shrinks"
	RefusesAll Event = "refuses all"
)

// Trouble is a lasting reason for failures.
type Trouble string

// The troubles.
const (
	BucketLimit   Trouble = "token bucket"
	WindowLimit   Trouble = "limit for each second"
	ByChance      Trouble = "refused by chance"
	DeadInstance  Trouble = "dead instance" // in addition to Instances
	RefusedKeys   Trouble = "refused keys"
	BusyTenant    Trouble = "busy tenant" // it has Share of the keys, and ten others have the same Limit
	RefusedRun    Trouble = "run of refused keys"
	HangingKeys   Trouble = "hanging keys"
	HangsByChance Trouble = "hangs by chance" // as with a stalled instance
	HangingRun    Trouble = "run of hanging keys"
)

func (p Plan) has(troubles ...Trouble) bool { return slices.Contains(troubles, p.Trouble) }

func (p Plan) hangs() bool { return p.has(HangingKeys, HangingRun, HangsByChance) }

// latency returns latencies of up to longest, and their mean.
func (s Spread) latency(longest time.Duration) (Latency, time.Duration) {
	quick := max(longest/300, min(longest, time.Millisecond))
	switch s {
	case Varied:
		return Between(longest/3, longest), longest * 2 / 3
	case TenthSlow:
		return Mostly(quick, 0.1, longest), (9*quick + longest) / 10
	case HalfSlow:
		return Mostly(quick, 0.5, longest), (quick + longest) / 2
	}
	return Always(longest), longest
}

func (p Plan) workers() (n int) {
	for _, workers := range p.Instances {
		n += workers
	}
	return n
}

// Capacity returns how many requests the service can work on in a second, after the event.
func (p Plan) Capacity() float64 {
	_, mean := p.Spread.latency(p.Takes)
	return float64(min(p.workers(), p.Forwarders*Defaults().Concurrency)) / mean.Seconds()
}

// isTroubled reports whether the trouble affects a key.
func (p Plan) isTroubled(key int) bool {
	return key < p.Run || p.has(RefusedKeys, BusyTenant, HangingKeys) && Among(p.Share)(key)
}

// Start starts the service.
func (p Plan) Start(clock Clock) *Server {
	takes, _ := p.Spread.latency(p.Takes)
	s := NewServer(Service{
		Instances: p.Instances, Queue: p.Queue, Drops: p.Drops, ProxyTimeout: p.ProxyTimeout, ProxyStatus: p.ProxyStatus,
		Takes: takes, Refusal: p.Refusal, Stage: p.Stage, RefusalTakes: p.RefusalTakes, Other: func(key int) bool { return !p.isTroubled(key) },
	}, clock)
	p.prepareEvent(s)
	if p.TroubleAt == 0 {
		p.beginTrouble(s)
	} else {
		clock.After(p.TroubleAt, func() { p.beginTrouble(s) })
	}
	return s
}

func (p Plan) prepareEvent(s *Server) {
	then := func(do func()) { s.clock.After(p.At, do) }
	switch p.Event {
	case Stalls:
		then(func() { s.stalledUntil = p.At + p.Lasts })
	case SlowsDown:
		before, _ := p.Spread.latency(p.Takes / time.Duration(p.Factor))
		s.Takes = Changes(before, p.At, s.Takes)
	case SpeedsUp:
		before, _ := p.Spread.latency(min(p.Takes*time.Duration(p.Factor), 20*time.Second))
		s.Takes = Changes(before, p.At, s.Takes)
	case Restarts:
		then(func() { s.restart(p.Lasts) })
	case Grows:
		s.instances = s.instances[:1]
		for _, workers := range p.Instances[1:] {
			then(func() { s.instances = append(s.instances, &instance{workers: workers, added: true}) })
		}
	case Shrinks:
		for _, in := range s.instances {
			in.workers *= p.Factor
			then(func() { in.workers /= p.Factor })
		}
	case RefusesAll:
		then(func() { s.outage = p.Outage })
		s.clock.After(p.At+p.Lasts, func() { s.outage = Response{} })
	}
}

const smallTenants = 10

func (p Plan) beginTrouble(s *Server) {
	switch p.Trouble {
	case BucketLimit:
		s.Refuses = Bucket(p.Limit, max(p.Limit/5, 5))
	case WindowLimit:
		s.Refuses = Window(int(math.Ceil(p.Limit)), time.Second)
	case ByChance:
		s.Refuses = func(int, time.Duration) bool { return s.random.Float64() < p.Share }
	case DeadInstance:
		s.instances = append(s.instances, &instance{dead: true})
	case RefusedKeys, RefusedRun:
		s.Refuses = Keys(p.isTroubled)
	case BusyTenant:
		var tenants [smallTenants + 1]Refusals
		for i := range tenants {
			tenants[i] = Bucket(p.Limit, max(p.Limit, 2))
		}
		s.Refuses = func(key int, now time.Duration) bool {
			if p.isTroubled(key) {
				return tenants[smallTenants](key, now)
			}
			return tenants[key%smallTenants](key, now)
		}
	case HangingKeys, HangingRun:
		s.Hangs = p.isTroubled
	case HangsByChance:
		s.Hangs = func(int) bool { return s.random.Float64() < p.Share }
	}
}

// Play runs the plan in a Model, and checks the result.
func (p Plan) Play() Report {
	m := new(Model)
	s := p.Start(m)
	m.Play(s, p.Load, p.To)
	return p.Check(s, m.DeadLetters)
}
