package snippets

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// memoryStore is a bookmarkStore for one partition and one worker at a time.
type memoryStore struct {
	mu       sync.Mutex
	bookmark *bookmark
	saved    []string
	refused  string // a value that Save fails for
	refusals int
}

func (s *memoryStore) Load(context.Context, *marshal.Claim) (*bookmark, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bookmark, nil
}

func (s *memoryStore) Save(_ context.Context, msg *marshal.Message, b *bookmark) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if string(msg.Value) == s.refused {
		s.refusals++
		return errors.New("the row is locked")
	}
	s.saved = append(s.saved, string(msg.Value))
	if b != nil {
		s.bookmark = b
	}
	return nil
}

func joinAs(t *testing.T, broker *testutil.Cluster, client string) *marshal.Marshaler {
	m, err := marshal.NewMarshaler(client, "billing", broker.Addrs(), marshal.WithSaramaConfig(broker.Config(client)), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	return m
}

// inBackground runs a worker until the test calls stop, which returns the worker's error.
func inBackground(t *testing.T, run func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- run(ctx) }()
	return func() error {
		cancel()
		return <-result
	}
}

// produceAt writes orders that have one timestamp, and each a key of its own.
func produceAt(t *testing.T, broker *testutil.Cluster, at time.Time, values ...string) {
	for _, value := range values {
		_, err := broker.Produce("orders", 0, testutil.Message{Key: []byte(value), Value: []byte(value), Time: at})
		require.NoError(t, err)
	}
}

func finishFromBookmarks(t *testing.T, broker *testutil.Cluster, store *memoryStore) {
	m := joinAs(t, broker, "successor")
	testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
		return consumeFromBookmarks(ctx, m, store)
	})
}

func TestABookmarkDoesNotPassAFailedMessage(t *testing.T) {
	for _, end := range []string{"handover", "crash"} {
		memnet.SimulateSubtest(t, end, func(t *testing.T) {
			broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
			produceAt(t, broker, time.Now(), "tea", "milk")
			store, m := &memoryStore{refused: "tea"}, joinAs(t, broker, "first")
			stop := inBackground(t, func(ctx context.Context) error { return consumeFromBookmarks(ctx, m, store) })
			testenv.Eventually(t, "offset 0 is retried, so offset 1 has had time to finish", func() bool {
				store.mu.Lock()
				defer store.mu.Unlock()
				return store.refusals > 1
			})
			if end == "crash" {
				broker.Faults().Add(testutil.Fault{Client: "first*", Do: testutil.Cut})
			}
			require.NoError(t, stop())
			require.Equal(t, end == "crash", m.State().Keys[0].Instance != "", "only a crash leaves the partition claimed")

			store.refused = ""
			finishFromBookmarks(t, broker, store)
			assert.ElementsMatch(t, []string{"tea", "milk"}, store.saved)
		})
	}
}

func TestABookmarkSkipsOnlyTheMessagesThatItWasSavedFor(t *testing.T) {
	for name, c := range map[string]struct {
		offset int64
		age    time.Duration // of the bookmark's message, compared with the topic's
		want   []string
	}{
		"saved but not committed":     {1, 0, []string{"sugar"}},
		"the offset is reused":        {1, time.Millisecond, []string{"tea", "milk", "sugar"}},
		"the offset is not there yet": {7, time.Millisecond, []string{"tea", "milk", "sugar"}},
	} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
			written := time.Now()
			produceAt(t, broker, written, "tea", "milk", "sugar")
			store := &memoryStore{bookmark: &bookmark{c.offset, written.Add(-c.age).UnixMilli()}}
			finishFromBookmarks(t, broker, store)
			assert.Equal(t, c.want, store.saved)
			assert.Equal(t, &bookmark{2, written.UnixMilli()}, store.bookmark)
		})
	}
}

func TestAReplayDoesNotMoveTheBookmark(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
		produceAt(t, broker, time.Now(), "tea", "milk")
		store, m := &memoryStore{}, joinAs(t, broker, "first")
		stop := inBackground(t, func(ctx context.Context) error { return consumeFromBookmarks(ctx, m, store) })
		testenv.Eventually(t, "both orders are committed", func() bool {
			keys := m.State().Keys
			return len(keys) == 1 && keys[0].Next == 2
		})
		_, err := m.Admin().ReplayMessage(t.Context(), "billing", "orders", 0, 0, marshal.ReplayOptions{})
		require.NoError(t, err)
		require.NoError(t, stop())
		assert.Equal(t, []string{"tea", "milk", "tea"}, store.saved)
		assert.EqualValues(t, 1, store.bookmark.offset)
	})
}
