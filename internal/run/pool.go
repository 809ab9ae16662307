package run

import (
	"context"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// worker is the state of a goroutine that calls handlers.
type worker[M any] struct {
	wake   chan struct{}
	call   call[M]
	backup batchBackup // of a single message on its first attempt

	contexts []callContext // unused ones; see newContext
}

func newWorker[M any]() *worker[M] {
	return &worker[M]{wake: make(chan struct{}, 1), call: call[M]{emitter: new(emitter)}}
}

// newContext returns the context for a quick call. Allocating several at once is much cheaper, and one that
// the application keeps holds on to only a few others.
func (w *worker[M]) newContext(parent context.Context) *callContext {
	if len(w.contexts) == 0 {
		w.contexts = make([]callContext, 12)
	}
	c := &w.contexts[0]
	w.contexts, c.parent, c.emitter = w.contexts[1:], parent, w.call.emitter
	return c
}

func (w *worker[M]) hasCall() bool { return w.call.ctx != nil }

// Handlers that take less than quickCall on average finish sooner on one worker than on several
// that contend for the lock. slowness sums the time by which calls exceed quickCall. While it is
// low only the lead takes tasks, and checkLead brings the others back if the lead blocks. One call
// adds at most slowCall, because a quick one looks slow when its thread is preempted.
const (
	quickCall    = 2 * time.Microsecond
	quickMessage = quickCall / 4 // is added to quickCall for each further message of a batch
	slowCall     = 250 * time.Microsecond
	maxSlowness  = 2 * time.Millisecond
	leadTimeout  = time.Millisecond
)

// pool counts the workers, and knows which of them are idle.
type pool[M any] struct {
	concurrency int
	forProbes   int          // the workers that the probes of a Steerer need, which may be more
	workers     int          // goroutines, started on demand
	busy        int          // workers that have a call
	calls       int64        // started so far
	idle        []*worker[M] // a stack
	waking      bool         // a worker has been woken and has not looked for a task yet

	asking    bool // the last value given to setAsking
	setAsking func(free bool)

	// see solo
	lead     *worker[M] // the last worker to start a call, unless it is idle
	slowness time.Duration
	watching bool     // Runner.checkLead is scheduled
	turn     *lane[M] // the lead stays with it until calls reaches turnEnds
	turnEnds int64
}

// solo reports whether all tasks are left to the lead.
func (p *pool[M]) solo() bool { return p.lead != nil && p.slowness < maxSlowness/2 }

// hasSurplus reports whether workers must end, because Concurrency has been lowered.
func (p *pool[M]) hasSurplus() bool { return p.workers > p.mostWorkers() }

func (p *pool[M]) mostWorkers() int { return max(p.concurrency, p.forProbes) }

func (p *pool[M]) allBusy() bool { return p.busy >= p.concurrency }

// addBusy counts a call in or out. To the watchdog, the application is asking for messages as long
// as a worker is free.
func (p *pool[M]) addBusy(delta int) {
	p.busy += delta
	if free := !p.allBusy(); free != p.asking {
		p.asking = free
		p.setAsking(free)
	}
}

func (p *pool[M]) setConcurrency(n int) {
	p.concurrency = n
	p.addBusy(0)
}

// noteDuration records how long a call with so many messages took.
func (p *pool[M]) noteDuration(took time.Duration, messages int) {
	excess := min(took-time.Duration(messages-1)*quickMessage, slowCall) - quickCall
	p.slowness = min(max(p.slowness+excess, 0), maxSlowness)
}

// stepDown notes that w takes no further task for now.
func (p *pool[M]) stepDown(w *worker[M]) {
	if p.lead == w {
		p.lead = nil
	}
}

// wakeIdle wakes the worker that became idle last.
func (p *pool[M]) wakeIdle() {
	last := len(p.idle) - 1
	clock.Notify(p.idle[last].wake)
	p.idle = p.idle[:last]
}

func (r *Runner[M]) lock() { r.mu.Lock() }

// unlock ends a critical section. Any may have made work, so this is where a worker is woken for it.
// That worker's own unlock wakes the next.
func (r *Runner[M]) unlock() {
	r.recruit()
	r.mu.Unlock()
}

// recruit wakes one worker if there is work for it.
func (r *Runner[M]) recruit() {
	switch p := &r.pool; {
	case p.waking, p.watching && p.solo(), !r.hasWork():
	case p.solo():
		p.watching = true
		calls := p.calls
		time.AfterFunc(leadTimeout, func() { r.checkLead(calls) })
	case len(p.idle) > 0:
		p.waking = true
		p.wakeIdle()
	case p.workers < p.mostWorkers():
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

// checkLead replaces the lead if no call has started since the count was taken.
func (r *Runner[M]) checkLead(calls int64) {
	r.lock()
	defer r.unlock()
	p := &r.pool
	p.watching = false
	if p.lead != nil && p.calls == calls {
		p.lead = nil
		p.slowness += slowCall
	}
}

// SetConcurrency replaces Options.Concurrency. Running calls are not affected.
func (r *Runner[M]) SetConcurrency(n int) {
	r.lock()
	defer r.unlock()
	r.pool.setConcurrency(n)
}
