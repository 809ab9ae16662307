package fetch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// openOwner is an Owner that always accepts messages. Any other call panics.
type openOwner struct{ Owner }

func (openOwner) Open() bool { return true }

// newTestBroker returns an unconnected broker that leads n partitions.
func newTestBroker(n int) *broker {
	f := New(context.Background(), Config{Clock: clock.New(), MaxBytes: 8 << 20, MaxBufferedBytes: 64 << 20, MaxWait: time.Second})
	b := &broker{f: f}
	for i := range n {
		p := new(Partition)
		p.Init(f, openOwner{}, Start{Topic: "topic", Partition: int32(i), MaxInFlight: 10})
		p.route.broker = b
		b.partitions = append(b.partitions, p)
		f.enrol(p)
	}
	return b
}

// Some brokers stop listing partitions when a response is full, so only ListOffsets shows that such a
// partition is behind.
func TestPartitionMissingFromAResponseIsBehindIfItsEndOffsetIsAhead(t *testing.T) {
	b := newTestBroker(1)
	p := b.partitions[0]
	p.accepted = true
	for _, end := range []int64{0, 10} {
		r, _ := b.pick(longPoll, nil)
		r.advanced = true // the response had records for another partition
		b.handleEmpty(r, &kafka.FetchResponse{})
		b.release(longPoll, r, nil)
		p.setEnd(0, end, end)

		r, _ = b.pick(longPoll, nil)
		assert.Equal(t, end > 0, r.parts[0].reserved > 0, "the end offset is %d", end)
		b.release(longPoll, r, nil)
	}
}

// A broker returns an oversized batch only for the first partition of a request.
func TestFirstPartitionOfAFetchRequestRotates(t *testing.T) {
	b := newTestBroker(8)
	var first []int32
	for range 8 {
		r, _ := b.pick(longPoll, nil)
		require.NotNil(t, r)
		require.Len(t, r.parts, 8)
		first = append(first, r.wire[0].Partition)
		none, _ := b.pick(shortPoll, nil)
		require.Nil(t, none, "all partitions are already in a request")
		b.release(longPoll, r, nil)
	}
	assert.ElementsMatch(t, []int32{0, 1, 2, 3, 4, 5, 6, 7}, first)
}

// A partition that keeps failing would otherwise slow the others down with each retry.
func TestOnlyAFirstCheckOfAnEpochLimitsARequestToOneBatch(t *testing.T) {
	for name, c := range map[string]struct{ rack, elected, failing, limited bool }{
		"a first check": {rack: true, elected: true, limited: true},
		"a retry":       {rack: true, elected: true, failing: true},
		"no election":   {rack: true},
		"no rack":       {elected: true},
	} {
		b := newTestBroker(2)
		p := b.partitions[1]
		b.f.config.HasRack, p.reached, p.route.failing = c.rack, 1, c.failing
		if c.elected {
			p.route.epoch = 1
		}
		r, _ := b.pick(longPoll, nil)
		require.Len(t, r.parts, 2, name)
		assert.Equal(t, c.limited, r.maxBytes == 1, name)
	}
}

func TestFetchRequestGrowsForAnOversizedBatch(t *testing.T) {
	b := newTestBroker(1)
	b.partitions[0].route.account.Topic.Grew(1, 1)
	ask := func(bytes int, part kafka.FetchedPart) int32 {
		r, _ := b.pick(longPoll, nil)
		require.NotNil(t, r)
		b.deliver(&delivery{decoder: new(records.Reader), room: r.maxBytes - bytes}, &r.parts[0], &part)
		b.release(longPoll, r, nil)
		return r.wire[0].MaxBytes
	}
	waits := kafka.FetchedPart{HighWatermark: 5}
	assert.EqualValues(t, 64<<10, ask(100, kafka.FetchedPart{}))
	assert.EqualValues(t, 64<<10, ask(100, waits), "the request must not grow if the broker had no records")
	assert.InEpsilon(t, 1<<20, ask(b.f.config.MaxBytes, waits), 0.001, "each smaller step would cost a round trip")
	assert.InEpsilon(t, 1<<20, ask(100, waits), 0.001, "the request must not grow after a full response")
	for _, want := range []int{2 << 20, 4 << 20, 8 << 20, 8 << 20} {
		assert.InEpsilon(t, want, ask(100, waits), 0.001)
	}
	assert.Zero(t, b.f.usage(), "nothing stays reserved")
}

