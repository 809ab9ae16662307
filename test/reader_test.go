package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// reader returns a Reader of t/0.
func (b *testEnv) reader(config marshal.ReaderConfig, options ...marshal.Option) *marshal.Reader {
	b.t.Helper()
	config.Brokers, config.Topic = b.Addrs(), "t"
	config.MaxWait, config.RetryBackoffMax = 50*time.Millisecond, 200*time.Millisecond
	r, err := marshal.NewReader(config, append([]marshal.Option{b.network(), marshal.WithLogger(testutil.Logger(b.t))}, options...)...)
	require.NoError(b.t, err)
	b.t.Cleanup(func() { assert.NoError(b.t, r.Close()) })
	return r
}

// newReaderEnv starts a broker whose topic t has one partition with n messages.
func newReaderEnv(t *testing.T, n int, options ...testutil.Option) *testEnv {
	b := newEnvWith(t, options...)
	b.CreateFilled("t", n)
	return b
}

// expectOffsets reads from r and checks that it returns the offsets in the range [from, to).
func expectOffsets(t *testing.T, r *marshal.Reader, from, to int64) {
	t.Helper()
	ctx := within(t, patience)
	for want := from; want < to; want++ {
		m, err := r.ReadMessage(ctx)
		require.NoError(t, err)
		require.Equal(t, want, m.Offset)
	}
	require.Equal(t, to, r.Offset())
}

func expectReadError(t *testing.T, r *marshal.Reader, want error) {
	t.Helper()
	_, err := r.ReadMessage(within(t, patience))
	require.ErrorIs(t, err, want)
}

func expectReadLag(t *testing.T, r *marshal.Reader, want int64) {
	t.Helper()
	lag, err := r.ReadLag(within(t, patience))
	require.NoError(t, err)
	assert.Equal(t, want, lag)
}

func TestReaderReadsAndSeeks(t *testing.T) {
	for name, options := range map[string][]testutil.Option{"current": nil, "2.4": {testutil.WithKafkaVersion("2.4")}} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newReaderEnv(t, 3000, options...)
			require.NoError(t, b.DeleteRecords("t", 0, 100))
			r := b.reader(marshal.ReaderConfig{})
			assert.Equal(t, 8<<20, r.Config().MaxBytes)
			assert.Equal(t, marshal.FirstOffset, r.Offset())
			assert.Zero(t, r.Lag())
			expectReadLag(t, r, 2900)
			expectOffsets(t, r, 100, 110)
			assert.EqualValues(t, 2890, r.Lag())

			next := r.Offset()
			for batch, err := range r.Batches(within(t, patience)) {
				require.NoError(t, err)
				require.Equal(t, next, batch.Messages[0].Offset)
				assert.ErrorIs(t, batch.Commit(), marshal.ErrNotHandedOut)
				assert.ErrorIs(t, batch.Messages[0].Commit(), marshal.ErrNotHandedOut)
				if next += int64(len(batch.Messages)); next == 3000 {
					break
				}
			}
			assert.EqualValues(t, 3000, r.Offset())
			assert.Zero(t, r.Lag())
			var counted int64
			eventually(t, "all messages counted", func() bool { counted += r.Stats().Messages; return counted == 2900 })
			assert.Zero(t, r.Stats().Messages)

			for _, offset := range []int64{2000, 2003, 150, 2990, 151} {
				require.NoError(t, r.SetOffset(offset))
				expectReadLag(t, r, 3000-offset)
				expectOffsets(t, r, offset, offset+3)
			}
			require.NoError(t, r.SetOffset(marshal.LastOffset))
			assert.Equal(t, marshal.LastOffset, r.Offset())
			later := time.Now().Add(time.Minute)
			_, err := b.Produce("t", 0, testutil.Message{Time: later})
			require.NoError(t, err)
			expectOffsets(t, r, 3000, 3001)
			require.NoError(t, r.SetOffset(marshal.FirstOffset))
			expectOffsets(t, r, 100, 101)
			for at, want := range map[time.Time]int64{{}: 100, later: 3000, later.Add(time.Second): 3001} {
				require.NoError(t, r.SetOffsetAt(within(t, patience), at))
				assert.Equal(t, want, r.Offset())
			}
		})
	}
}

