package test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// A log that an election cut while nobody read it (KIP-320). Kafka keeps with a group's offset the leader epoch in which the log
// reached it; kfake does not compare it when it is asked for, as real brokers do: that part is played here, and real in integration.

// earlierMember has the options of a consumer that stops before lostFrom. Its MaxWait is below any that the library chooses.
var earlierMember = marshal.ConsumerOptions{MaxWait: 3 * time.Millisecond}

// lostFrom has the broker say that an epoch of t/0 ended at an offset, if the next fetch goes beyond it and names one. It gives the
// epoch which that fetch names. The broker keeps saying so until a fetch goes back.
//
// kfake shows a long poll to its controls again when it ends, even if its member has stopped. So fetches that wait as long as
// those of earlierMember are ignored.
func (b *testEnv) lostFrom(end int64) (named <-chan int32) {
	id := b.Kfake().TopicInfo("t").TopicID
	var diverges atomic.Bool
	asked := false
	first := make(chan int32, 1)
	b.Kfake().ControlKey(int16(kmsg.Fetch), func(kr kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		req := kr.(*kmsg.FetchRequest)
		for _, topic := range req.Topics {
			for _, p := range topic.Partitions {
				switch {
				case topic.TopicID != id || p.Partition != 0 || int64(req.MaxWaitMillis) == earlierMember.MaxWait.Milliseconds():
				case !asked:
					asked = true
					diverges.Store(p.LastFetchedEpoch >= 0 && p.FetchOffset > end)
					first <- p.LastFetchedEpoch
				case p.FetchOffset <= end:
					diverges.Store(false)
				}
			}
		}
		return nil, nil, false
	})
	b.OnFetch("t", 0, func(f *kmsg.FetchResponseTopicPartition) {
		if diverges.Load() {
			f.DivergingEpoch.Epoch, f.DivergingEpoch.EndOffset, f.RecordBatches = 0, end, nil
		}
	})
	return first
}

func TestALogThatWasCutWhileNobodyReadItIsReadFromThere(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		o := earlierMember
		o.ClaimEntireTopic = whole
		b.readTo(10, o)

		m := b.marshaler("idle") // who reads nothing keeps what is known
		c := b.consumer(m, o, "t")
		lag, err := c.ReadLag(within(t, patience)) // unlike Lag, it waits for the partitions to start
		require.NoError(t, err)
		require.Zero(t, lag)
		m.Terminate()

		b.lostFrom(7) // 7, 8 and 9 are others now
		m, o.MaxWait = b.marshaler("b"), 20*time.Millisecond
		k := collect(t, b.consumer(m, o, "t"))
		eventually(t, "those that came in their place", func() bool { return k.count() == 3 })
		assert.Equal(t, upTo(10)[7:], k.offsets("t", 0))
		b.ProduceNumbered("t", 1, 10, 5)
		eventually(t, "what is new", func() bool { return k.count() == 8 })
	})
}

// An epoch speaks for one offset: another one may have been read in a later epoch, and would look cut.
func TestNoEpochIsNamedForAnOffsetThatItWasNotCommittedWith(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.readTo(10, earlierMember)
		ctx := within(t, patience)
		m := b.marshaler("b")
		own := []kafka.Committed{{Topic: "t"}}
		require.NoError(t, b.Client().FetchOffsets(ctx, testGroup, own))
		assert.EqualValues(t, 1, own[0].Reached, "leader epoch 0")
		own[0].Offset = 8 // as after a crash, where the coordination topic is ahead of Kafka
		require.NoError(t, b.Client().CommitOffsets(ctx, testGroup, own))
		require.NoError(t, own[0].Err)
		named := b.lostFrom(7)
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{MaxWait: 20 * time.Millisecond}, "t"))
		assert.EqualValues(t, -1, <-named)
		b.ProduceNumbered("t", 1, 10, 1)
		eventually(t, "what is new", func() bool { return k.count() == 1 })
		assert.Equal(t, []int64{10}, k.offsets("t", 0))
	})
}
