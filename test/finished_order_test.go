package test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunKeepsKeyOrderWithFinishedRangesAfterLeaderChange(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const failing = 300
		b := runEnv(t, cycleKeys(failing, failing)...)
		b.produceKeys(0, strconv.Itoa(failing), "K")
		b.produceKeys(0, "K")
		var mu sync.Mutex
		var handled []int64 // the offsets with key K
		handle := func(others func() error) marshal.Handler {
			return func(_ context.Context, m *marshal.Message) error {
				if string(m.Key) != "K" {
					return others()
				}
				mu.Lock()
				defer mu.Unlock()
				handled = append(handled, m.Offset)
				return nil
			}
		}
		a := b.runWorker("a", withRanges(false), marshal.RunOptions{}, handle(func() error { return marshal.Permanent(errDeclined) }))
		a.awaitHandled(2)
		a.stop()

		b.produceKeys(0, "before the election") // The next owner fetches this message only after it has applied the finished ranges.
		var fetchedTo atomic.Int64
		b.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) { fetchedTo.Store(p.HighWatermark) })
		busy := make(chan struct{})
		next := b.runWorker("b", withRanges(false), marshal.RunOptions{Concurrency: 1}, handle(func() error {
			select {
			case <-busy:
			case <-t.Context().Done():
			}
			return nil
		}))
		buffered := func() (bytes int) {
			if parts := next.Stats().Partitions; len(parts) > 0 && parts[0].InFlight > 0 && parts[0].End == fetchedTo.Load() {
				return parts[0].BufferedBytes
			}
			return 0
		}
		eventually(t, "the next owner to fetch everything", func() bool { return buffered() > 0 })
		require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, 0))
		b.produceKeys(0, "after the election")
		eventually(t, "a response from the new leader", func() bool { return fetchedTo.Load() == failing+5 && buffered() > 0 })
		close(busy)
		next.awaitPosition(failing + 5)
		mu.Lock()
		defer mu.Unlock()
		assert.Equal(t, []int64{failing + 1, failing + 2}, handled)
	})
}

// An owner that cannot use the recorded finished ranges redelivers offset 3 and crashes. If the next
// owner could still use the ranges, a key with messages at offsets 3 and 4 would have 3 handled last.
func TestDroppedFinishedRangesDoNotReturnAfterACrash(t *testing.T) {
	for name, doubt := range map[string]func(b *testEnv) (heal func()){
		"the leader names another epoch": func(b *testEnv) func() {
			var healed atomic.Bool
			require.NoError(b.t, b.Kfake().MoveTopicPartition("t", 0, 0))
			b.OnResponse(func(r kmsg.Response) {
				if r, ok := r.(*kmsg.OffsetForLeaderEpochResponse); ok {
					p := &r.Topics[0].Partitions[0]
					if p.LeaderEpoch, p.EndOffset = 0, 10; !healed.Load() {
						p.LeaderEpoch = -1
					}
				}
			})
			return func() { healed.Store(true) }
		},
		"the high watermark lags": func(b *testEnv) func() {
			return b.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) { p.HighWatermark, p.LastStableOffset = 9, 9 })
		},
		"the metadata has no topic ID": func(b *testEnv) func() {
			return b.OnResponse(func(r kmsg.Response) {
				if r, ok := r.(*kmsg.MetadataResponse); ok {
					for i := range r.Topics {
						if name := r.Topics[i].Topic; name != nil && *name == "t" {
							r.Topics[i].TopicID = [16]byte{}
						}
					}
				}
			})
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			a := newRangesOwner(t, withRanges(false))
			a.m.Terminate()
			heal := doubt(a.testEnv)
			m, options := a.marshaler("b"), withRanges(false)
			options.CommitInterval = time.Minute
			repeated := testenv.FetchUncommitted(t, a.consumer(m, options, "t"), 2)
			require.EqualValues(t, 3, repeated[1].Offset)
			a.Crash(m)
			heal()
			assert.Equal(t, upTo(10)[2:], a.remaining(a.nextOwner("c", false)))
			a.Faults().Clear() // lets member b terminate
		})
	}
}

func TestRedeliveryWaitsUntilDiscardingFinishedRangesIsDurable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := newRangesOwner(t, withRanges(false))
		a.m.Terminate()
		var frozen atomic.Bool
		a.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) {
			if p.HighWatermark, p.LastStableOffset = 9, 9; !frozen.Load() {
				p.ErrorCode, p.RecordBatches = kerr.NotLeaderForPartition.Code, nil
			}
		})
		c := a.consumer(a.marshaler("b", marshal.WithLease(30*time.Second, 0)), withRanges(false), "t")
		read := collect(t, c)
		eventually(t, "the partition to start", func() bool { _, ok := c.Position("t", 0); return ok })
		fault := a.Faults().Add(testutil.Fault{Client: "b", Keys: testutil.Writes, Do: testutil.Freeze})
		frozen.Store(true)
		require.NoError(t, fault.Wait(within(t, patience), 1))
		assert.Zero(t, read.Count())
		fault.Remove()
		eventually(t, "the redelivery", func() bool { return slices.Equal(read.Offsets("t", 0), upTo(10)[2:]) })
	})
}

func TestFinishedRangesAreDroppedByAManualReleaseWithOffset(t *testing.T) {
	simulate(t, func(t *testing.T) {
		a := newRangesOwner(t, withRanges(false))
		a.m.Terminate()
		claim, err := a.marshaler("b").Claim(within(t, patience), "t", 0)
		require.NoError(t, err)
		require.NoError(t, claim.Release(within(t, patience), 4))
		assert.Equal(t, upTo(10)[4:], a.remaining(a.nextOwner("c", false)))
	})
}
