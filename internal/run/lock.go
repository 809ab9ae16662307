package run

import (
	"sync"
	"sync/atomic"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// crowd is the most busy workers that wait in the runner's mutex. For so few, it can avoid putting threads to sleep.
//
// But a sync.Mutex wakes one waiter at a time, and hands itself over in strict order once one has waited a millisecond.
// With thousands of workers, it then stays locked through each switch between goroutines, and every call that returns
// joins the queue. So more workers wait beside the mutex. Each unlock wakes one of them, and the mutex goes to whoever
// is running. A worker that loses goes to the back, so its wait has no fixed bound. The runner's other goroutines
// always wait in the mutex, and so pass those workers.
const crowd = 64

// runnerMutex is the type of Runner.mu. It has no methods, so that each caller must say whether series may go on.
// A series changes its source and its task without the lock.
type runnerMutex struct {
	mutex    sync.Mutex
	crowded  atomic.Bool   // more than crowd workers were busy at the last unlock
	released chan struct{} // signalled after each unlock
}

// lockAndStopSeries begins a critical section in which no series runs, and which may therefore use all state.
func (r *Runner[M]) lockAndStopSeries() {
	r.lockBesideSeries()
	r.stopAllSeries()
}

// lockBesideSeries begins a critical section that must leave alone the sources, tasks and calls of running series,
// and the limits that they rely on. It is for a worker between two calls.
func (r *Runner[M]) lockBesideSeries() { r.mu.mutex.Lock() }

// lockAfterCall is lockBesideSeries for a worker that has just checked the lease. It returns that check, or a new
// one if the worker had to wait, so that no call starts on an old check.
func (r *Runner[M]) lockAfterCall(check leaseCheck) leaseCheck {
	for !r.mu.mutex.TryLock() {
		if !r.mu.crowded.Load() {
			r.lockBesideSeries()
			return r.checkLease()
		}
		<-r.mu.released
		check = r.checkLease() // reading the clock under the lock would hold up the others
	}
	return check
}

// unlock ends a critical section. Any may have made work, so this is where a worker is woken for it.
// That worker's own unlock wakes the next.
func (r *Runner[M]) unlock() {
	if r.pool.mayWork(nil) {
		r.wakeWorker()
	}
	r.unlockWithoutWaking()
}

// unlockWithoutWaking is unlock for a caller that has made no work, and so wakes no idle worker.
func (r *Runner[M]) unlockWithoutWaking() {
	r.watchLeads()
	r.reportAsking()
	if crowded := r.pool.busy > crowd; crowded != r.mu.crowded.Load() {
		r.mu.crowded.Store(crowded)
	}
	r.mu.mutex.Unlock()
	clock.Notify(r.mu.released) // even without a crowd, because the last of one may still be waiting
}
