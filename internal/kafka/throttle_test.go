package kafka

import (
	"context"
	"encoding/binary"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// logLines collects the lines that a client logs.
type logLines struct {
	mu  sync.Mutex
	all []string
}

func logOf(c *Client) *logLines {
	l := new(logLines)
	c.SetLogger(Logger{Info: l.add, Warn: l.add})
	return l
}

func (l *logLines) add(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, text)
}

// count returns the number of lines that contain part.
func (l *logLines) count(part string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.all {
		if strings.Contains(line, part) {
			n++
		}
	}
	return n
}

// throttleAppends acts like a broker whose producer_byte_rate is used up: it responds to an append
// at once, and then ignores that connection for d.
func (k faultyCluster) throttleAppends(t *testing.T, d time.Duration) {
	control(k.Cluster, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
		resp := produceResponse(req, 0).(*kmsg.ProduceResponse)
		resp.ThrottleMillis = int32(d.Milliseconds())
		return resp
	})
	var mutedUntil sync.Map
	k.wire.intercept(func(c net.Conn, key int16, _ []byte) bool {
		if until, ok := mutedUntil.Load(c); ok {
			clock.Sleep(t.Context(), time.Until(until.(time.Time)))
		}
		if key == int16(kmsg.Produce) {
			mutedUntil.Store(c, time.Now().Add(d))
		}
		return false
	})
}

func TestThrottledRequestIsRepeatedAndTheLogNamesTheQuota(t *testing.T) {
	forEachRequest(t, func(t *testing.T, key kmsg.Key) {
		k := newFaultyCluster(t, 1)
		log, delays := logOf(k.client), new(logLines)
		k.throttleAppends(t, 10*time.Second)
		ctx := OnDelay(t.Context(), func(reason error) { delays.add(reason.Error()) })
		for range 5 {
			require.NoError(t, calls[kmsg.Produce](ctx, k.client))
			began := time.Now()
			require.NoError(t, calls[key](ctx, k.client))
			assert.Less(t, time.Since(began), IOLimit+checkInterval)
		}
		assert.Equal(t, 1, log.count("producer_byte_rate"))
		assert.Equal(t, len(delays.all), delays.count("throttling"), delays.all)
		assert.Zero(t, delays.count("i/o timeout"))
		assert.True(t, key != kmsg.Produce || len(delays.all) > 0)
	})
}

func TestARequestAvoidsAThrottledConnectionIfAnotherIsIdle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		require.NoError(t, fetchTwice(t.Context(), k.client)) // leaves a second connection in the pool
		time.Sleep(time.Second)
		k.throttleAppends(t, 10*time.Second)
		began := time.Now()
		require.NoError(t, calls[kmsg.Produce](t.Context(), k.client))
		require.NoError(t, calls[kmsg.Metadata](t.Context(), k.client))
		assert.Zero(t, time.Since(began))
	})
}

func TestCommitThatIsGivenUpDuringAThrottleNeverArrives(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		require.NoError(t, k.commitMerged(t, time.Second, 0, 1))
		k.client.pool(k.ListenAddrs()[0]).expire(time.Now().Add(time.Nanosecond)) // so that the next requests share one connection
		k.throttleAppends(t, IOLimit/2)
		require.NoError(t, calls[kmsg.Produce](t.Context(), k.client))
		require.ErrorIs(t, k.commitMerged(t, IOLimit/4, 0, 2), context.DeadlineExceeded)
		time.Sleep(IOLimit)
		assert.EqualValues(t, 1, k.committed(t, 0))
	})
}

func TestCommitsOpenFewConnectionsIfNewOnesAreThrottledToo(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		require.NoError(t, k.commitMerged(t, time.Second, 0, 0))
		k.wire.intercept(func(_ net.Conn, key int16, frame []byte) bool {
			clock.Sleep(t.Context(), 5*time.Millisecond)
			if key == int16(kmsg.Metadata) || key == int16(kmsg.OffsetCommit) {
				binary.BigEndian.PutUint32(frame[9:], 5000) // ThrottleMillis, which follows the header
			}
			return false
		})
		const commits = 10
		before := memnet.Of(t).Dials()
		for offset := range int64(commits) {
			require.NoError(t, k.commitMerged(t, time.Minute, 0, offset))
		}
		assert.Less(t, memnet.Of(t).Dials()-before, commits)
	})
}

// A backup that raced with the commit could arrive after the next one.
func TestCommitThatWaitsForAThrottleIsNotOverdue(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		require.NoError(t, k.commitMerged(t, time.Second, 0, 1))
		k.client.pool(k.ListenAddrs()[0]).expire(time.Now().Add(time.Nanosecond)) // so that the next requests share one connection
		k.throttleAppends(t, IOLimit*9/10)
		require.NoError(t, calls[kmsg.Produce](t.Context(), k.client))
		k.wire.delay(t, kmsg.OffsetCommit, 0, IOLimit/4)
		before := memnet.Of(t).Dials()
		require.NoError(t, k.commitMerged(t, time.Minute, 0, 2))
		assert.Equal(t, before, memnet.Of(t).Dials(), "connections")
	})
}

// Transactions and heartbeats have deadlines, and stall if they take such a connection while a quicker one can be had.
func TestOnlyCommitsAcceptALongThrottleOfMetadata(t *testing.T) {
	n := &conn{throttle: throttle{length: time.Hour, until: time.Now().Add(time.Hour), cause: kmsg.Metadata}}
	assert.True(t, need{forCommit: true}.metBy(n))
	assert.False(t, need{prompt: true}.metBy(n))
}
