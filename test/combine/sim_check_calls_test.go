package combine

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// This file checks each call and hook as it starts. The caller holds the simulation's lock.

func (s *simulation) checkCall(ctx context.Context, c *call) {
	s.checkSize(c)
	s.checkWorkerLimits(c)
	s.checkAttempt(ctx, c)
	for _, part := range c.parts {
		s.checkOwner(c, part)
		if s.Hooks != noHooks && ctx.Err() == nil {
			s.checkStateIsLoaded(c, part)
		}
	}
	earlier := map[*input]bool{}
	for _, in := range c.inputs {
		if !c.replay {
			s.checkOrder(c, in, earlier)
			s.checkInFlight(c, in)
		}
		s.checkKeyIsFree(c, in)
		s.checkIsDue(c, in)
		s.checkBackoff(c, in)
		earlier[in] = true
	}
}

func (s *simulation) checkSize(c *call) {
	if !s.Batches {
		return
	}
	size := 0
	for _, in := range c.inputs {
		size += len(in.key) + len(in.value)
	}
	tooLarge := len(c.inputs) > 1 && s.Batch.Bytes > 0 && size > s.Batch.Bytes
	if tooLarge || len(c.inputs) > s.Batch.Size || s.Batch.ByPartition && len(c.parts) > 1 {
		s.violate("batch limits", fmt.Sprintf("%v has %d messages of %d partitions, and %d bytes", c, len(c.inputs), len(c.parts), size))
	}
}

// checkAttempt checks that the calls that postponed a message have not counted as attempts.
func (s *simulation) checkAttempt(ctx context.Context, c *call) {
	most := 1
	for _, in := range c.inputs {
		most = max(most, 1+in.calls-in.postponed)
	}
	if attempt := marshal.Attempt(ctx); attempt > most && !c.deadLetter { // a crash adds to the attempts of a dead letter
		s.violate("Postpone counts no attempt", fmt.Sprintf("%v is attempt %d, and may be %d", c, attempt, most))
	}
}

func (s *simulation) checkWorkerLimits(c *call) {
	w := c.worker
	if len(w.running) >= w.concurrency {
		s.violate("Concurrency", fmt.Sprintf("%v starts while %d other calls are running", c, len(w.running)))
	}
	now := time.Now()
	switch {
	case !now.After(w.pause.began): // the worker had already decided to start the call
	case now.Before(w.pause.ends):
		s.violate("pause after Unavailable", fmt.Sprintf("%v starts %v early", c, w.pause.ends.Sub(now)))
	case !w.pause.admit():
		s.violate("one call after Unavailable", fmt.Sprintf("%v starts before the earlier ones have a result", c))
	}
}

// pause models what the godoc of Unavailable promises. No call starts for a time. Then one call may
// start, and each result other than Unavailable or Postpone allows one more concurrent call. If calls
// hang, one more may start after patienceAfterPause.
type pause struct {
	began, ends time.Time
	allowed     int // calls that may still start
	lastStart   time.Time
}

const patienceAfterPause = 5 * time.Second

func (p *pause) begin(d time.Duration) {
	p.began = time.Now()
	p.ends = p.began.Add(d)
	p.allowed = 1
}

// noteResult records that a handler call has returned after a pause for Unavailable. That allows two
// more calls to start: one in its place, and an additional one.
func (p *pause) noteResult() { p.allowed += 2 }

// noteWithdrawal allows one call in place of a call that has returned Postpone, but no additional one.
func (p *pause) noteWithdrawal() { p.allowed++ }

// lift removes the limit on the calls that may start after a pause for Unavailable. A worker that is
// back at its old concurrency has recovered, and may use a higher concurrency at once.
func (p *pause) lift() { p.allowed = math.MaxInt32 / 2 }

func (p *pause) admit() bool {
	if p.allowed == 0 && time.Since(p.lastStart) >= patienceAfterPause {
		p.allowed++
	}
	p.lastStart = time.Now()
	p.allowed--
	return p.began.IsZero() || p.allowed >= 0
}

// exclusive reports whether two calls must not overlap. A call can outlive its claim if its worker was
// disconnected, or if its drain timed out or was ended by a Seek.
func (s *simulation) exclusive(a, b *call) bool {
	return a.worker == b.worker || !a.worker.disconnected && !b.worker.disconnected && !a.abandoned && !b.abandoned && s.drainsComplete()
}

// sharesOwner reports whether the call has a message of the given partition, or of one that must have
// the same owner because of ClaimEntireTopic or CoPartition.
func (s *simulation) sharesOwner(c *call, p place) bool {
	set := s.setOf(p)
	return slices.ContainsFunc(c.parts, func(q part) bool { return slices.Contains(set, s.claimOf(q.place)) })
}

func (s *simulation) checkOwner(c *call, part part) {
	for _, w := range s.workers {
		if w == c.worker || s.count(eventRecreate) > 0 {
			continue
		}
		for other := range w.running {
			if s.exclusive(c, other) && s.sharesOwner(other, part.place) {
				s.violate("one owner", fmt.Sprintf("%v handles %v concurrently with %v", c, part.place, other))
			}
		}
	}
	pausedAt, paused := s.pausedAt[part.place]
	if paused && c.began.After(pausedAt) && !c.worker.disconnected && !c.deadLetter {
		s.violate("group pause", fmt.Sprintf("%v handles %v, which is paused", c, part.place))
	}
}

func (s *simulation) checkStateIsLoaded(c *call, part part) {
	needed := s.setOf(part.place)
	if c.deadLetter {
		needed = []place{s.claimOf(part.place)}
	}
	for _, p := range needed {
		if c.worker.claims[p] == nil {
			s.violate("calls between hooks", fmt.Sprintf("%v starts without the state of %v", c, p))
		}
	}
	if part.state != nil && part.state.claim.Token() != part.token {
		s.violate("calls between hooks", fmt.Sprintf("%v has token %d, and its claim %d", c, part.token, part.state.claim.Token()))
	}
}

