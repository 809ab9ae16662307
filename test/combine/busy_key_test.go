package combine

import (
	"context"
	"fmt"
	"hash/crc32"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// busyWhen returns a key function. Messages for which busy returns true get the key k0, and every other
// message gets its own key.
func busyWhen(busy func(i int) bool) func(int) string {
	return func(i int) string {
		if busy(i) {
			return distinctKey(0)
		}
		return distinctKey(i)
	}
}

func everyNth(n int) func(int) string { return busyWhen(func(i int) bool { return i%n == 0 }) }

// counter is state that hooks pass from owner to owner: the number of handled messages of each partition.
type counter struct{ count, saved [2]atomic.Int64 }

func (c *counter) hooks() *marshal.ClaimHooks {
	return &marshal.ClaimHooks{
		OnAssigned: func(_ context.Context, claim *marshal.Claim) error {
			c.count[claim.Partition].Store(c.saved[claim.Partition].Load())
			return nil
		},
		OnRevoked: func(_ context.Context, claim *marshal.Claim) error {
			c.saved[claim.Partition].Store(c.count[claim.Partition].Load())
			return nil
		},
	}
}

// One key lags behind the others, so its messages leave gaps between the finished ranges. No call
// fails. Worker a hands over to b, which inherits those gaps. Worker b hands over to c, whose handler
// has no delay.
func TestHandoverWithABusyKeyIsQuickAndKeepsStateExact(t *testing.T) {
	scattered := busyWhen(func(i int) bool { return crc32.ChecksumIEEE(fmt.Append(nil, i))%4 == 0 })
	for name, test := range rounds.Cases(t, map[string]struct {
		key                  func(int) string
		messages, partitions int
		set                  func(*fixture)
	}{
		"every tenth":     {everyNth(10), 45_000, 1, func(*fixture) {}},
		"scattered":       {scattered, 36_000, 1, func(s *fixture) { s.ro.Concurrency = 1000 }},
		"two partitions":  {everyNth(5), 25_000, 2, func(s *fixture) { s.co.MaxInFlight = 50_000 }},
		"RunBatch":        {everyNth(5), 45_000, 1, func(s *fixture) { s.bo = &marshal.BatchOptions{Size: 5} }},
		"without outputs": {everyNth(3), 230_000, 1, func(s *fixture) { s.co = withoutTransactions(s.co); s.ro.Concurrency = 2000 }},
	}, "scattered") {
		t.Run(name, func(t *testing.T) {
			withFixture(t, int32(test.partitions), func(t *testing.T, s *fixture) {
				var state counter
				s.co = marshal.ConsumerOptions{ExactlyOnce: true, Hooks: state.hooks()}
				s.ro.Concurrency = 256
				test.set(s)
				for p := range int32(test.partitions) {
					for from := 0; from < test.messages; from += 1000 {
						s.put(p, 1000, func(i int) string { return test.key(from + i) })
					}
				}
				handler := func(_ context.Context, p *process, batch []*marshal.Message) error {
					if p.id != "c" {
						time.Sleep(10 * ms)
					}
					for _, m := range batch {
						state.count[m.Partition].Add(1)
						if s.co.ExactlyOnce {
							assert.NoError(t, m.Emit(marshal.Output{Topic: "out", Key: m.Key}))
						}
					}
					return nil
				}
				owner := s.start("a", handler)
				for _, id := range []string{"b", "c"} {
					time.Sleep(3 * time.Second)
					next := s.start(id, handler)
					began := time.Now()
					owner.stop()
					assert.Less(t, time.Since(began), time.Second, "the handover to %s", id)
					owner = next
				}
				for p := range int32(test.partitions) {
					require.True(t, within(time.Minute, func() bool { return s.committed(p) == int64(test.messages) }))
					assert.EqualValues(t, test.messages, state.count[p].Load(), "the state of partition %d", p)
				}
				assert.False(t, s.logged("drain timed out"))
			})
		})
	}
}

// withoutTransactions turns ExactlyOnce off and raises the limits, so that only the room for finished
// ranges in a Release record holds the worker back.
func withoutTransactions(o marshal.ConsumerOptions) marshal.ConsumerOptions {
	o.ExactlyOnce, o.MaxInFlight, o.MaxBufferedBytes = false, 1_000_000, 1<<30
	return o
}

// The checkpoint has room for 3,025 unfinished messages with nine finished messages after each.
func TestABlockedKeyStopsTheOthersOnlyWhenTheCheckpointIsFull(t *testing.T) {
	withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
		const messages = 35_000
		s.co.ExactlyOnce = true
		if s.bo != nil {
			s.bo.Wait = time.Minute // a partition that can accept no more messages does not wait
			s.bo.Size = 1000
		}
		s.put(0, messages, everyNth(10))
		var calls atomic.Int64
		var blocked atomic.Bool
		blocked.Store(true)
		handler := func(_ context.Context, _ *process, batch []*marshal.Message) error {
			failed := marshal.BatchErrors{}
			for _, m := range batch {
				if m.Offset%10 == 0 && blocked.Load() {
					failed[m] = marshal.RetryAfter(errDown, time.Second)
					continue
				}
				calls.Add(1)
				assert.NoError(t, m.Emit(marshal.Output{Topic: "out", Key: m.Key}))
			}
			if s.bo == nil {
				return failed[batch[0]]
			}
			return failed.Err()
		}
		a := s.start("a", handler)
		time.Sleep(20 * time.Second)
		assert.Greater(t, calls.Load(), int64(9*3025*98/100))
		assert.Equal(t, calls.Load(), a.c.Stats().Emitted, "the output of every call should be committed")
		assert.ErrorContains(t, a.c.Healthy(), "cannot record more finished messages")
		a.stop()

		s.start("b", handler)
		time.Sleep(5 * time.Second)
		blocked.Store(false)
		require.True(t, within(10*time.Minute, func() bool { return s.committed(0) == messages }))
		assert.EqualValues(t, messages, calls.Load())
	})
}

// The messages of one key finish in order, so many consecutive ones take little room in the ExactlyOnce checkpoint.
func TestManyConsecutiveMessagesOfABlockedKeyDoNotStopOtherKeys(t *testing.T) {
	withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
		const run, others = 40_000, 1000
		s.co = marshal.ConsumerOptions{ExactlyOnce: true, MaxInFlight: 50_000, MaxBufferedBytes: 256 << 20}
		s.put(0, run, everyNth(1))
		s.put(0, others, func(i int) string { return distinctKey(i + 1) })
		a := s.start("a", func(_ context.Context, _ *process, batch []*marshal.Message) error {
			failed := marshal.BatchErrors{}
			for _, m := range batch {
				if m.Offset < run {
					failed[m] = marshal.RetryAfter(errDown, time.Hour)
				} else {
					assert.NoError(t, m.Emit(marshal.Output{Topic: "out", Key: m.Key}))
				}
			}
			if s.bo == nil {
				return failed[batch[0]]
			}
			return failed.Err()
		})
		assert.True(t, within(5*time.Second, func() bool { return a.c.Stats().Emitted == others }))
	})
}
