package combine

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

const (
	// An operator starts a replay, and cancels it soon after it is recorded.
	eventCancelReplay event = "cancel replay"
	// No plan draws this event, which counts the cancellations that have found a pending request.
	eventReplayCancelled event = "cancellation of a running replay"
)

// chooseCancellations adds cancellations to the plans that replay a dead-letter topic. It also adds them if
// failing messages expire, because a replay of those stays pending until the events end.
func (p *plan) chooseCancellations() {
	if !p.Callback && slices.Contains(p.Events, eventReplay) || slices.Contains(p.Events, eventExpireFailing) {
		p.Events = append(p.Events, eventCancelReplay)
	}
}

// cancelReplay starts a replay and cancels it. The dead letters that it has not replayed must stay waiting.
// checkNotLost checks that, because the last replay delivers only waiting ones. The caller holds the lock.
func (s *simulation) cancelReplay(t target) {
	s.happened[eventReplay]++
	delay := logUniform(t.rng, ms, time.Second)
	s.command("replay", func(ctx context.Context) error { // that name keeps other replays from starting
		replayCtx, stop := context.WithTimeout(ctx, 8*time.Second)
		defer stop()
		recorded, noteRecorded := context.WithCancel(replayCtx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer noteRecorded()
			result, err := s.admin.Replay(replayCtx, "g", marshal.DeadLetterFilter{DeadLetterTopic: "dlq"}, marshal.ReplayOptions{
				Progress: func(r marshal.ReplayResult) {
					if r.Recorded > 0 {
						noteRecorded()
					}
				},
			})
			s.history.Printf("replay to be cancelled: %+v, %v", result, err)
		}()
		<-recorded.Done()
		time.Sleep(delay)
		result, err := s.admin.CancelReplay(ctx, "g", noOptions)
		s.history.Printf("cancellation: %+v, %v", result, err)
		s.requireSuccess("cancel", err)
		if result.Changed {
			s.locked(func() { s.happened[eventReplayCancelled]++ })
		}
		<-done
		defer s.locked(s.forgetReplayDelays)
		return s.checkNoReplayIsPending(ctx)
	})
}

// forgetReplayDelays drops the delays that the messages of a cancelled replay have asked for, because the next
// replay delivers them afresh. The caller holds the lock.
func (s *simulation) forgetReplayDelays() {
	for _, in := range s.inputs {
		if in.delayedBy != nil && in.delayedBy.replay {
			in.delayedBy = nil
		}
	}
}

// countReplays counts the successful replays of a message. A call that ignores its context may succeed after its replay
// was cancelled. Its dead letter stays waiting, so that call does not count.
func (s *simulation) countReplays(in *input) (n int) {
	for _, c := range in.successes {
		if c.replay && (!c.cancelled || s.count(eventReplayCancelled) == 0) {
			n++
		}
	}
	return n
}

func (s *simulation) checkNoReplayIsPending(ctx context.Context) error {
	for l, err := range s.admin.DeadLetters(ctx, "g", marshal.DeadLetterFilter{DeadLetterTopic: "dlq"}) {
		if err != nil {
			return err
		}
		if l.Replaying {
			s.locked(func() {
				s.violate("a cancellation ends every replay", fmt.Sprintf("the dead letter at offset %d is still pending", l.Record.Offset))
			})
		}
	}
	return nil
}
