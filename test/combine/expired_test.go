package combine

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// The worker is told to stop during a call. That call either ends at once, or ignores its context for most of the drain.
func TestExpiredMessagesAreKeptIfAWorkerStopsDuringACall(t *testing.T) {
	for name, lasts := range map[string]time.Duration{"short": 0, "long": 3 * time.Second} {
		for _, batch := range []*marshal.BatchOptions{nil, {Size: 10, Wait: ms}} {
			t.Run(name, func(t *testing.T) {
				withFixture(t, 1, func(t *testing.T, s *fixture) {
					message := testutil.Message{Key: []byte("k")}
					_, err := s.k.Produce("t", 0, message, message)
					must(t, err)
					m, err := joinGroup(&link{k: s.k}, "w", "w", s)
					must(t, err)
					defer m.Terminate()
					c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
					must(t, err)
					var expired atomic.Bool
					time.AfterFunc(10*time.Second, func() { expired.Store(assert.NoError(t, s.k.DeleteRecords("t", 0, 2))) })
					ctx, stop := context.WithCancel(bg)
					defer stop()
					runOrRunBatch(ctx, c, func(context.Context, []*marshal.Message) error {
						if expired.Load() {
							stop()
							time.Sleep(lasts)
						}
						return errors.New("unknown")
					}, batch, marshal.RunOptions{DeadLetterTopic: "dlq", KeepPartitions: true})
					letters, err := readCommitted(s.k, "dlq", 1)
					must(t, err)
					assert.Len(t, letters, 2)
				})
			})
		}
	}
}

func TestCallOfAnExpiredMessageMayUseMostOfALongDrain(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.co.DrainTimeout, s.ro.DeadLetterTopic = 35*time.Second, "dlq"
		s.put(0, 1, distinctKey)
		p := s.start("a", func(ctx context.Context, _ *process, _ []*marshal.Message) error { return sleep(ctx, 50*time.Second) })
		time.Sleep(time.Second)
		must(t, s.k.DeleteRecords("t", 0, 1))
		time.Sleep(30 * time.Second)
		p.stop()
		assert.EqualValues(t, 1, p.c.Stats().Handled)
	})
}
