package run

import (
	"fmt"
	"runtime"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/run/outage"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// leaseCheck is a result of Host.LeaseValid.
type leaseCheck struct {
	now   time.Duration // Mono
	valid bool
}

func (r *Runner[M]) checkLease() leaseCheck {
	now, valid := r.host.LeaseValid()
	return leaseCheck{now, valid}
}

// verdict is a result of Runner.admit.
type verdict uint8

const (
	mayStart        verdict = iota
	workerWaits             // for the lease, the rate limit or the end of a pause, or it is stopping
	cpuWaits                // the governor holds calls back
	letterWaits             // OnDeadLetter has returned Unavailable, and has all the calls that it may have
	partitionClosed         // it will be made ready when it reopens
	suspectWaits            // crash isolation will wake the partition
	turnWaits               // the message must run alone or in a small group, or another one must
	slowRetryWaits          // the retries of calls that failed slowly have all the workers that they may have
	condemned               // the message has crashed too many processes, and has now failed for the last time
)

// admit is the only function that decides whether a call may start. Nothing slow may have happened since
// the check. Its verdict can cover a series of calls; see admitsSeries.
//
// A worker asks with a nil s and t before it chooses messages, and again for those that it has chosen.
// t may be nil for new messages while crash isolation is not active, because it then treats them alike.
//
// A dead letter belongs to the call that has failed. A drain or a shutdown waits for it, and so does not
// keep it from starting. It does not count towards the rate limit either.
func (r *Runner[M]) admit(check leaseCheck, s *source[M], t *task[M]) verdict {
	now, limits := check.now, &r.throttle
	isLetter := t != nil && t.Value.state == stateDeadLetter
	target, at := outage.Handler, now
	switch {
	case !check.valid:
		return workerWaits
	case isLetter && r.config.DeadLetterTopic != "":
		return mayStart // no application code runs for it
	case isLetter && limits.pauses.Room(outage.DeadLetters, now) == 0:
		return letterWaits
	case isLetter:
		target = outage.DeadLetters
	case r.stopping(), r.pool.hasSurplus():
		return workerWaits
	case limits.rate.perSecond > 0:
		at = limits.rate.startAt(r.config.Fetcher.Partitions(), now)
	}
	if at = max(at, limits.pauses.StartAt(target)); at > now {
		r.diagnosis.heldBackAt = now
	}
	steered := r.steering != nil && !isLetter
	if steered {
		at = max(at, r.steering.startAt(now))
	}
	switch {
	case at > now:
		r.alarm.set(at)
		return workerWaits
	case !limits.cpuAdmits(r.pool.busy, now):
		return cpuWaits
	case s != nil && !isLetter && !s.open():
		return partitionClosed
	case t != nil && steered && !r.steering.probes.Admits(t == r.steering.probe):
		return workerWaits
	case t != nil && steered && !r.steering.lines.Admits(t.Value.company()):
		return turnWaits
	case t != nil && t.Value.isSlowRetry() && !r.slow.Admits(t, r.pool.concurrency):
		return slowRetryWaits
	case t != nil && r.isolation.active:
		return r.askIsolation(t, now)
	}
	return mayStart
}

// admitsSeries reports whether nothing needs to count or judge each call. A verdict of admit then stays true for
// the next messages of its partition, apart from what admitsNext checks. Whatever changes this stops all series.
func (r *Runner[M]) admitsSeries() bool {
	return r.throttle.rate.perSecond == 0 && !r.throttle.pauses.Active(outage.Handler) && r.steering == nil && !r.isolation.active &&
		(r.outage == nil || !r.outage.Failing())
}

// admitsNext checks, before each call of a series, what can change without the lock.
func (r *Runner[M]) admitsNext(check leaseCheck, s *source[M]) bool {
	return check.valid && !r.stopping() && s.open()
}

// open reports whether the claim and the pending outputs allow calls to start.
func (s *source[M]) open() bool { return s.partition.Owner.Open() && !s.ended() && !s.congested }

// throttle holds the limits that all calls of a worker share.
type throttle struct {
	governor  governor
	probesDue chan struct{} // signalled when the governor schedules a probe
	rate      rateLimit
	pauses    outage.Pauses
}

// cpuAdmits asks the governor. After a refusal, Runner.watchScheduler makes a worker try again.
func (l *throttle) cpuAdmits(busy int, now time.Duration) bool {
	before := l.governor.probeDue
	ok := l.governor.admits(busy, now)
	if l.governor.probeDue != before {
		clock.Notify(l.probesDue)
	}
	return ok
}

// watchScheduler carries out the governor's probes until the runner is closed. It is called without
// the lock.
func (r *Runner[M]) watchScheduler() {
	governor := &r.throttle.governor
	for r.ctx.Err() == nil {
		r.lockAndStopSeries()
		calls, due := r.pool.calls, governor.probeDue
		r.unlock()
		if due == 0 {
			select {
			case <-r.throttle.probesDue:
			case <-r.ctx.Done():
			}
			continue
		}
		clock.Sleep(r.ctx, r.config.Clock.Until(due))
		runtime.Gosched() // a timer puts its goroutine ahead of the others, but the network does not
		p := probe{at: r.config.Clock.Mono(), runnable: clock.Runnable()}

		r.lockAndStopSeries()
		p.busy, p.calls = r.pool.busy, int(r.pool.calls-calls)
		if governor.observe(p) {
			r.host.Warn(fmt.Sprintf("CPU starvation: work waits %v for a CPU (GOMAXPROCS is %d), so fewer calls run at once than "+
				"the concurrency limit (%d) allows, to keep the lease; add CPUs or workers to handle more",
				(p.at - due).Round(time.Millisecond), runtime.GOMAXPROCS(0), r.pool.concurrency))
		}
		r.unlock()
	}
}

// recheckLease is how often watchLease looks at a lease that is not valid.
const recheckLease = 50 * time.Millisecond

// watchLease carries out CancelOnLeaseExpiry until the runner is closed. It is called without the lock.
func (r *Runner[M]) watchLease() {
	cause := fmt.Errorf("%w: the lease has expired", sentinel.ErrSuspended)
	for r.ctx.Err() == nil {
		// After a suspend of the machine, the lease is invalid before its monotonic deadline.
		wait := min(r.config.Clock.Until(r.host.LeaseDeadline()), reviewEvery)
		r.lockAndStopSeries()
		if !r.checkLease().valid {
			r.interrupt(cause)
			wait = recheckLease
		}
		r.unlock()
		clock.Sleep(r.ctx, wait)
	}
}

// interrupt cancels all running calls. If they fail, that is not counted.
func (r *Runner[M]) interrupt(cause error) {
	for _, l := range r.lanes {
		r.expand(l.Value)
		for _, t := range l.Running() {
			if t.Value.state == stateRunning {
				r.move(stateInterrupted, t)
				t.Value.call.cancel(cause)
			}
		}
	}
}
