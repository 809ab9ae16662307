package flowtest

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

type dice struct{ *rand.Rand }

func (d dice) chance(p float64) bool { return d.Float64() < p }

// size draws a number with the same chance for each order of magnitude.
func (d dice) size(least, most float64) float64 { return least * math.Pow(most/least, d.Float64()) }

func (d dice) count(least, most int) int { return int(d.size(float64(least), float64(most+1))) }

func (d dice) duration(least, most time.Duration) time.Duration {
	return time.Duration(d.size(float64(least), float64(most))).Round(least / 10)
}

func (d dice) pick[T any](choices ...T) T { return choices[d.IntN(len(choices))] }

// Draw returns the random plan for a seed. A service that can take more than mostPerSecond gets that
// many messages instead of a backlog, which bounds the cost of running the plan.
func Draw(seed uint64, mostPerSecond float64) Plan {
	d := dice{rand.New(rand.NewPCG(seed, 61))}
	var p Plan
	p.drawService(d)
	p.drawEvent(d)
	if p.Capacity() > mostPerSecond || d.chance(0.2) {
		p.PerSecond = min(p.Capacity()/2, mostPerSecond)
	} else if p.Event == SlowsDown || p.Event == Shrinks {
		p.PerSecond = 4 * mostPerSecond
	}
	p.From = p.At + p.Lasts + p.recoveryTime()
	p.drawTrouble(d, mostPerSecond)
	return p
}

func (p *Plan) drawService(d dice) {
	p.Load = Load{Forwarders: d.count(1, 8), Apart: d.pick(0, 5*time.Second), Keys: d.pick(0, 840*d.count(1, 10))}
	instances := d.pick(1, 1, 1, 1, 2, 3, 4)
	p.Instances = slices.Repeat([]int{max(d.count(1, 512)/instances, 1)}, instances)
	if instances > 1 && d.chance(0.15) {
		p.Instances[0] = max(p.Instances[0]/d.count(2, 10), 1)
	}
	p.Takes = d.duration(d.pick(time.Millisecond, 200*time.Millisecond), 20*time.Second) // slow ones are harder
	p.Spread = d.pick(Even, Even, Even, Varied, TenthSlow, HalfSlow)
	p.Queue, p.Drops = d.pick(Fair, Fair, Fair, Fair, NewestFirst, RandomOrder, Puma, Apache), d.chance(0.3)
	if !p.Queue.bindsWorkers() && d.chance(0.5) {
		p.ProxyTimeout, p.ProxyStatus = max(d.pick(15*time.Second, d.duration(3*time.Second, time.Minute)), p.Takes*3/2), d.pick(504, 504, 503)
	}
}

func (p *Plan) drawEvent(d dice) {
	p.Event = d.pick("", Stalls, Stalls, SlowsDown, SpeedsUp, Restarts, Shrinks, RefusesAll)
	if len(p.Instances) > 1 && d.chance(0.25) {
		p.Event = Grows
	}
	switch p.Event {
	case "":
		return
	case Stalls, Restarts:
		p.Lasts = d.duration(5*time.Second, 10*time.Minute)
	case RefusesAll:
		p.Lasts = d.duration(10*time.Second, 10*time.Minute)
		p.Outage = d.pick(drawRefusal(d), Response{Status: d.pick(401, 500, 502)})
	default:
		p.Factor = d.count(2, 100)
	}
	p.At = d.duration(time.Minute, 3*time.Minute)
}

func drawRefusal(d dice) Response {
	return d.pick(Response{Status: 429}, Response{Status: 503}, Response{Status: 429, RetryAfter: time.Duration(d.count(1, 60)) * time.Second})
}

func (p *Plan) drawTrouble(d dice, mostPerSecond float64) {
	if d.chance(0.6) {
		p.Trouble = d.pick(BucketLimit, WindowLimit, ByChance, DeadInstance, RefusedKeys, BusyTenant, RefusedRun, HangingKeys, HangingRun, HangsByChance)
		p.Refusal = drawRefusal(d)
		if p.Queue.bindsWorkers() || d.chance(0.3) {
			p.Stage = InWorker
		}
	}
	if p.Trouble == DeadInstance && p.ProxyTimeout == 0 {
		p.Trouble = ByChance
	}
	switch p.Trouble {
	case BucketLimit, WindowLimit:
		p.Limit = math.Ceil(p.offered() / d.size(1.2, 30))
		if p.Refusal.RetryAfter > time.Second { // with few keys, all of them would be waiting
			p.Keys = 0
		}
	case ByChance:
		p.Share, p.Stage = 0.95*d.Float64(), d.pick(p.Stage, p.Stage, AfterWork)
	case DeadInstance:
		p.Refusal = Response{Status: d.pick(503, 503, 502)}
	case RefusedKeys, BusyTenant:
		p.Share = 0.95 * d.Float64()
	case HangsByChance:
		p.Share = d.size(0.01, 0.5)
	case HangingKeys:
		p.Share = d.size(0.001, 0.5)
		if most := maxInFlight / 2 / p.Share / (p.From + 5*time.Minute).Seconds(); p.offered() > most { // or they would fill MaxInFlight
			p.PerSecond = most
		}
	case RefusedRun, HangingRun:
		p.Run, p.Keys = d.count(3, int(5*mostPerSecond)), 0
		if p.PerSecond > 0 { // the healthy keys must arrive soon
			p.Run = min(p.Run, 3+int(60*p.PerSecond))
		}
	}
	if p.has(RefusedKeys, BusyTenant) || p.has(ByChance, DeadInstance) && d.chance(0.5) {
		p.TroubleAt = p.From
		p.From += time.Minute
	}
	if p.has(RefusedKeys, BusyTenant, ByChance) && p.offered()/(1-p.Share) > mostPerSecond { // limits the cost of simulating the retries
		p.PerSecond = min(p.offered(), mostPerSecond/3)
	}
	if p.Trouble == BusyTenant {
		p.Limit = p.offered() * p.Share / d.size(1.2, 20)
	}
	// A distant service takes a round trip to refuse, and a proxy may try a dead instance for seconds.
	if p.RefusalTakes = min(d.duration(time.Millisecond, 200*time.Millisecond), p.Takes); p.Trouble == DeadInstance && d.chance(0.3) {
		p.RefusalTakes = 3 * time.Second
	}
	// Long enough for chance to matter little.
	messages := 1000.0
	if p.Spread == TenthSlow && p.PerSecond == 0 {
		messages *= 4
	}
	p.To = p.From + min(max(scale(time.Second, messages/p.offered()), 2*time.Minute, 20*p.Takes), 20*time.Minute)
	if p.has(RefusedKeys, BusyTenant) { // their retries pile up
		p.To = min(p.To, p.From+5*time.Minute)
	}
}
