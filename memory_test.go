package marshal

import (
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

// buffered returns the number of bytes that are decoded but not delivered, and the number of partitions
// that hold any.
func buffered(c *Consumer) (bytes, of int) {
	for _, cl := range c.running() {
		for _, p := range cl.partitions() {
			bytes += p.buffer.Status().Bytes
			if p.buffer.Status().Bytes > 0 {
				of++
			}
		}
	}
	return bytes, of
}

func TestMemoryIsBoundedWithManyUnreadPartitions(t *testing.T) {
	const partitions, limit = 32, 4 << 20
	b := newEnv(t)
	require.NoError(t, b.CreateTopic("t", partitions, nil))
	for p := range int32(partitions) {
		_, err := b.Fill("t", p, 2000, 1000) // four batches of half a MiB
		require.NoError(t, err)
	}
	before := testenv.LiveHeap()
	c := b.consumer(b.marshaler("a"), ConsumerOptions{MaxBufferedBytes: limit, MaxWait: 50 * time.Millisecond, DrainTimeout: time.Millisecond}, "t")
	most := 0
	var quiet time.Time
	eventually(t, "the buffer to fill", func() bool {
		now, _ := buffered(c)
		if now > most || now == 0 {
			most, quiet = now, time.Now()
		}
		return time.Since(quiet) > time.Second
	})
	bytes, of := buffered(c)
	grown := testenv.LiveHeap() - before
	t.Logf("%d bytes buffered in %d partitions; the heap grew by %d", bytes, of, grown)
	const batch = 530 * 1020
	assert.LessOrEqual(t, bytes, limit+3*batch, "the limit may be exceeded by one batch for each of the two connections, and one more")
	assert.LessOrEqual(t, grown, int64(limit+3*batch+otherHeap))
	k := collect(t, c)
	waitFor(t, "all messages, once the application reads", func() bool { return k.Count() == 2000*partitions })
}

func TestStalledPartitionsWithFullBuffersDoNotStarveOthers(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 16, nil))
		for p := range int32(16) {
			_, err := b.Fill("t", p, 2000, 1000)
			require.NoError(t, err)
		}
		const limit = 2 << 20
		c := b.consumer(b.marshaler("a"), ConsumerOptions{ClaimEntireTopic: whole, MaxInFlight: 600, MaxBufferedBytes: limit, MaxWait: 50 * time.Millisecond, DrainTimeout: time.Millisecond}, "t")
		var held []*Message
		var mu sync.Mutex
		k := collectBut(t, c, func(m *Message) bool {
			mu.Lock()
			defer mu.Unlock()
			if m.Partition < 12 {
				held = append(held, m)
			}
			return m.Partition < 12
		})
		waitFor(t, "the messages of the other partitions", func() bool { return k.Count() >= 12*600+4*2000 })
		bytes, _ := buffered(c)
		assert.LessOrEqual(t, bytes, limit+3*530*1020)
		mu.Lock()
		for _, m := range held {
			require.NoError(t, m.Commit())
		}
		mu.Unlock()
		waitFor(t, "the stalled partitions to resume", func() bool { return k.Count() >= 12*1200+4*2000 })
		for p := range int32(16) {
			got := k.Offsets("t", p)
			assert.Equal(t, upTo(int64(len(got))), got, "messages must be in order, without gaps")
		}
	})
}

func TestTerminatedConsumersHoldNoFetchResponses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const consumers, backlog = 3, 8 << 20
		b := newEnv(t)
		m := b.marshaler("a")
		for i := range consumers {
			require.NoError(t, b.CreateTopic(strconv.Itoa(i), 1, nil))
			_, err := b.Fill(strconv.Itoa(i), 0, backlog/1000, 1000)
			require.NoError(t, err)
		}
		before := testenv.LiveHeap()
		var terminated []*Consumer
		for i := range consumers {
			c := b.consumer(m, ConsumerOptions{MaxBufferedBytes: backlog / 2}, strconv.Itoa(i))
			eventually(t, "a backlog", func() bool {
				bytes, _ := buffered(c)
				return bytes > backlog/4
			})
			c.Terminate(i%2 == 0)
			terminated = append(terminated, c)
		}
		assert.Less(t, testenv.LiveHeap()-before, int64(backlog/4))
		runtime.KeepAlive(terminated)
	})
}

// otherHeap is the memory that a consumer needs besides what MaxBufferedBytes and MaxInFlight limit:
// responses being processed, requests and connections.
const otherHeap = 8 << 20

// The application never commits the first message, and reads on until MaxInFlight stops delivery.
func TestMemoryIsBoundedBehindAStuckMessage(t *testing.T) {
	k := newEnv(t)
	require.NoError(t, k.CreateTopic("t", 1, nil))
	_, err := k.Fill("t", 0, 200_000, 8)
	require.NoError(t, err)
	options := ConsumerOptions{MaxInFlight: 50_000, MaxBufferedBytes: 4 << 20, DrainTimeout: time.Millisecond}
	bound := int64(options.MaxBufferedBytes) + 2*8*int64(options.MaxInFlight) + otherHeap
	before := testenv.LiveHeap()

	m := k.process("a", testGroup, 0)
	c := k.consumer(m, options, "t")
	ctx := within(t, patience)
	for i := range options.MaxInFlight {
		msg, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		if i > 0 {
			require.NoError(t, msg.Commit())
		}
	}
	p := c.running()[0].partitions()[0]
	waitFor(t, "the buffer to fill", func() bool {
		s := p.buffer.Status()
		return s.Blocked && s.Bytes >= 1<<20
	})
	assert.LessOrEqual(t, testenv.LiveHeap()-before, bound)
}
