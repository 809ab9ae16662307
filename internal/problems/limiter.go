package problems

import (
	"cmp"
	"hash/maphash"
	"maps"
	"sync"
	"time"
)

// Limiter limits how often a report is repeated. Each distinct report has its own limit, so one
// never hides another. The zero value allows each report once a minute. Its lock may be taken under
// any other.
type Limiter struct {
	Every time.Duration // the interval between repeats; RemindEvery if zero

	mu      sync.Mutex
	allowed map[uint64]time.Time // when each recent report was last allowed, by the hash of its key
}

// maxLimited bounds a Limiter's memory. Beyond it the Limiter starts afresh, so it may repeat a
// report early but never drops a new one.
const maxLimited = 4096

var keySeed = maphash.MakeSeed()

// Allow reports whether the report that key identifies should be made now.
func (l *Limiter) Allow(key string, now time.Time) bool {
	every, hash := cmp.Or(l.Every, RemindEvery), maphash.String(keySeed, key)
	l.mu.Lock()
	defer l.mu.Unlock()
	at, known := l.allowed[hash]
	if known && now.Sub(at) < every {
		return false
	}
	if !known {
		maps.DeleteFunc(l.allowed, func(_ uint64, at time.Time) bool { return now.Sub(at) >= every })
		if l.allowed == nil || len(l.allowed) >= maxLimited {
			l.allowed = map[uint64]time.Time{}
		}
	}
	l.allowed[hash] = now
	return true
}