// In a fetch session, the broker omits partitions that have not changed.
func TestIncrementalResponseConfirmsTheEndOffsetsOfOmittedPartitions(t *testing.T) {
	b := newTestBroker(5)
	r, _ := b.pick(longPoll, nil)
	require.NotNil(t, r)
	for i := range 4 { // the last partition's end offset is unknown
		b.partitions[i].logEnd = 0
	}
	b.partitions[2].generation++                                                             // this partition moved while the request was in flight
	b.partitions[3].closed = context.Canceled                                                // this partition was closed while the request was in flight
	response := &kafka.FetchResponse{Incremental: true, Parts: []kafka.FetchedPart{{At: 1}}} // mentions only the second partition
	order := r.match(response)
	r.confirmOmitted(response)
	assert.Equal(t, []*requestPart{&r.parts[1]}, order)
	for i, want := range []bool{true, false, false, false, false} {
		assert.Equal(t, want, !b.partitions[i].endAt.IsZero(), i)
	}

	b = newTestBroker(1)
	r, _ = b.pick(longPoll, nil)
	b.partitions[0].logEnd = 0
	r.confirmOmitted(&kafka.FetchResponse{})
	assert.Zero(t, b.partitions[0].endAt, "only an incremental response confirms the end")
}

// The response says nothing about an offset that was set while the request was in flight.
func TestOmittedPartitionGetsItsLeaderEpochUnlessItHasMoved(t *testing.T) {
	b := newTestBroker(4)
	for i, leaderEpoch := range []int32{3, 0, 7, 5} {
		b.partitions[i].route.epoch = leaderEpoch
	}
	r, _ := b.pick(longPoll, nil)
	require.Len(t, r.parts, 4)
	b.partitions[2].generation++
	b.partitions[3].next = 50
	r.confirmOmitted(&kafka.FetchResponse{Incremental: true})
	for i, want := range []int32{1 + 3, 1 + 0, 0, 0} {
		assert.Equal(t, want, b.partitions[i].Status().Reached, "partition %d", i)
	}
}

// A fetch session omits the partitions that have not changed. If they moved to the broker's other
// connection, they would be polled without a pause.
func TestPartitionsOmittedFromAFetchResponseStayOnTheirConnection(t *testing.T) {
	for _, which := range []int{longPoll, shortPoll} {
		for name, parts := range map[string][]kafka.FetchedPart{"nothing": nil, "one": {{At: 1, HighWatermark: 7}}, "one that fails": {{At: 1, Err: kafka.ErrNotLeader}}} {
			b := newTestBroker(20)
			b.polls, b.polling = 1, true
			r, _ := b.pick(which, nil)
			require.Len(t, r.parts, 20)
			response := &kafka.FetchResponse{Incremental: true, Parts: parts}
			r.project(response, r.match(response), b.f.readableEnd)
			r.confirmOmitted(response)
			next, _ := b.pick(which, r)
			require.NotNil(t, next, name)
			want := 20
			if len(parts) > 0 && parts[0].Err != nil {
				want = 19
			}
			assert.Len(t, next.parts, want, name)
			for _, a := range next.parts {
				assert.Zero(t, a.offset)
			}
			if which == shortPoll {
				assert.Equal(t, shortWait, next.wait, name)
			}
			b.release(which, r, next)
			other := longPoll + shortPoll - which
			b.polling = true
			left, _ := b.pick(other, nil)
			if want == 20 {
				assert.Nil(t, left, name)
			} else {
				assert.Len(t, left.parts, 1, name)
			}
		}
	}
}

// The second connection stops fetching a partition whose buffer is full. Meanwhile the first connection
// waits in a long poll for another partition, which has no data. Once the buffer has room again, its
// partition is fetched at once.
func TestPartitionWhoseBufferHasRoomAgainDoesNotWaitForALongPoll(t *testing.T) {
	b := newTestBroker(2)
	idle, busy := b.partitions[0], b.partitions[1]
	busy.queued = 1 << 30
	parked, _ := b.pick(longPoll, nil)
	require.Len(t, parked.parts, 1)
	require.Same(t, idle, parked.parts[0].p)
	for range 3 {
		busy.queued = 0
		r, _ := b.pick(shortPoll, nil)
		require.NotNil(t, r)
		require.Same(t, busy, r.parts[0].p)
		r.parts[0].continues, r.parts[0].pending = true, projection{raw: 1 << 30, next: r.parts[0].offset + 1}
		next, _ := b.pick(shortPoll, r)
		require.Nil(t, next, "the pending response fills the partition's buffer")
		b.release(shortPoll, r, nil)
	}

	busy.queued = 0
	r, _ := b.pick(shortPoll, nil)
	b.release(longPoll, parked, nil)
	parked, _ = b.pick(longPoll, nil)
	require.Len(t, parked.parts, 1, "the other partition is still in a request")
	assert.LessOrEqual(t, parked.wait, shortWait)
	r.parts[0].continues = true
	next, _ := b.pick(shortPoll, r)
	require.Nil(t, next, "the next long poll will include the partition")
	b.release(shortPoll, r, nil)
	none, _ := b.pick(shortPoll, nil)
	assert.Nil(t, none)
	b.release(longPoll, parked, nil)
	parked, _ = b.pick(longPoll, nil)
	assert.Len(t, parked.parts, 2)
}

