package reader

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/window"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

const takeLimit = 4

// offsetFormat delivers each message as its offset.
type offsetFormat struct{}

func (offsetFormat) Take(buffer *fetch.Partition, _ bool) (offsets []int64) {
	buffer.Take(takeLimit, 0, func(records *fetch.Batch, win *window.Window, total int) int {
		for m := new(sarama.ConsumerMessage); len(offsets) < total && records.Record(m); {
			win.Add(m.Offset)
			offsets = append(offsets, m.Offset)
		}
		return len(offsets)
	})
	return offsets
}

func (offsetFormat) Offset(m *int64) int64 { return *m }

func (offsetFormat) Failure(offset int64, err error) error {
	return fmt.Errorf("at %d: %w", offset, err)
}

type noMetrics struct{}

func (noMetrics) Dialed(time.Time, error)             {}
func (noMetrics) FetchFailed(error)                   {}
func (noMetrics) Queued(int, int)                     {}
func (noMetrics) Responded(*kafka.FetchResponse, int) {}

// open returns a Reader of a partition with ten messages. The caller closes it.
func open(t *testing.T, policy fetch.ResetPolicy) (*testenv.Broker, *Reader[int64]) {
	b := testenv.NewBroker(t)
	require.NoError(t, b.CreateTopic("t", 1, nil))
	_, err := b.Fill("t", 0, 10, 10)
	require.NoError(t, err)
	logger := problems.NewAsyncLogger(testutil.Logger(t))
	t.Cleanup(logger.Close)
	const tick = 20 * time.Millisecond
	r, err := Open(testenv.Within(t, testenv.Patience), b.Client(), logger, Config[int64]{
		Topic: "t", OnOutOfRange: policy, MaxInFlight: takeLimit, Format: offsetFormat{},
		Fetch: fetch.Config{
			Metrics: noMetrics{}, MinBytes: 1, MaxBytes: 1 << 20, MaxBatchBytes: 1 << 20, MaxBufferedBytes: 1 << 20,
			MaxWait: tick, WatchInterval: tick, LagInterval: time.Minute, RetryBackoffMin: tick, RetryBackoffMax: tick,
		},
	})
	require.NoError(t, err)
	return b, r
}

func expect(t *testing.T, r *Reader[int64], many bool, want ...int64) {
	t.Helper()
	got, err := r.Read(testenv.Within(t, testenv.Patience), many)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestASeekDiscardsDecodedMessages(t *testing.T) {
	t.Parallel()
	_, r := open(t, fetch.ResetToEarliest)
	defer r.Close()
	expect(t, r, false, 0)
	expect(t, r, true, 1, 2, 3)
	expect(t, r, false, 4)
	assert.EqualValues(t, 5, r.Offset())
	require.NoError(t, r.SetOffset(t.Context(), 8))
	expect(t, r, true, 8, 9)
}

func TestARecreatedTopicFailsReadsUntilASeek(t *testing.T) {
	t.Parallel()
	b, r := open(t, fetch.FailOutOfRange)
	defer r.Close()
	require.NoError(t, r.SetOffset(t.Context(), 9))
	expect(t, r, false, 9)
	require.NoError(t, b.RecreateTopic("t", 1, nil))
	_, err := b.Fill("t", 0, 20, 10)
	require.NoError(t, err)
	testenv.Eventually(t, "the re-creation is reported", func() bool {
		_, err := r.Read(testenv.Within(t, testenv.Patience), false)
		require.ErrorContains(t, err, "at ", "only Format builds errors")
		return errors.Is(err, kafka.ErrOutOfRange)
	})
	require.NoError(t, r.SetOffset(t.Context(), FirstOffset))
	expect(t, r, false, 0)
}

func TestCloseEndsAWaitingRead(t *testing.T) {
	t.Parallel()
	_, r := open(t, fetch.ResetToEarliest)
	require.NoError(t, r.SetOffset(t.Context(), LastOffset))
	done := make(chan error)
	go func() {
		_, err := r.Read(t.Context(), false)
		done <- err
	}()
	r.Close()
	assert.ErrorIs(t, <-done, io.EOF)
	assert.ErrorIs(t, r.SetOffset(t.Context(), 0), io.ErrClosedPipe)
}