func TestReaderRejectsBadConfiguration(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, err := marshal.NewReader(marshal.ReaderConfig{Partition: -1, MaxBytes: -1})
		for _, field := range []string{"Brokers", "Topic", "Partition", "MaxBytes"} {
			assert.ErrorContains(t, err, field)
		}
		b := newReaderEnv(t, 1)
		for topic, partition := range map[string]int{"t": 1, "absent": 0} {
			_, err := marshal.NewReader(marshal.ReaderConfig{Brokers: b.Addrs(), Topic: topic, Partition: partition}, b.network())
			assert.ErrorIs(t, err, marshal.ErrUnknownTopicOrPartition)
			assert.ErrorContains(t, err, fmt.Sprintf("%s/%d", topic, partition))
		}
	})
}

func TestReaderSharedByGoroutinesLosesNothingToTimeouts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 500)
		b.Faults().Add(testutil.Fault{Client: "marshal-reader", Do: testutil.DelayAnswers, Delay: 20 * time.Millisecond})
		r := b.reader(marshal.ReaderConfig{})
		offsets := make(chan int64, 2000)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for i := 0; ; i++ {
					m, err := r.FetchMessage(within(t, time.Duration(i%3)*time.Millisecond))
					if err == nil {
						offsets <- m.Offset
					} else if !errors.Is(err, context.DeadlineExceeded) {
						assert.Equal(t, io.EOF, err)
						return
					}
				}
			})
		}
		b.ProduceNumbered("t", 1, 500, 500)
		eventually(t, "all messages", func() bool { return r.Offset() == 1000 })
		require.NoError(t, r.Close())
		wg.Wait()
		var got []int64
		for len(offsets) > 0 {
			got = append(got, <-offsets)
		}
		slices.Sort(got)
		assert.Equal(t, upTo(1000), got)
	})
}

func TestReaderSetOffsetAndCloseWakeBlockedReads(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 3)
		r := b.reader(marshal.ReaderConfig{})
		require.NoError(t, r.SetOffset(3))
		ctx, results := within(t, patience), make(chan error, 5)
		for range 5 {
			go func() { _, err := r.ReadMessage(ctx); results <- err }()
		}
		eventually(t, "an empty fetch", func() bool { return r.Stats().Fetches > 0 })
		require.NoError(t, r.SetOffset(0))
		require.NoError(t, errors.Join(<-results, <-results, <-results))
		require.NoError(t, r.Close())
		assert.Equal(t, []error{io.EOF, io.EOF}, []error{<-results, <-results})

		_, lagErr := r.ReadLag(ctx)
		for _, err := range []error{lagErr, r.SetOffset(0), r.SetOffset(marshal.LastOffset), r.SetOffsetAt(ctx, time.Now()), r.Healthy()} {
			assert.Equal(t, io.ErrClosedPipe, err)
		}
		for _, err := range r.Messages(ctx) {
			t.Fatalf("yielded after Close: %v", err)
		}
	})
}

func TestReaderNeverResetsAnExplicitOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 20)
		require.NoError(t, b.DeleteRecords("t", 0, 10))
		r := b.reader(marshal.ReaderConfig{})
		assert.ErrorIs(t, r.SetOffset(-3), marshal.ErrOffsetOutOfRange)
		for _, offset := range []int64{9, 21} {
			require.NoError(t, r.SetOffset(offset))
			expectReadError(t, r, marshal.ErrOffsetOutOfRange)
			assert.Equal(t, offset, r.Offset())
		}
		require.NoError(t, r.SetOffset(10))
		expectOffsets(t, r, 10, 20)
	})
}