// checkOrder checks that a message overtakes no unfinished one of its key. earlier holds the messages
// before it in the call.
func (s *simulation) checkOrder(c *call, in *input, earlier map[*input]bool) {
	if earlier[in] {
		s.violate("key order", fmt.Sprintf("%v has %v twice", c, in))
	}
	for before := in.previous; before != nil; before = before.previous {
		if earlier[before] || len(before.successes)+len(before.deadLetters) > 0 {
			return
		}
		// The simulation does not see when a message goes to DeadLetterTopic.
		mayBeDeadLetter := !s.Callback && (before.bad() && before.hasFailed() || s.mayBlameGoodMessages())
		if !before.skipAsked && !mayBeDeadLetter && !before.mayHaveExpired(c) {
			s.violate("key order", fmt.Sprintf("%v: %v overtakes %v", c, in, before))
		}
	}
}

// checkInFlight checks that a partition has paused at MaxInFlight unfinished messages. It skips plans
// with a large backlog, for which the check would take too long.
func (s *simulation) checkInFlight(c *call, in *input) {
	if s.Consumer.MaxInFlight == 0 || s.BusyKey || in.deleted || s.mayBlameGoodMessages() {
		return
	}
	unfinished := 0
	for _, before := range s.logs[in.place][:in.offset] {
		if len(before.successes) == 0 && !before.bad() && !before.skipAsked && !before.mayHaveExpired(c) {
			unfinished++
		}
	}
	if unfinished >= s.Consumer.MaxInFlight {
		s.violate("MaxInFlight", fmt.Sprintf("%v has %v, which follows %d unfinished messages", c, in, unfinished))
	}
}

// mayBlameGoodMessages reports whether so many workers have crashed or been disconnected that a good
// message may have been blamed for MaxCrashes crashes.
func (s *simulation) mayBlameGoodMessages() bool {
	return s.Run.MaxCrashes > 0 && s.count(eventCrash, eventDisconnect, eventLose, eventQuota) >= s.Run.MaxCrashes
}

func (s *simulation) checkKeyIsFree(c *call, in *input) {
	if in.keySequence == nil {
		return
	}
	for _, other := range in.keySequence.running {
		if s.exclusive(c, other) && (other.worker == c.worker || !in.deleted) {
			s.violate("one call for a key", fmt.Sprintf("%v has %v, whose key is running in %v", c, in, other))
		}
	}
}

// checkIsDue checks that a message is neither skipped nor waiting for a delay that it has asked for.
func (s *simulation) checkIsDue(c *call, in *input) {
	skipped := !in.skippedAt.IsZero() && c.began.After(in.skippedAt)
	if skipped && !c.replay && !c.worker.disconnected && s.count(eventSeek, eventSeekInHook) == 0 {
		s.violate("skip", fmt.Sprintf("%v handles %v, which was skipped", c, in))
	}
	last := in.delayedBy
	if last == nil || !c.began.Before(in.notBefore) || in.skipAsked || !s.drainsComplete() {
		return
	}
	if last.worker == c.worker && last.replay == c.replay && last.partOf(in.place) == c.partOf(in.place) {
		s.violate("delays", fmt.Sprintf("%v retries %v %v early", c, in, in.notBefore.Sub(c.began)))
	}
}

func (s *simulation) checkHook(w *worker, name string, c *marshal.Claim) {
	if w.dead {
		return
	}
	p := placeOf(c)
	hook := fmt.Sprintf("%s of %v on %v", name, p, w)
	if running := w.inHook[p]; running != "" {
		s.violate("hooks do not overlap", hook+" starts during "+running)
	}
	state := w.claims[p]
	if name == onAssigned && state != nil || name != onAssigned && (state == nil || state.claim != c) {
		s.violate("hooks come in pairs", hook)
	}
	for running := range w.running {
		for _, q := range running.parts {
			waitsForSet := name == onRevoked && slices.Contains(s.setOf(q.place), p)
			if s.claimOf(q.place) == p || waitsForSet {
				s.violate("hooks wait for calls", fmt.Sprintf("%s starts during a call for %v", hook, q.place))
			}
		}
	}
	if !s.handoversClean() {
		return
	}
	if name == onLost {
		s.violate("OnLost needs a cause", hook)
	}
	for _, other := range s.workers {
		if name == onAssigned && other != w && (other.claims[p] != nil || other.inHook[p] == onRevoked) {
			s.violate("OnAssigned waits for OnRevoked", fmt.Sprintf("%s starts while %v has the state", hook, other))
		}
	}
}

// checkCrashLoop reports a violation if a message has killed too many workers, and then makes it
// harmless to end the loop. Anything that interrupts the search for such a message can cost further
// crashes. checkCrashes has the exact bound for an uninterrupted search.
func (s *simulation) checkCrashLoop(in *input) {
	searches := 2 + s.count(eventReplay, eventSeek)
	if s.Hooks == hooksWithOffset { // each new claim may seek back to before the dead letter
		searches += s.count(eventJoin, eventDrain, eventStop, eventStopAll, eventCrash, eventDisconnect)
	}
	interruptions := s.count(eventStop, eventStopAll, eventCrash, eventDisconnect)
	if len(in.kills) > searches*(s.Run.MaxCrashes+2)+2*interruptions {
		s.violate("no crash loop", fmt.Sprintf("%v has killed %d workers", in, len(in.kills)))
		in.fate = fatePermanent
	}
}