func TestPartitionThatChangesBrokerDoesNotWaitForItsOldRequest(t *testing.T) {
	from := newTestBroker(1)
	p := from.partitions[0]
	old, _ := from.pick(longPoll, nil)
	from.f.detach(p)
	to := &broker{f: from.f, id: 1, partitions: []*Partition{p}}
	p.route.broker = to

	r, _ := to.pick(longPoll, nil)
	require.NotNil(t, r)
	assert.True(t, old.parts[0].obsolete())
	from.release(longPoll, old, nil)
	duplicate, _ := to.pick(shortPoll, nil)
	assert.Nil(t, duplicate)
}

func TestLongPollRequestIsReusedOnlyWhileItsPartitionsAreUnchanged(t *testing.T) {
	for name, happen := range map[string]func(*broker, *Partition){
		"nothing":              nil,
		"a partition is woken": func(b *broker, _ *Partition) { b.wake() },
		"a partition leaves":   func(b *broker, _ *Partition) { b.f.detach(b.partitions[0]) },
		"a short poll":         func(b *broker, _ *Partition) { b.shortPollParts = 1 },
		"throttled":            func(b *broker, _ *Partition) { b.pausedUntil = clock.Never },
		"the budget is used":   func(b *broker, _ *Partition) { b.f.memory.held.Store(1 << 30) },
		"the share is used":    func(_ *broker, p *Partition) { p.queued = 1 << 30 },
		"behind":               func(_ *broker, p *Partition) { p.fetchedEnd = 8 },
		"failing":              func(_ *broker, p *Partition) { p.route.failing = true },
		"moved":                func(_ *broker, p *Partition) { p.refetch(3) },
		"time passes":          func(*broker, *Partition) { time.Sleep(renewFor) },
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBroker(20)
			b.f.config.LagInterval = time.Minute
			r, _ := b.pick(longPoll, nil)
			p := b.partitions[5]
			r.advanced, p.next, p.fetchedEnd = true, 7, 7
			response := &kafka.FetchResponse{Incremental: true, Parts: []kafka.FetchedPart{{At: 2}, {At: 5}}}
			if happen != nil {
				happen(b, p)
				assert.False(t, b.renew(r, response), name)
				return
			}
			require.True(t, b.renew(r, response))
			assert.Equal(t, []int{5}, r.changed)
			assert.EqualValues(t, 7, r.wire[5].Offset)
			assert.False(t, r.parts[5].obsolete())
		})
	}
}

func TestNewConnectionMeasuresTheRoundTripTimeAgain(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		cluster, err := kfake.NewCluster(kfake.ListenFn(memnet.Of(t).Listen))
		require.NoError(t, err)
		defer cluster.Close()
		client, err := kafka.Dial(t.Context(), "test", cluster.ListenAddrs(), memnet.Configure(t, nil))
		require.NoError(t, err)
		defer client.Close()
		conn, err := client.OpenFetch(t.Context(), 0, kafka.FetchSettings{})
		require.NoError(t, err)

		b := newTestBroker(0)
		staggers := func(roundTrip time.Duration) bool {
			b.crowded, b.sentAt[shortPoll] = true, b.f.config.Clock.Mono()
			response := &kafka.FetchResponse{Sent: time.Now().Add(-roundTrip), Began: time.Now(), Bytes: 1 << 20}
			return b.stagger(&request{conn: longPoll}, response) > 0
		}
		assert.False(t, staggers(100*time.Microsecond))
		assert.False(t, staggers(100*time.Millisecond), "a slow response does not make a near broker a distant one")
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, b.use(ended, longPoll, conn))
		assert.True(t, staggers(100*time.Millisecond))
	})
}
