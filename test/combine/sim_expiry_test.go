package combine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/problems"
)

const (
	// A message fails until retention removes it, and then its partition often moves.
	eventExpireFailing event = "expiry of a failing message"

	// No plan draws the following events, which count consequences.
	eventExpired       event = "removal of unfinished messages"
	eventExpiredSaved  event = "dead letter of an expired message"
	eventLostInFault   event = "expired message lost in a fault"
	eventLostUnfetched event = "expired message perhaps never fetched"
	eventLostUnnoticed event = "expired message lost just before a handover"
)

// expiredCause begins the error of a dead letter that a worker has written for an expired message.
const expiredCause = "the message expired from its topic before it was handled"

// expiry is a removal of messages that their owner may not have finished.
type expiry struct {
	owner   *worker
	claim   place
	token   int64
	fetched int64 // the owner had the unfinished messages below this offset

	noticeable bool // the owner could know of the removal before it began to give the partition up
	draining   bool // it has begun that, so it may have written the dead letters
	ended      bool // the claim is over
	excused    bool // the owner has crashed, may have lost its lease, or could not write in time
}

// readsAgain reports whether the workers may have to read an offset again after it was committed.
func (p *plan) readsAgain() bool {
	return p.Hooks == hooksWithOffset ||
		slices.ContainsFunc(p.Events, func(e event) bool { return e == eventSeek || e == eventLateSeek || e == eventRecreate })
}

// chooseExpiry lets committed messages expire in half of the plans that never read them again, except in a
// replay of dead letters. Failing messages expire in most such plans, unless that would disturb the theme.
func (p *plan) chooseExpiry(r *rand.Rand) {
	if p.Callback || p.readsAgain() {
		return
	}
	p.Expiry = oneIn(r, 2)
	if p.KillerAt == 0 && p.Pace == 0 && p.LongPostponed == 0 && !p.BusyKey && !oneIn(r, 4) {
		p.Events = append(p.Events, eventExpireFailing)
		p.Steps -= p.Steps / 3 // such an event takes seconds, and the seed should cost no more
	}
}

// expire deletes some or all of the committed messages of each partition, as retention does.
func (s *simulation) expire(r *rand.Rand) {
	if !s.Expiry {
		return
	}
	for _, p := range s.places {
		if first, committed := s.logStart(p), s.committed(p); committed > first {
			s.removeBelow(p, pick(r, committed, first+r.Int64N(committed-first)))
		}
	}
}

func (s *simulation) logStart(p place) int64 {
	first, _, err := s.broker.Offsets(p.Topic, p.Partition)
	must(s.t, err)
	return first
}

func (s *simulation) removeBelow(p place, start int64) {
	s.history.Printf("retention removes the offsets below %d of %v", start, p)
	must(s.t, s.broker.DeleteRecords(p.Topic, p.Partition, start))
}

// expireFailing produces a batch whose first message fails until the events end. If a worker tries that
// message, retention removes it, with some or all of the later ones.
func (s *simulation) expireFailing(t target) {
	p, r := t.place, t.rng
	stuck, batchEnd := s.produceFailing(p, logUniform(r, 1, s.Burst), r)
	time.Sleep(logUniform(r, 300*ms, 10*time.Second))

	var last *call
	if s.locked(func() { last = stuck.lastCall }); last == nil {
		return
	}
	e := &expiry{owner: last.worker, claim: s.claimOf(p), token: last.partOf(p).token}
	stats, owned := s.statsOf(e, p)
	if !owned {
		return
	}
	e.fetched = stats.Position + int64(stats.InFlight)
	if s.Consumer.MaxBufferedBytes == 0 && s.Theme != themeBusyOutputs { // a worker that is short of memory drops fetched batches
		e.fetched = max(e.fetched, batchEnd)
	}
	start := pick(r, batchEnd, stuck.offset+1+r.Int64N(batchEnd-stuck.offset))
	s.locked(func() {
		for _, in := range s.logs[p][min(max(s.logStart(p), stats.Position), start):start] {
			in.expiry = e
			if in.lastCall != nil && in.lastCall.partOf(p).token == e.token {
				e.fetched = max(e.fetched, in.offset+1)
			}
		}
		s.expiries = append(s.expiries, e)
		s.happened[eventExpired]++
	})
	s.removeBelow(p, start)

	// An owner learns of the removal from a fetch, or asks at the handover if a message has failed for a while.
	// It waits a third of DrainTimeout for that response.
	time.Sleep(logUniform(r, 10*ms, 10*time.Second))
	stats, owned = s.statsOf(e, p)
	s.locked(func() {
		failing := !stuck.failingSince.IsZero() && time.Since(stuck.failingSince) > problems.LastsAfter && !stuck.skipAsked
		canAsk := s.Distance.roundTrip < s.drainTimeout()/3
		e.noticeable = owned && !e.draining && (stats.Expired || failing && canAsk)
		s.history.Printf("%v had fetched %v up to %d, and can notice the expiry: %t", e.owner, p, e.fetched, e.noticeable)
	})
	t.worker = e.owner
	s.causeAt(pick(r, eventNothing, eventStop, eventStop, eventDrain, eventJoin), t)
}

