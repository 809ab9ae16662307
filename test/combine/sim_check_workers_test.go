package combine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
)

// This file checks what the workers report, and how they shut down.

// checkEvent checks an event that a worker has reported. The caller holds the lock.
func (s *simulation) checkEvent(w *worker, e marshal.Event) {
	s.checkReport(w, fmt.Sprint(e.Text, e.Err))
	s.followExpiries(w, e)
	switch claim := (place{Topic: e.Topic, Partition: e.Partition}); e.Kind {
	case marshal.ClaimDraining:
		w.draining[claim] = &drain{began: time.Now(), written: s.busyOutputBytes()}
	case marshal.ClaimResumed, marshal.ClaimStarted:
		delete(w.draining, claim)
	case marshal.ClaimReleased:
		d := w.draining[claim]
		if d == nil {
			return
		}
		s.checkBusyDrain(w, claim, d)
		if strings.Contains(e.Text, "set by a seek") {
			for c := range w.running {
				c.abandoned = c.abandoned || s.sharesOwner(c, claim)
			}
		}
	case marshal.DrainCut:
		s.happened[eventDrainTimeout]++
		if s.Consumer.DrainTimeout == 0 && s.kafkaReliable() {
			s.violate("drains end in time", fmt.Sprintf("%v: %s", w, e.Text))
		}
	case marshal.ClaimGivenUp:
		if s.kafkaReliable() {
			s.violate("no false stall", fmt.Sprintf("%v: %s", w, e.Text))
		}
	}
}

// checkReport checks that the text of an event or of Healthy is not about a postponement.
func (s *simulation) checkReport(w *worker, text string) {
	if strings.Contains(text, notDue) || strings.Contains(text, "postponed for") {
		s.violate("Postpone is no failure", fmt.Sprintf("%v: %s", w, text))
	}
}

// shutdownLimit is the bound in the godoc of Run: the drain, OnRevoked, 10 s for Kafka and 1 s for calls.
func (s *simulation) shutdownLimit() time.Duration {
	return 2*s.drainTimeout() + 11*time.Second
}

// awaitExit waits for a worker that has been stopped. One that never exits ends the test, because
// nothing after it could be checked.
func (s *simulation) awaitExit(w *worker) {
	select {
	case <-w.done:
	case <-time.After(s.shutdownLimit() + time.Minute):
		s.locked(func() { s.violate("shutdown time", fmt.Sprintf("%v does not exit", w)) })
		s.t.FailNow()
	}
}

// checkShutdown checks a worker whose Run has returned. The caller holds the lock.
func (s *simulation) checkShutdown(w *worker, err error) {
	if err != nil || w.stoppedAt.IsZero() {
		s.violate("Run ends only when asked", fmt.Sprintf("Run of %v returns %v", w, err))
		return
	}
	if took := time.Since(w.stoppedAt); took > s.shutdownLimit() {
		s.violate("shutdown time", fmt.Sprintf("%v takes %v", w, took))
	}
	// A drain waits only for calls, hooks and Kafka, and not for DrainTimeout or BatchOptions.Wait.
	idle := min(time.Since(w.stoppedAt), time.Since(w.busyUntil))
	if idle > s.promptExit() && s.kafkaReliable() && s.count(eventStopAll) == 0 {
		s.violate("drains end in time", fmt.Sprintf("%v has nothing to wait for, but takes %v more", w, idle))
	}
	hasState := len(w.claims)+len(w.inHook) > 0
	if len(w.running) > 0 || hasState && !w.disconnected && s.Consumer.DrainTimeout == 0 {
		s.violate("Run waits for calls and hooks", fmt.Sprintf("%v has %d calls, %d claims and the hooks %v",
			w, len(w.running), len(w.claims), w.inHook))
	}
}

// promptExit returns how long a worker with nothing to wait for may take to exit: a hundred round trips
// at the highest Latency, plus the delay that Distance adds.
func (p *plan) promptExit() time.Duration { return 2*time.Second + p.Distance.forHandover() }

