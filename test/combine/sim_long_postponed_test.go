package combine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// This file adds long-postponed messages, which stay postponed through all events. They hold their
// memory, and each new owner calls the handler for them again.

// longPostponedDue is when long-postponed messages are due. The fake clock starts at midnight.
var longPostponedDue = time.Date(2000, 1, 1, 0, 6, 0, 0, time.UTC)

const themeReplayWhenFull = "replay in a full worker"

// chooseLongPostponed adds messages that stay postponed for minutes. It does so for some of the
// scenarios in which such messages make a difference.
func (p *plan) chooseLongPostponed(r *rand.Rand) {
	if !oneIn(r, 3) || p.Hooks == hooksWithOffset || p.MinWork > 0 {
		return
	}
	switch {
	case p.KillerAt > 0: // the calls for the postponed messages take longer than an owner watches a partition after a crash
		p.LongPostponed, p.Run.RateLimit = 60, 4
		p.KillerAt = p.LongPostponed + 1 + r.IntN(10)
		p.Partitions, p.Backlog = 1, 80
	case p.Theme == themeFullMemory:
		p.Theme = themeReplayWhenFull
		p.liftLimits()
		p.Partitions, p.Backlog, p.LongPostponed = 4, 8, 7
		p.Padding, p.Consumer.MaxBufferedBytes = 900_000, 4<<20
		p.TroubleOneIn, p.Killers, p.Callback = 0, 0, false
		p.Steps, p.Events = 2, []event{eventNothing}
	default:
		return
	}
	p.orderBy(marshal.OrderByKey)
	p.Batch.Size = 1 // postponing a whole batch would delay its other messages
}

// longPostponement returns the result of Postpone for a long-postponed message until it is due, and otherwise nil.
func (s *simulation) longPostponement(in *input) error {
	if wait := time.Until(longPostponedDue); wait > 0 && 0 < in.offset && in.offset <= int64(s.LongPostponed) {
		return fmt.Errorf("%v %s: %w", in, notDue, marshal.Postpone(wait))
	}
	return nil
}

// awaitLongPostponed waits until the long-postponed messages are due. If they fill the worker's memory,
// it checks that a replay starts long before that.
func (s *simulation) awaitLongPostponed() {
	if s.LongPostponed == 0 {
		return
	}
	if s.Theme == themeReplayWhenFull {
		time.Sleep(time.Minute)
		ctx, cancel := context.WithTimeout(bg, time.Minute)
		defer cancel()
		result, err := s.replayDeadLetters(ctx)
		s.locked(func() {
			if !slices.ContainsFunc(s.calls, func(c *call) bool { return c.replay }) {
				s.violate("a replay starts", fmt.Sprintf("%+v, %v", result, err))
			}
		})
	}
	time.Sleep(time.Until(longPostponedDue))
}
