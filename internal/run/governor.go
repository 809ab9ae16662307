package run

import "time"

// The Go scheduler has no priorities. A goroutine that becomes runnable waits behind all others, and
// each that computes takes 10 ms or more. A heartbeat passes through several goroutines, so a few
// hundred handlers that compute would cost the worker its lease, without finishing any sooner than a
// few. The governor therefore limits the running handlers while goroutines wait long for a CPU.
// Handlers that are blocked do not count against that.
//
// A handler cannot be held back once it has started, and it may begin to compute only after some I/O.
// So the limit starts low and grows, and it grows slowly after the CPUs have been crowded.
const (
	probeEvery    = 20 * time.Millisecond  // while handlers are being started
	floorPerCPU   = 4                      // this many handlers may always run
	initialPerCPU = 32                     // the first limit, which doubles with each probe
	waryFor       = 10 * time.Second       // after a crowded probe, the limit grows slowly for this long
	waryGrowth    = 100 * time.Millisecond // by one in this time, or by one for every four calls
	lastingProbes = 10                     // so many crowded probes are worth a warning
)

// governor decides how many handlers may run. It sees no clock.
type governor struct {
	tolerance time.Duration // the longest acceptable wait for a CPU
	floor     int
	limit     int

	probeDue time.Duration // Mono; 0 if no probe is scheduled
	heldBack bool          // the limit has kept a handler from starting since the last probe
	grewAt   time.Duration // Mono

	// baseline is the number of goroutines that were runnable with the fewest handlers, if even they
	// waited long. Holding handlers back does not help against those, so handlers may add a share.
	baseline int

	waryUntil time.Duration // Mono
	crowded   int           // probes, since the governor last became wary
}

func newGovernor(cpus int, tolerance time.Duration) governor {
	return governor{tolerance: tolerance, floor: floorPerCPU * cpus, limit: initialPerCPU * cpus}
}

// admits reports whether another handler may start beside the busy ones. It refuses at the limit, and
// while the probe is itself waiting too long for a CPU. After a refusal, a probe is scheduled.
func (g *governor) admits(busy int, now time.Duration) bool {
	if busy < g.floor {
		return true
	}
	if g.probeDue == 0 {
		g.probeDue = now + probeEvery
	}
	g.heldBack = g.heldBack || busy >= g.limit
	return busy < g.limit && now-g.probeDue < g.tolerance
}

// probe is one measurement of the scheduler.
type probe struct {
	at       time.Duration // Mono when it got a CPU
	runnable int           // goroutines of the process that are waiting for one
	busy     int           // handlers
	calls    int           // that have started since the probe was scheduled
}

// observe adjusts the limit. It reports whether the handlers have just been found to keep the CPUs
// crowded, which happens once for each such period.
func (g *governor) observe(p probe) (lasting bool) {
	delay, wary := p.at-g.probeDue, p.at < g.waryUntil
	switch {
	case delay < g.tolerance/2:
		g.baseline = 0
	case p.busy <= g.floor:
		g.baseline = p.runnable
	default:
		g.baseline = min(g.baseline, p.runnable)
	}
	excess := p.runnable - g.baseline - min(max(g.baseline, g.floor), 4*g.floor)
	switch {
	case delay >= g.tolerance/2 && excess > 0:
		if delay >= g.tolerance {
			// Keep as many as can run in a quarter of the tolerance. If thousands of handlers each need only a moment,
			// the CPUs would otherwise be idle until the limit has grown back.
			affordable := int(time.Duration(excess) * (g.tolerance / 4) / delay)
			g.limit = max(min(g.limit, p.busy-excess+affordable), g.floor)
		}
		if !wary {
			g.crowded = 0
		}
		g.crowded++
		g.waryUntil, g.grewAt, lasting = p.at+waryFor, p.at, g.crowded == lastingProbes
	case !g.heldBack:
	case !wary:
		g.limit *= 2
	case p.calls >= 4 || p.at-g.grewAt >= waryGrowth:
		g.limit, g.grewAt = g.limit+min(max(p.calls/4, 1), g.limit), p.at
	}
	g.probeDue, g.heldBack = 0, false
	return lasting
}
