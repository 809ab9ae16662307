package run

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
	"github.com/kafka-marshal/marshal/internal/run/outage"
)

// Finding is a condition of a partition that is not the failure of one message.
type Finding[M any] struct {
	Partition *Partition[M]
	Condition extension.Condition
}

// Findings returns the partitions whose messages become dead letters, wait for a limit of the worker,
// for one key or for their batch, or are postponed. A partition may have postponed messages beside another
// of the waits. The caller must ask regularly.
func (r *Runner[M]) Findings(now time.Duration) (letters, waits []Finding[M]) {
	r.lockAndStopSeries()
	defer r.unlock()
	view := workerView{
		now: now, paused: r.throttle.pauses.StartAt(outage.Handler) > now, rateReason: r.rateReason(),
		heldBack: isRecent(r.diagnosis.heldBackAt, now), atCapacity: r.atCapacity(now),
		probing: r.onlyProbes(), keysWait: r.config.Order == OrderByKey && !r.pool.allBusy(),
	}
	if r.batches != nil {
		view.batchWait = r.batches.Wait
	}
	r.diagnosis.letters.sample(r.stats.Handled, now)
	var lettering []*source[M]
	var all int64
	for _, l := range r.lanes {
		s := l.Value
		if s == nil {
			continue
		}
		// While only probes start, messages wait because of the failures, and more capacity would not help.
		if !s.open() || !s.lane.Ready() || view.probing || !view.heldBack && !r.pool.allBusy() {
			s.queuedAt = 0
		} else if s.queuedAt == 0 {
			s.queuedAt = now
		}
		if c, ok := s.waitsFor(view); ok {
			waits = append(waits, Finding[M]{s.partition, c})
		}
		if c, ok := s.postponedCondition(now); ok {
			if s.isQueued(now) {
				c.Detail = extension.DetailQueued
			}
			waits = append(waits, Finding[M]{s.partition, c})
		}
		if r.diagnosis.isCurrent(s.letters, now) {
			lettering = append(lettering, s)
			all += s.letters.count
		}
	}
	for _, s := range lettering {
		if c, ok := r.diagnosis.letterCondition(float64(s.letters.count)/float64(all), r.stats.Handled, now); ok {
			letters = append(letters, Finding[M]{s.partition, c})
		}
	}
	return letters, waits
}

// isQueued reports whether messages of s that could start have had to wait for a while. Postponed messages
// then do not account for its lag.
func (s *source[M]) isQueued(now time.Duration) bool {
	return s.queuedAt != 0 && now-s.queuedAt >= postponementGap
}

// isRecent reports whether a worker that was last held back at the given time, or never if that is 0, still is.
// Such a worker asks again at least with every review.
func isRecent(heldBackAt, now time.Duration) bool {
	return heldBackAt != 0 && now-heldBackAt <= 2*reviewEvery
}

// workerView is what the diagnosis of a partition needs to know of its worker.
type workerView struct {
	now        time.Duration // Mono
	heldBack   bool          // the rate limit or a pause has just kept a call from starting
	paused     bool          // by Unavailable
	rateReason string        // empty unless RateLimit is set
	atCapacity bool          // the limits of a Steerer keep calls from starting
	probing    bool          // it lets only probes start
	keysWait   bool          // messages are ordered by key, and a worker is free
	batchWait  time.Duration // BatchConfig.Wait
}

// waitsFor returns what the messages of s are waiting for, if that is worth reporting.
func (s *source[M]) waitsFor(w workerView) (extension.Condition, bool) {
	if c, ok := s.throttled(w); ok {
		return c, true
	}
	if c, ok := s.hotKey(w); ok {
		return c, true
	}
	return extension.Condition{
		Kind: extension.ConditionThrottled, Offset: -1, Cause: extension.CauseGathering,
		Reason: "their batch starts when it is full, or after Wait",
	}, s.waitsForBatch(w)
}

