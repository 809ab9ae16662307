package problems

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	LastsAfter   = 2 * time.Second  // shorter problems, such as leader changes, are not reported
	ReportEvery  = 10 * time.Second // how often a lasting problem is logged
	RemindEvery  = time.Minute      // the same, for a problem that needs an operator
	ExpiresAfter = 5 * time.Second  // a problem ends after its period plus this without a failure
)

// Problems tracks the current problems of a cluster, shard, group, Marshaler or Consumer. Its lock
// may be taken under any other. The zero value is ready to use.
type Problems struct {
	mu  sync.Mutex
	all map[string]*problem
}

// problem is the history of one recurring failure.
type problem struct {
	err           error
	first, newest time.Time
	logged        *Limiter      // limits the log lines of each cause
	grace         time.Duration // how long it must last before it is reported
	expires       time.Duration // how long it outlives its last failure; 0 for until Clear
}

func (p *problem) expired(now time.Time) bool { return p.expires > 0 && now.Sub(p.newest) > p.expires }

func (p *problem) lasts() bool { return p.newest.Sub(p.first) >= p.grace }

// Report records the failure of an attempt that started at began and is repeated every period. It
// reports whether the caller should log it now.
func (ps *Problems) Report(key string, err error, period time.Duration, began, now time.Time) bool {
	return ps.note(key, err, now, ReportEvery, problem{first: began, grace: LastsAfter, expires: ExpiresAfter + period})
}

// Remind records a problem that lasts until Clear. It reports whether the caller should log it now,
// which is the first time and then every minute.
func (ps *Problems) Remind(key string, err error, now time.Time) bool {
	return ps.note(key, err, now, RemindEvery, problem{first: now})
}

func (ps *Problems) note(key string, err error, now time.Time, every time.Duration, like problem) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[key]
	if p == nil || p.expired(now) {
		if ps.all == nil {
			ps.all = map[string]*problem{}
		}
		maps.DeleteFunc(ps.all, func(_ string, p *problem) bool { return p.expired(now) })
		p = &like
		p.logged = &Limiter{Every: every}
		ps.all[key] = p
	}
	p.err, p.newest = err, now
	return p.lasts() && p.logged.Allow(CauseOf(err), now)
}

// Get returns the problem with this key, or nil.
func (ps *Problems) Get(key string, now time.Time) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.all[key]; p != nil && !p.expired(now) {
		return p.err
	}
	return nil
}

// Empty reports whether nothing is recorded, which spares a caller from building keys.
func (ps *Problems) Empty() bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return len(ps.all) == 0
}

// Persists reports whether the problem with this key has lasted long enough to show in Healthy.
func (ps *Problems) Persists(key string, now time.Time) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.all[key]
	return p != nil && p.lasts() && !p.expired(now)
}

// LastingError marks an error that comes from a problem that has lasted long enough to report. Without that mark,
// a caller whose time has run out may only have interrupted a request to a healthy broker.
type LastingError struct{ error }

func (e LastingError) Unwrap() error { return e.error }

// Mark returns err as a LastingError if the problem with this key persists, and otherwise unchanged.
func (ps *Problems) Mark(key string, err error, now time.Time) error {
	if ps.Persists(key, now) {
		return LastingError{err}
	}
	return err
}

// Clear ends a problem.
func (ps *Problems) Clear(key string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	delete(ps.all, key)
}

// Lasting returns the problems that have lasted long enough to report, sorted by key.
func (ps *Problems) Lasting(now time.Time) []error {
	lasting := map[string]error{}
	ps.mu.Lock()
	for key, p := range ps.all {
		if p.lasts() && !p.expired(now) {
			lasting[key] = p.err
		}
	}
	ps.mu.Unlock()
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(lasting)) {
		errs = append(errs, lasting[key])
	}
	return errs
}
