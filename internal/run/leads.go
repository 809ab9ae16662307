package run

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/pace"
)

// Unless the pace is Slow, only a few workers take tasks, at most one for each CPU. They are the leads. Any call
// can still block, so checkLeads replaces a lead whose call has lasted leadTimeout.
const leadTimeout = pace.LongCall

// mayWork reports whether w may take a task. w is nil for a worker that has yet to be woken.
func (p *pool[M]) mayWork(w *worker[M]) bool {
	others := len(p.leads)
	if w != nil && w.leads {
		others--
	}
	switch p.meter.Pace() {
	case pace.Quick: // two that take the lock for each call are slower than one
		return others < p.cpus && others == p.series
	case pace.Short:
		return others < p.cpus
	}
	return true
}

// noteLead is called when w starts a call.
func (p *pool[M]) noteLead(w *worker[M]) {
	if p.meter.Pace() == pace.Slow {
		p.stepDown(w)
	} else if !w.leads {
		w.leads, p.leads = true, append(p.leads, w)
	}
}

// stepDown notes that w takes no further task for now. It must not have a series.
func (p *pool[M]) stepDown(w *worker[M]) {
	if w.leads {
		w.leads, w.lastSeries = false, nil
		p.leads = slices.DeleteFunc(p.leads, func(lead *worker[M]) bool { return lead == w })
	}
}

// watchLeads schedules checkLeads if anything waits for the leads.
func (r *Runner[M]) watchLeads() {
	if p := &r.pool; !p.watching && (p.series > 0 || !p.mayWork(nil) && r.hasWork()) {
		p.watching = true
		time.AfterFunc(leadTimeout, r.checkLeads)
	}
}

// checkLeads replaces the leads that are blocked. It is called without the lock.
func (r *Runner[M]) checkLeads() {
	r.lockAndStopSeries()
	defer r.unlock()
	p, now := &r.pool, r.config.Clock.Mono()
	p.watching = false
	for _, w := range slices.Backward(p.leads) {
		if now-w.call.startedAt >= leadTimeout {
			r.endSeries(w)
			p.stepDown(w)
			p.meter.Call(leadTimeout) // it may never end
		}
	}
}
