package run

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/run/pace"
)

// worker is the state of a goroutine that calls handlers.
//
// After a call that has waited, none of it is in the CPU's cache, and loading it is much of the cost of the next. So
// what every call needs comes first and is allocated together.
type worker[M any] struct {
	leads      bool // it is in pool.leads
	yieldDue   bool
	lastSeries *source[M]  // its source, until Runner.nextLane moves on
	backup     batchBackup // of a single message on its first attempt
	single     struct {    // the memory of backup's and call's slices
		offset [1]int64
		record [1]savedRecord
		task   [1]*task[M]
	}
	call call[M]

	wake     chan struct{}
	contexts []callContext // unused ones; see newContext
	series   series[M]
	yieldAt  time.Duration // Mono; see Runner.yield
}

func newWorker[M any]() *worker[M] {
	w := &worker[M]{wake: make(chan struct{}, 1), call: call[M]{emitter: new(emitter)}}
	w.backup.offsets, w.backup.records, w.call.tasks = w.single.offset[:0], w.single.record[:0], w.single.task[:0]
	return w
}

// newContext returns the context for a quick call. Allocating several at once is much cheaper, and one that
// the application keeps holds on to only a few others.
func (w *worker[M]) newContext() *callContext {
	if len(w.contexts) == 0 {
		w.contexts = make([]callContext, 12)
	}
	c := &w.contexts[0]
	w.contexts, c.scope, c.emitter = w.contexts[1:], w.call.scope, w.call.emitter
	return c
}

func (w *worker[M]) hasCall() bool { return w.call.ctx != nil }

// pool counts the workers, and knows which of them are idle.
type pool[M any] struct {
	concurrency int
	forProbes   int          // the workers that the probes of a Steerer need, which may be more
	workers     int          // goroutines, started on demand
	busy        int          // workers that have a call
	calls       int64        // started so far
	idle        []*worker[M] // a stack
	waking      bool         // a worker has been woken and has not looked for a task yet
	asking      bool         // the last value given to Host.Asking

	// see leads.go
	cpus     int
	meter    pace.Meter
	leads    []*worker[M]
	series   int  // leads that have one
	watching bool // Runner.checkLeads is scheduled
}

// hasSurplus reports whether workers must end, because Concurrency has been lowered.
func (p *pool[M]) hasSurplus() bool { return p.workers > p.mostWorkers() }

func (p *pool[M]) mostWorkers() int { return max(p.concurrency, p.forProbes) }

func (p *pool[M]) allBusy() bool { return p.busy >= p.concurrency }

// reportAsking tells the watchdog that the application is asking for messages as long as a worker is free.
func (r *Runner[M]) reportAsking() {
	if p := &r.pool; p.asking != (r.started && !p.allBusy()) {
		p.asking = !p.asking
		r.host.Asking(p.asking)
	}
}

// wakeIdle wakes the worker that became idle last.
func (p *pool[M]) wakeIdle() {
	last := len(p.idle) - 1
	clock.Notify(p.idle[last].wake)
	p.idle = p.idle[:last]
}

// wakeWorker wakes one worker if there is work for it.
func (r *Runner[M]) wakeWorker() {
	switch p := &r.pool; {
	case p.waking, len(p.idle) == 0 && p.workers >= p.mostWorkers(), !r.hasWork():
	case len(p.idle) > 0:
		p.waking = true
		p.wakeIdle()
	default:
		p.waking = true
		p.workers++
		r.wg.Go(func() { r.work(newWorker[M](), nil) })
	}
}

// hasWork reports whether a worker may find something to do.
func (r *Runner[M]) hasWork() bool {
	if len(r.letters.due) > 0 && r.ctx.Err() == nil {
		return true
	}
	if r.steering != nil {
		return r.steering.hasWork(r.queue.Next() != nil) && !r.stopping()
	}
	return (r.queue.Next() != nil || r.batches != nil && r.batches.due() != nil) && !r.stopping()
}

// SetConcurrency replaces Options.Concurrency. Running calls are not affected.
func (r *Runner[M]) SetConcurrency(n int) {
	r.lockAndStopSeries()
	defer r.unlock()
	r.pool.concurrency = n
}
