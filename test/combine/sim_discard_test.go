package combine

import (
	"context"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal"
)

// discards records the calls of Admin.Discard for the checks.
type discards struct {
	asked       map[place][]int64 // the offsets of the messages that a filter has selected
	deadLetters []int64           // offsets in the dead-letter topic that must never be waiting again
}

// discard gives up on the dead letters of about a third of a partition's messages. The others must still be
// replayed in the end. The caller holds the lock.
func (s *simulation) discard(t target) {
	filter := marshal.DeadLetterFilter{DeadLetterTopic: "dlq", Topic: t.place.Topic, Partitions: []int32{t.place.Partition}}
	for _, in := range s.logs[t.place] {
		if in.bad() && oneIn(t.rng, 3) {
			filter.Offsets = append(filter.Offsets, in.offset)
		}
	}
	if s.Callback || len(filter.Offsets) == 0 || s.inProgress["discard"] {
		return
	}
	if s.discards.asked == nil {
		s.discards.asked = map[place][]int64{}
	}
	s.discards.asked[t.place] = append(s.discards.asked[t.place], filter.Offsets...)
	s.command("discard", func(ctx context.Context) error {
		before, err := s.waitingDeadLetters(ctx, filter)
		if err != nil {
			return err
		}
		result, err := s.admin.Discard(ctx, "g", filter, noOptions)
		s.history.Printf("discard of %v %v with the dead letters %v: %+v", t.place, filter.Offsets, before, result)
		if err != nil || result.Replaying > 0 {
			return err
		}
		s.locked(func() { s.discards.deadLetters = append(s.discards.deadLetters, before...) })
		return s.checkDiscardsHold(ctx)
	})
}

// waitingDeadLetters returns the offsets, in the dead-letter topic, of the waiting dead letters that match filter.
func (s *simulation) waitingDeadLetters(ctx context.Context, filter marshal.DeadLetterFilter) (offsets []int64, _ error) {
	for l, err := range s.admin.DeadLetters(ctx, "g", filter) {
		if err != nil {
			return nil, err
		}
		offsets = append(offsets, l.Record.Offset)
	}
	return offsets, nil
}

// checkDiscardsHold checks that no discarded dead letter is waiting.
func (s *simulation) checkDiscardsHold(ctx context.Context) error {
	var discarded []int64
	if s.locked(func() { discarded = slices.Clone(s.discards.deadLetters) }); len(discarded) == 0 {
		return nil
	}
	waiting, err := s.waitingDeadLetters(ctx, marshal.DeadLetterFilter{DeadLetterTopic: "dlq"})
	for _, offset := range waiting {
		if slices.Contains(discarded, offset) {
			s.locked(func() { s.violate("discard", fmt.Sprintf("the dead letter at offset %d is waiting again", offset)) })
		}
	}
	return err
}

// mayBeDiscarded reports whether a discard has selected the message. The caller holds the lock.
func (s *simulation) mayBeDiscarded(in *input) bool {
	return slices.Contains(s.discards.asked[in.place], in.offset)
}
