package testenv

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
)

// FlakyStore simulates a dependency that fails. It refuses each ID one to three times, so at first
// every call fails, and later only some. The zero value is ready to use.
type FlakyStore struct {
	mu      sync.Mutex
	refused map[int64]int64
	saved   map[int64]bool
}

// Save stores id, or returns an error.
func (s *FlakyStore) Save(id int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.saved == nil {
		s.refused, s.saved = map[int64]int64{}, map[int64]bool{}
	}
	if s.refused[id] <= id%3 {
		s.refused[id]++
		return errors.New("the store is unavailable")
	}
	s.saved[id] = true
	return nil
}

// Saved returns the stored IDs in ascending order.
func (s *FlakyStore) Saved() []int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.saved))
}

// JSONOrders returns the orders 0 to n-1, as "marshal dev" writes them.
func JSONOrders(n int) (orders []testutil.Message) {
	for id := range n {
		orders = append(orders, testutil.Message{
			Key:   fmt.Appendf(nil, "order-%d", id),
			Value: fmt.Appendf(nil, `{"id":%d,"quantity":%d}`, id, 1+id%5),
		})
	}
	return orders
}

// EndOffset returns the offset after the last record of a topic's partition 0.
func EndOffset(t testing.TB, broker *testutil.Cluster, topic string) int64 {
	t.Helper()
	_, end, err := broker.Offsets(topic, 0)
	require.NoError(t, err)
	return end
}

// RunUntilCommitted runs work until the group has committed all of partition 0 of each topic. It then
// cancels the context of work, which must return nil.
func RunUntilCommitted(t testing.TB, broker *testutil.Cluster, group string, topics []string, work func(context.Context) error) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	var worker sync.WaitGroup
	defer worker.Wait()
	defer stop()
	worker.Go(func() { assert.NoError(t, work(ctx)) })
	for _, topic := range topics {
		end := EndOffset(t, broker, topic)
		require.Eventually(t, func() bool {
			committed, _, err := broker.Committed(group, topic, 0)
			return err == nil && committed == end
		}, time.Minute, 50*time.Millisecond, "expected group %s to commit offset %d of %s", group, end, topic)
	}
}

// CheckLoopOutlastsASeek runs a loop over a topic with one partition. While the loop works on offset 4, a seek
// to offset 2 cancels that work. The loop must call work with each message's context and offset, one at a time.
func CheckLoopOutlastsASeek(t testing.TB, broker *testutil.Cluster, group, topic string,
	seek func(ctx context.Context, topic string, partition int32, offset int64) error,
	loop func(ctx context.Context, work func(context.Context, int64) error) error,
) {
	t.Helper()
	var done []int64
	sought := false
	RunUntilCommitted(t, broker, group, []string{topic}, func(ctx context.Context) error {
		return loop(ctx, func(ctx context.Context, offset int64) error {
			if offset == 4 && !sought {
				sought = true
				assert.NoError(t, seek(t.Context(), topic, 0, 2))
			}
			if ctx.Err() == nil {
				done = append(done, offset)
			}
			return ctx.Err()
		})
	})
	assert.Equal(t, append(UpTo(4), UpTo(EndOffset(t, broker, topic))[2:]...), done)
}