// throttled reports whether s has messages that wait for a limit of the worker or for the end of a pause.
func (s *source[M]) throttled(w workerView) (extension.Condition, bool) {
	c := extension.Condition{Kind: extension.ConditionThrottled, Offset: -1}
	if !w.heldBack && !w.atCapacity || !s.open() || len(s.lane.Waiting())+len(s.decoded) == 0 && s.partition.Buffer.Status().Batches == 0 {
		return c, false
	}
	if w.paused {
		c.Cause, c.Reason = extension.CauseUnavailable, "the handler paused the worker with Unavailable"
		return c, true
	}
	if w.probing && s.worstFailure(w.now, false, func(*failure) bool { return true }) != nil { // that explains the wait
		return c, false
	}
	if w.atCapacity { // its calls may be slow, because they wait in the dependency's queue
		c.Reason = extension.ReasonAtCapacity
		return c, true
	}
	if s.postponed.keepsUp(w.now) && !s.isQueued(w.now) || s.onlyPostponed(w.now) { // the lag is due to their delays
		return c, false
	}
	c.Reason = w.rateReason
	return c, c.Reason != "" && !s.hasSlowCall(w.now)
}

// waitsForBatch reports whether s has messages in a batch that has gathered for long, and is not due yet.
func (s *source[M]) waitsForBatch(w workerView) bool {
	b := s.gatheredIn
	return s.isGathering() && w.now < b.deadline && w.now-(b.deadline-w.batchWait) >= extension.MinStall &&
		s.open() && !s.hasSlowCall(w.now)
}

// hasSlowCall reports whether a call of s has run long enough to be reported itself.
func (s *source[M]) hasSlowCall(now time.Duration) bool {
	for _, t := range s.lane.Running() {
		if c := t.Value.call; c != nil && now-c.startedAt >= extension.MinStall {
			return true
		}
	}
	return false
}

const (
	hotKeySample  = 64 // waiting messages that are looked at
	hotKeyWaiting = 8  // fewer are not reported
	hotKeyPercent = 20
	hotKeyAge     = 10 * time.Second // of the oldest message, unless the partition is full
)

// hotKey is a key with many waiting messages, and the offset of one of its messages.
type hotKey struct {
	key    keyqueue.Key
	offset int64
	since  time.Duration // Mono when it became the hottest, or when the handler last postponed one of its messages
}

func (h *hotKey) notePostponed(key keyqueue.Key, now time.Duration) {
	if key == h.key {
		h.since = now
	}
}

// hotKey reports whether s is behind because many of its messages wait for one key while workers are
// free. The offset stays the same as long as the key does, so that the report need not be repeated.
func (s *source[M]) hotKey(w workerView) (c extension.Condition, ok bool) {
	waiting := s.lane.Waiting()
	if !w.keysWait || len(waiting) < hotKeyWaiting || !s.open() || s.hasSlowCall(w.now) {
		return c, false
	}
	if _, age := s.partition.Buffer.Backlog(time.Now()); age < hotKeyAge && !s.partition.Buffer.Full() {
		return c, false
	}
	counts, n := map[keyqueue.Key]int{}, min(len(waiting), hotKeySample)
	for i := range n {
		counts[waiting[i*len(waiting)/n].Key]++
	}
	delete(counts, keyqueue.Unordered)
	var hottest hotKey
	most := 0
	for _, t := range s.lane.Running() { // a key that is not running waits for a retry
		if t.Key == s.hot.key && 100*counts[t.Key] >= hotKeyPercent*n {
			hottest, most = s.hot, counts[t.Key]
			break
		}
		if counts[t.Key] > most && t.Value.source == s {
			hottest, most = hotKey{t.Key, t.Value.offset, w.now}, counts[t.Key]
		}
	}
	if 100*most < hotKeyPercent*n {
		return c, false
	}
	if s.hot = hottest; s.postponed.keepsUp(w.now) && w.now-hottest.since < postponementGap { // its messages may not be due
		return c, false
	}
	return extension.Condition{
		Kind: extension.ConditionHotKey, Offset: hottest.offset, Percent: 100 * most / n, Reason: "many messages have the same key as this one",
	}, true
}