// produceFailing appends n messages, of which the first fails until the events end. It returns that message,
// and the offset after the last.
func (s *simulation) produceFailing(p place, n int, r *rand.Rand) (first *input, end int64) {
	s.locked(func() {
		s.nextFate = fateThrottled
		if s.Run.MaxAttempts == 0 {
			s.nextFate = pick(r, fateFailing, fateFailing, fateThrottled)
		}
	})
	s.produce(p, n)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.logs[p][len(s.logs[p])-n], int64(len(s.logs[p]))
}

// statsOf returns the statistics of p, and reports whether the claim of e still delivers its messages.
func (s *simulation) statsOf(e *expiry, p place) (stats marshal.PartitionStats, owned bool) {
	for _, stats = range e.owner.c.Stats().Partitions {
		if stats.Topic == p.Topic && stats.Partition == p.Partition && stats.Token == e.token {
			s.locked(func() { owned = e.owner.stoppedAt.IsZero() && e.owner.draining[e.claim] == nil })
			break
		}
	}
	return stats, owned
}

// followExpiries notes what an event of a worker means for its expired messages. The caller holds the lock.
func (s *simulation) followExpiries(w *worker, event marshal.Event) {
	for _, e := range s.expiries {
		if e.owner != w || e.ended || e.claim != (place{Topic: event.Topic, Partition: event.Partition}) {
			continue
		}
		switch event.Kind {
		case marshal.ClaimDraining:
			e.draining = true
		case marshal.DrainCut:
			e.excused = true
		case marshal.ClaimReleased, marshal.ClaimLost:
			e.ended = true
			e.excused = e.excused || w.disconnected || s.count(eventRefuse, eventInvalidWrite, eventRefusedCopy) > 0
		}
	}
}

// excuseForLoss returns why an expired message may have no result, or "" if its owner had to save it.
func (in *input) excuseForLoss() event {
	switch e := in.expiry; {
	case e.excused || !e.ended && e.owner.disconnected:
		return eventLostInFault
	case in.offset >= e.fetched:
		return eventLostUnfetched
	case !e.noticeable:
		return eventLostUnnoticed
	}
	return ""
}

// mayHaveExpired reports whether a message can have left its partition unhandled by the time of a call. An owner
// keeps retrying the expired messages that it has, until it begins to give the partition up.
func (in *input) mayHaveExpired(c *call) bool {
	e := in.expiry
	return e != nil && (in.offset >= e.fetched || e.draining || c.partOf(in.place).token != e.token)
}

// checkExpired checks that an expired message has a result if its owner could save it. It reports whether the
// message is lost. The caller holds the lock.
func (s *simulation) checkExpired(in *input, w written) (lost bool) {
	if in.expiry == nil || len(w.visible(in))+len(w.deadLetters[in]) > 0 {
		return false
	}
	if excuse := in.excuseForLoss(); excuse != "" {
		s.happened[excuse]++
	} else {
		s.violate("expired messages are saved", fmt.Sprintf("%v has no result, although %v had it", in, in.expiry.owner))
	}
	return true
}