// checkKafkaOffsets checks that the workers, which have all stopped, have copied their offsets to Kafka.
func (s *simulation) checkKafkaOffsets() {
	state, err := s.admin.State(bg, "g")
	s.requireSuccess("state", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.kafkaReliable() || s.count(eventSeek, eventSkip) > 0 { // a command can move an offset with no worker running
		return
	}
	for _, key := range state.Keys {
		for p, offset := range offsetsOf(key.KeyState) {
			if committed := s.committed(p); offset > 0 && committed != offset {
				s.violate("Kafka's offsets after a shutdown", fmt.Sprintf("%v is at %d, but Kafka has %d", p, offset, committed))
			}
		}
	}
}

// offsetsOf returns the offsets that the coordination topic has for a claim.
func offsetsOf(key marshal.KeyState) map[place]int64 {
	if key.Partition >= 0 {
		return map[place]int64{{Topic: key.Topic, Partition: key.Partition}: key.Next}
	}
	offsets := map[place]int64{}
	for partition, next := range key.Parts {
		offsets[place{Topic: key.Topic, Partition: int32(partition)}] = next
	}
	return offsets
}

// checkLimits checks the statistics and the health of the live workers.
func (s *simulation) checkLimits() {
	for _, w := range s.liveWorkers() {
		stats, health := w.c.Stats(), w.c.Healthy()
		s.locked(func() {
			s.checkReport(w, fmt.Sprint(health))
			if errors.Is(health, marshal.ErrStalled) && s.Consumer.StallTimeout > 0 && s.kafkaReliable() {
				s.violate("no false stall", fmt.Sprintf("%v: %v", w, health))
			}
			if s.count(eventReplay) == 0 && s.phase < phaseFixed { // replayed messages have limits of their own
				s.checkMemory(w, stats)
			}
		})
	}
}

// checkMemory checks that a worker's buffered bytes stay within MaxBufferedBytes, plus the excess that
// the manual allows. The check allows an extra half of the limit, because each partition may use its
// guaranteed share of the memory even when the worker is full. It also allows one large batch for each
// partition, and one for each fetch in progress.
func (s *simulation) checkMemory(w *worker, stats marshal.Stats) {
	if s.Emit || s.Consumer.MaxBufferedBytes == 0 { // the outputs of running calls have no limit
		return
	}
	const overhead = 500 // bytes per message
	largestBatch := max(s.Backlog, s.Burst) * (s.Padding + overhead)
	limit := s.Consumer.MaxBufferedBytes*3/2 + (len(stats.Partitions)+2*s.Brokers)*largestBatch
	buffered := 0
	for _, p := range stats.Partitions {
		buffered += p.BufferedBytes
	}
	if buffered > limit {
		s.violate("MaxBufferedBytes", fmt.Sprintf("%v has %d bytes, and may have %d", w, buffered, limit))
	}
}

// checkReplay checks the result of a replay after the events have ended. The caller holds the lock.
func (s *simulation) checkReplay(result marshal.ReplayResult, err error) {
	sourceMissing := result.Differs+result.Gone > 0
	if s.count(eventRecreate) == 0 && (err != nil || result.Refused > 0 || sourceMissing) {
		s.violate("replay", fmt.Sprintf("%+v, %v", result, err))
	}
}

// checkNothingIsLeft checks that workers with no more work become healthy, and hold no message or output.
func (s *simulation) checkNothingIsLeft() {
	if s.Callback && slices.Contains(s.Events, eventReplay) { // the simulation has not waited for the replays of messages that OnDeadLetter accepted
		return
	}
	isIdle := func(w *worker) bool {
		stats := w.c.Stats()
		holdsMessages := slices.ContainsFunc(stats.Partitions, func(p marshal.PartitionStats) bool {
			return p.BufferedBytes != 0 || p.InFlight != 0
		})
		return !holdsMessages && stats.PendingOutputs == 0 && w.c.Healthy() == nil
	}
	for _, w := range s.liveWorkers() {
		if !within(time.Minute, func() bool { return isIdle(w) }) {
			diagnosis := s.diagnose()
			s.locked(func() { s.violate("nothing is left", fmt.Sprintf("on %v: %s", w, diagnosis)) })
		}
	}
}
