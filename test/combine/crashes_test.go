package combine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// crashUntilDeadLetter starts one process after another, until there is a dead letter. Each handler
// call takes the given time, and the message at the given offset kills the process that handles it. It
// returns the committed offset at each crash.
func (s *fixture) crashUntilDeadLetter(poison int64, call time.Duration) (crashedAt []int64) {
	return s.crashUntilDeadLetterWith(poison, func(ctx context.Context) error { return sleep(ctx, call) })
}

// crashUntilDeadLetterWith is like crashUntilDeadLetter, but the function call does the handler's work.
func (s *fixture) crashUntilDeadLetterWith(poison int64, call func(context.Context) error) (crashedAt []int64) {
	handler := func(ctx context.Context, p *process, batch []*marshal.Message) error {
		err := call(ctx)
		if slices.ContainsFunc(batch, func(m *marshal.Message) bool { return m.Offset == poison }) {
			p.kill()
		}
		if p.down.Load() {
			<-ctx.Done()
		}
		return cmp.Or(ctx.Err(), err)
	}
	for len(crashedAt) < 20 {
		p := s.start(fmt.Sprint("w", len(crashedAt)), handler)
		within(time.Hour, func() bool {
			time.Sleep(time.Second)
			return p.down.Load() || s.deadLetters() > 0
		})
		if !p.down.Load() {
			break
		}
		crashedAt = append(crashedAt, s.committed(0))
	}
	return crashedAt
}

// The first message of a re-created topic kills each owner before it has reported the new topic ID.
func TestMaxCrashesDeadLettersTheFirstMessageOfARecreatedTopic(t *testing.T) {
	withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{MaxCrashes: 3, DeadLetterTopic: "dlq"}
		s.put(0, 5, distinctKey)
		first := s.start("first", func(context.Context, *process, []*marshal.Message) error { return nil })
		require.True(t, within(time.Minute, func() bool { return s.committed(0) == 5 }))
		first.stop()
		require.NoError(t, s.k.RecreateTopic("t", 1, nil))
		s.put(0, 3, distinctKey)
		assert.Len(t, s.crashUntilDeadLetter(0, 0), 5)
		assert.EqualValues(t, 1, s.deadLetters())
	})
}

// Each new owner resumes at an earlier offset than the message that kills it. The gap is at most the
// number of messages that are handled in one heartbeat interval.
func TestMaxCrashesFindsTheBadMessageDespiteALongCommitInterval(t *testing.T) {
	for _, poison := range []int64{15, 175} {
		t.Run(fmt.Sprint(poison), func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				s.co.CommitInterval = time.Minute
				s.ro = marshal.RunOptions{Order: marshal.OrderByPartition, MaxCrashes: 3, DeadLetterTopic: "dlq"}
				s.put(0, 200, distinctKey)
				assert.Len(t, s.crashUntilDeadLetter(poison, 100*ms), 5)
				assert.EqualValues(t, 1, s.deadLetters())
			})
		})
	}
}

// A call takes the same time whatever its size, as a bulk load does, and one message kills the process.
// Finding that message must take MaxCrashes + 2 crashes, although batches are small while the next
// owner watches the partition after a crash (see package isolate).
func TestMaxCrashesFindsTheBadMessageInSlowBatches(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		order      marshal.Order
		keys, size int
		call       time.Duration
		poison     int64
	}{
		"quick calls":       {marshal.OrderByPartition, 10, 1000, 5 * ms, 900},
		"by partition":      {marshal.OrderByPartition, 10, 1000, time.Second, 900},
		"ten keys":          {marshal.OrderByKey, 10, 1000, time.Second, 900},
		"one key":           {marshal.OrderByKey, 1, 1000, 3 * time.Second, 770},
		"outlast the watch": {marshal.OrderByPartition, 10, 100, 12 * time.Second, 60},
		"large batches":     {marshal.OrderByPartition, 10, 5000, time.Second, 4600},
	}, "quick calls", "outlast the watch") {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				s.bo = &marshal.BatchOptions{Size: c.size}
				s.ro = marshal.RunOptions{Order: c.order, MaxCrashes: 3, DeadLetterTopic: "dlq"}
				s.put(0, c.size, func(i int) string { return distinctKey(i % c.keys) })
				crashedAt := s.crashUntilDeadLetter(c.poison, c.call)
				assert.Len(t, crashedAt, 5, "the committed offset at each crash")
				assert.EqualValues(t, 1, s.deadLetters())
			})
		})
	}
}

// Each owner calls the handler again for the messages that stay unfinished. That takes longer than an
// owner normally watches a partition after a crash (see package isolate).
func TestMaxCrashesFindsTheBadMessageBehindUnfinishedOnes(t *testing.T) {
	postponed, refused := marshal.Postpone(time.Hour), marshal.RetryAfter(errShardDown, time.Hour)
	for name, c := range rounds.Cases(t, map[string]struct {
		ahead  int64
		result error
		call   time.Duration
		ro     marshal.RunOptions
		bo     *marshal.BatchOptions
	}{
		"postponed under a rate limit": {300, postponed, 0, marshal.RunOptions{RateLimit: 20}, nil},
		"a very low rate limit":        {5, postponed, 0, marshal.RunOptions{RateLimit: 0.05}, nil},
		"postponed by slow calls":      {100, postponed, time.Second, marshal.RunOptions{Concurrency: 4}, nil},
		"postponed in batches":         {300, postponed, 0, marshal.RunOptions{RateLimit: 10}, &marshal.BatchOptions{Size: 1}},
		"refused under a rate limit":   {300, refused, 0, marshal.RunOptions{RateLimit: 20}, nil},
	}, "postponed by slow calls", "refused under a rate limit") {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, s *fixture) {
				s.ro, s.bo = c.ro, c.bo
				s.ro.MaxCrashes, s.ro.DeadLetterTopic = 3, "dlq"
				s.put(0, int(c.ahead)+1, distinctKey)
				assert.Len(t, s.crashUntilDeadLetterWith(c.ahead, func(ctx context.Context) error { return cmp.Or(sleep(ctx, c.call), c.result) }), 5)
				assert.EqualValues(t, 1, s.deadLetters())
			})
		})
	}
}
