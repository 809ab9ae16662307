package test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// batchBacklog is a backlog of rows without keys, and the options with which RunBatch reads it.
type batchBacklog struct {
	partitions    int32
	rows, rowSize int // rows counts the rows in each partition
	consumer      marshal.ConsumerOptions
	batch         marshal.BatchOptions
	run           marshal.RunOptions
}

func (s batchBacklog) newEnv(t *testing.T) *testEnv {
	b := newEnvWith(t, testutil.WithBrokers(1), testutil.WithTopic("t", s.partitions))
	for p := range s.partitions {
		_, err := b.Fill("t", p, s.rows, s.rowSize)
		require.NoError(t, err)
	}
	return b
}

// consume handles total messages, taking 200 ms for each batch. It returns the sizes of the batches,
// and the warnings about them. Messages with the key "bad" always fail.
func (s batchBacklog) consume(b *testEnv, total int) (sizes []int, warnings []string) {
	log, seen := testenv.CaptureLogs(b.t)
	m := b.marshaler("a", marshal.WithLogger(log))
	ctx, stop := context.WithTimeout(b.t.Context(), 5*time.Minute)
	defer stop()
	c := b.consumer(m, s.consumer, "t")
	// Let every partition fetch. Otherwise the first batch has only those that were quickest, and the
	// rest go on in batches of their own.
	time.Sleep(time.Second)
	var mu sync.Mutex
	require.NoError(b.t, c.RunBatch(ctx, func(_ context.Context, ms []*marshal.Message) error {
		time.Sleep(200 * time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		failed := marshal.BatchErrors{}
		for _, m := range ms {
			if string(m.Key) == "bad" {
				failed[m] = errors.New("bad row")
			}
		}
		if sizes, total = append(sizes, len(ms)), total-len(ms)+len(failed); total == 0 {
			stop()
		}
		return failed.Err()
	}, s.batch, s.run))
	require.Zero(b.t, total)
	m.Terminate() // This writes the queued log lines.
	return sizes, slices.DeleteFunc(seen.Lines(), func(line string) bool { return !strings.Contains(line, "BatchOptions.Size") })
}

func TestRunBatchWarnsOnceWhenALimitKeepsBatchesSmall(t *testing.T) {
	large := marshal.BatchOptions{Size: 1000, Wait: 5 * time.Second}
	for _, c := range []struct {
		name, advice string
		batchBacklog
	}{
		{"MaxInFlight", "about 600 messages although BatchOptions.Size is 1000 and more are waiting, because their partitions reach MaxInFlight (100)",
			batchBacklog{partitions: 6, rows: 1500, rowSize: 20, batch: large, consumer: marshal.ConsumerOptions{MaxInFlight: 100}}},
		{"MaxInFlight after Wait has ended", "raise ConsumerOptions.MaxInFlight",
			batchBacklog{partitions: 6, rows: 1500, rowSize: 20, batch: marshal.BatchOptions{Wait: time.Millisecond}, consumer: marshal.ConsumerOptions{MaxInFlight: 100}}},
		{"MaxInFlight by partition", "raise ConsumerOptions.MaxInFlight",
			batchBacklog{partitions: 2, rows: 1500, rowSize: 20, batch: marshal.BatchOptions{ByPartition: true}, consumer: marshal.ConsumerOptions{MaxInFlight: 100}}},
		{"MaxBufferedBytes", "raise ConsumerOptions.MaxBufferedBytes",
			batchBacklog{partitions: 6, rows: 1500, rowSize: 200, batch: large, consumer: marshal.ConsumerOptions{MaxBufferedBytes: 640 << 10}}},
	} {
		simulateSubtest(t, c.name, func(t *testing.T) {
			sizes, warnings := c.consume(c.newEnv(t), int(c.partitions)*c.rows)
			assert.Greater(t, len(sizes), 10, "there must be enough batches to trigger a second warning")
			require.Len(t, warnings, 1, "batches of %v", sizes)
			assert.Contains(t, warnings[0], c.advice)
			assert.True(t, strings.HasPrefix(warnings[0], "warning: "), warnings[0])
		})
	}
}

// These cases take seconds, so they run only with LONG_TESTS=1. Each lifts the other limits. Under the
// defaults, these rows reach MaxInFlight and MaxBufferedBytes almost together, and the warning may name either.
func TestRunBatchWarnsWhenALimitShrinksVeryLargeBatches(t *testing.T) {
	rows := marshal.BatchOptions{Size: 100_000, Wait: 5 * time.Second}
	for advice, s := range rounds.Cases(t, map[string]batchBacklog{
		"raise ConsumerOptions.MaxInFlight":      {partitions: 6, rows: 70_000, rowSize: 200, batch: rows, consumer: marshal.ConsumerOptions{MaxBufferedBytes: 1 << 30}},
		"raise ConsumerOptions.MaxBufferedBytes": {partitions: 6, rows: 70_000, rowSize: 200, batch: rows, consumer: marshal.ConsumerOptions{MaxInFlight: 200_000}},
		"use more partitions or OrderByPartition": {
			partitions: 1, rows: 1_100_000, batch: marshal.BatchOptions{Size: 300_000, Wait: 5 * time.Second},
			consumer: marshal.ConsumerOptions{MaxInFlight: 1_000_000, MaxBufferedBytes: 1 << 30},
		},
	}) {
		simulateSubtest(t, advice, func(t *testing.T) {
			sizes, warnings := s.consume(s.newEnv(t), int(s.partitions)*s.rows)
			require.Len(t, warnings, 1, "batches of %v", sizes)
			assert.Contains(t, warnings[0], advice)
		})
	}
}

func TestRunBatchDoesNotWarnOfHarmlessSmallBatches(t *testing.T) {
	for name, s := range map[string]batchBacklog{
		"full batches":         {partitions: 2, rows: 2000, batch: marshal.BatchOptions{Size: 100}, consumer: marshal.ConsumerOptions{MaxInFlight: 200}},
		"occasionally limited": {partitions: 1, rows: 5000, batch: marshal.BatchOptions{Size: 100}, consumer: marshal.ConsumerOptions{MaxInFlight: 350}},
		"Bytes":                {partitions: 2, rows: 1000, rowSize: 100, batch: marshal.BatchOptions{Bytes: 10_000}},
		"RateLimit":            {partitions: 2, rows: 1000, run: marshal.RunOptions{RateLimit: 500}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			sizes, warnings := s.consume(s.newEnv(t), int(s.partitions)*s.rows)
			assert.Greater(t, len(sizes), 10)
			assert.Empty(t, warnings, "batches of %v", sizes)
		})
	}
	// Each burst is one batch. The larger ones reach MaxInFlight, but nothing more is waiting.
	for _, burst := range []int{10, 100} {
		simulateSubtest(t, fmt.Sprint("bursts of ", burst), func(t *testing.T) {
			s := batchBacklog{partitions: 1, consumer: marshal.ConsumerOptions{MaxInFlight: 100}}
			b := s.newEnv(t)
			var producer sync.WaitGroup
			defer producer.Wait()
			producer.Go(func() {
				for range 12 {
					time.Sleep(time.Second)
					b.ProduceNumbered("t", 1, 0, burst)
				}
			})
			sizes, warnings := s.consume(b, 12*burst)
			assert.Len(t, sizes, 12)
			assert.Empty(t, warnings)
		})
	}
	simulateSubtest(t, "a blocked key fills the partition", func(t *testing.T) {
		s := batchBacklog{partitions: 1, batch: marshal.BatchOptions{Size: 100}, consumer: marshal.ConsumerOptions{MaxInFlight: 300}}
		b := s.newEnv(t)
		_, err := b.Produce("t", 0, slices.Repeat([]testutil.Message{{Key: []byte("bad")}}, 290)...)
		require.NoError(t, err)
		b.ProduceNumbered("t", 1, 0, 200)
		sizes, warnings := s.consume(b, 200)
		assert.Greater(t, len(sizes), 10)
		assert.Empty(t, warnings, "batches of %v", sizes)
	})
}
