package run

import (
	"math"
	"time"

	"golang.org/x/time/rate"
)

// rateBurst is how much unused rate a worker may save. It covers timers that fire late.
const rateBurst = 50 * time.Millisecond

// rateBatch is how much of the rate one batch may use. With rateBurst, it keeps any five seconds within
// 5% of the limit.
const rateBatch = 200 * time.Millisecond

// rateDebt is how long earlier batches may hold a worker back after its share has shrunk.
const rateDebt = time.Second

// rateLimit is a worker's share of RateLimit: the fraction of the partitions that it owns. No partition
// has two owners, so the shares of a group never add up to more than the limit.
type rateLimit struct {
	perSecond  float64 // for the whole group; 0 for no limit
	owned, all int     // the partitions that the share was computed from
	bucket     *rate.Limiter
	now        time.Time // the latest time given to bucket, which must not go back
}

func (l *rateLimit) at(now time.Duration) time.Time {
	if t := time.Unix(0, int64(now)); t.After(l.now) {
		l.now = t
	}
	return l.now
}

// set replaces the limit, and the worker's part of it.
func (l *rateLimit) set(perSecond float64, owned, all int, now time.Duration) {
	if perSecond == 0 {
		*l = rateLimit{}
		return
	}
	l.perSecond = perSecond
	l.share(owned, all, now)
}

// share sets the worker's part of the limit.
func (l *rateLimit) share(owned, all int, now time.Duration) {
	l.owned, l.all = owned, all
	owned = max(owned, 1)
	limit := l.perSecond * float64(owned) / float64(max(all, owned))
	burst := int(min(limit*rateBurst.Seconds()+1, math.MaxInt32))
	// The last batch was sized for the old share, and could take minutes to repay at a far smaller one.
	capDebt := l.bucket != nil && -l.bucket.TokensAt(l.at(now)) > limit*rateDebt.Seconds()
	if l.bucket == nil || capDebt {
		l.bucket = rate.NewLimiter(rate.Limit(limit), 1) // a new worker has saved nothing
	}
	l.bucket.SetLimitAt(l.at(now), rate.Limit(limit))
	l.bucket.SetBurstAt(l.at(now), burst)
	if capDebt {
		l.started(int(limit*rateDebt.Seconds())+1, now)
	}
}

// startAt returns the earliest time at which another call may start, for a worker with so many partitions.
func (l *rateLimit) startAt(owned int, now time.Duration) time.Duration {
	if owned != l.owned { // the next owner may already be running
		l.share(owned, l.all, now)
	}
	missing := 1 - l.bucket.TokensAt(l.at(now))
	if missing <= 0 {
		return now
	}
	return now + time.Duration(min(missing/float64(l.bucket.Limit()), reviewEvery.Seconds())*1e9) + 1
}

// started counts n messages. What exceeds the saved rate delays the next call.
func (l *rateLimit) started(n int, now time.Duration) {
	if l.perSecond == 0 {
		return
	}
	for burst := l.bucket.Burst(); n > 0; n -= burst {
		l.bucket.ReserveN(l.at(now), min(n, burst))
	}
}

// limitBatch lowers the size of a batch to what the share allows in rateBatch.
func (l *rateLimit) limitBatch(size int) int {
	if l.perSecond == 0 {
		return size
	}
	return max(int(min(float64(l.bucket.Limit())*rateBatch.Seconds(), float64(size))), 1)
}

// SetRateLimit replaces Options.RateLimit.
func (r *Runner[M]) SetRateLimit(perSecond float64) {
	all := r.host.Partitions()
	r.lockAndStopSeries()
	defer r.unlock()
	r.throttle.rate.set(perSecond, r.config.Fetcher.Partitions(), all, r.config.Clock.Mono())
}

// watchPartitions keeps the rate limit's count of all partitions up to date. It is called without the
// lock.
func (r *Runner[M]) watchPartitions() {
	l := &r.throttle.rate
	r.lockAndStopSeries()
	limited := l.perSecond > 0
	r.unlock()
	if !limited {
		return
	}
	all := r.host.Partitions()
	r.lockAndStopSeries()
	defer r.unlock()
	if l.perSecond > 0 && all != l.all {
		l.share(l.owned, all, r.config.Clock.Mono())
	}
}
