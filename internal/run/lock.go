package run

import "sync"

// runnerMutex is the type of Runner.mu. It has no methods, so that each caller must say whether series may go on.
// A series changes its source and its task without the lock.
type runnerMutex sync.Mutex

// lockAndStopSeries begins a critical section in which no series runs, and which may therefore use all state.
func (r *Runner[M]) lockAndStopSeries() {
	r.lockBesideSeries()
	r.stopAllSeries()
}

// lockBesideSeries begins a critical section that must leave alone the sources, tasks and calls of running series,
// and the limits that they rely on. It is for a worker between two calls.
func (r *Runner[M]) lockBesideSeries() { (*sync.Mutex)(&r.mu).Lock() }

// tryLockBesideSeries is lockBesideSeries, but returns false instead of waiting.
func (r *Runner[M]) tryLockBesideSeries() bool { return (*sync.Mutex)(&r.mu).TryLock() }

// unlock ends a critical section. Any may have made work, so this is where a worker is woken for it.
// That worker's own unlock wakes the next.
func (r *Runner[M]) unlock() {
	if r.pool.mayWork(nil) {
		r.wakeWorker()
	}
	r.unlockWithoutWaking()
}

// unlockWithoutWaking is unlock for a caller that has made no work.
func (r *Runner[M]) unlockWithoutWaking() {
	r.watchLeads()
	r.reportAsking()
	(*sync.Mutex)(&r.mu).Unlock()
}