func TestReaderAppliesOnOutOfRangeWhenItsOffsetNoLongerExists(t *testing.T) {
	for name, tt := range map[string]struct {
		remove   func(*testEnv)
		resumeAt int64
	}{
		"retention": {func(b *testEnv) {
			b.OnFetch("t", 0, func(f *kmsg.FetchResponseTopicPartition) {
				if f.LogStartOffset < 15 {
					f.RecordBatches = nil
				}
			})
			b.ProduceNumbered("t", 1, 10, 10)
			require.NoError(b.t, b.DeleteRecords("t", 0, 15))
		}, 15},
		"truncation": {func(b *testEnv) { b.lostFrom(8) }, 8},
		"re-creation": {func(b *testEnv) {
			require.NoError(b.t, b.RecreateTopic("t", 1, nil))
			b.ProduceNumbered("t", 1, 0, 20)
		}, 0},
	} {
		for _, policy := range []marshal.OutOfRange{marshal.ResetToEarliest, marshal.FailOutOfRange} {
			simulateSubtest(t, fmt.Sprint(name, "/", policy), func(t *testing.T) {
				b := newReaderEnv(t, 10)
				r := b.reader(marshal.ReaderConfig{OnOutOfRange: policy})
				require.NoError(t, r.SetOffset(5))
				expectOffsets(t, r, 5, 10)
				tt.remove(b)
				if policy == marshal.FailOutOfRange {
					expectReadError(t, r, marshal.ErrOffsetOutOfRange)
					require.NoError(t, r.SetOffset(tt.resumeAt))
				}
				expectOffsets(t, r, tt.resumeAt, tt.resumeAt+2)
			})
		}
	}
}

func TestReaderRestartsOnARecreatedTopicEvenWithoutTopicIDs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 10, testutil.WithKafkaVersion("2.4"))
		r := b.reader(marshal.ReaderConfig{})
		expectOffsets(t, r, 0, 10)
		require.NoError(t, b.DeleteTopic("t"))
		expectReadError(t, r, marshal.ErrUnknownTopicOrPartition)
		b.CreateFilled("t", 20)
		eventually(t, "a restart", func() bool { return r.Offset() == marshal.FirstOffset })
		expectOffsets(t, r, 0, 20)
	})
}

func TestReaderSurvivesOutagesAndLeaderMoves(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newReaderEnv(t, 10, testutil.WithBrokers(2))
		r := b.reader(marshal.ReaderConfig{})
		for offset := int64(0); offset < 20; offset += 10 { // before the first read, and after it
			cut := b.Faults().Add(testutil.Fault{Client: "marshal-reader", Do: testutil.Cut})
			_, err := r.ReadMessage(within(t, time.Second))
			require.Equal(t, context.DeadlineExceeded, err)
			eventually(t, "a report of the outage", func() bool { return r.Healthy() != nil })
			cut.Remove()
			if offset > 0 {
				require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 1-b.Kfake().LeaderFor("t", 0)))
				b.ProduceNumbered("t", 1, 10, 10)
			}
			expectOffsets(t, r, offset, offset+10)
			healthy(t, r)
		}
	})
}

func TestReaderSkipsAbortedTransactions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.transact("t", 0, false, "aborted")
		b.transact("t", 0, true, "committed")
		r := b.reader(marshal.ReaderConfig{IsolationLevel: sarama.ReadCommitted})
		expectOffsets(t, r, 2, 3)
		eventually(t, "no lag for the marker", func() bool { return r.Lag() == 0 })
		expectReadLag(t, r, 0)
	})
}

func TestReaderNeedsOnlyReadPermissionOnItsTopic(t *testing.T) {
	t.Parallel()
	read := kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: "t", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationRead, Allow: true}
	b := newReaderEnv(t, 10, testutil.WithTLS(), testutil.WithUser("PLAIN", "admin", "secret"),
		testutil.WithKfake(kfake.EnableACLs(), kfake.User("PLAIN", "limited", "secret", read)))
	forbidden := b.Faults().Add(testutil.Fault{
		Client: "limited", Keys: append([]kmsg.Key{kmsg.FindCoordinator, kmsg.OffsetFetch}, testutil.Writes...), Do: testutil.Cut,
	})
	config := b.Config("limited")
	config.Net.SASL.User = "limited"
	r := b.reader(marshal.ReaderConfig{}, marshal.WithSaramaConfig(config))
	expectReadLag(t, r, 10)
	expectOffsets(t, r, 0, 10)
	assert.Zero(t, forbidden.Hits())
	assert.Nil(t, b.Kfake().TopicInfo(marshal.MarshalTopic))

	require.NoError(t, b.CreateTopic("other", 1, nil))
	_, err := marshal.NewReader(marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "other"}, marshal.WithSaramaConfig(config))
	assert.ErrorIs(t, err, marshal.ErrAuthorization)
}
