package kafka

import (
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

func TestWriterSendsConcurrentRequestsOnlyToAFastLeader(t *testing.T) {
	var p pace
	now := time.Now()
	respond := func(requests int, took, throttle time.Duration) (further int) {
		for range requests {
			r := &produceRequest{size: maxRequestBytes, sentAt: now}
			now = now.Add(took)
			p = p.after(r, &kmsg.ProduceResponse{Version: 9, ThrottleMillis: int32(throttle.Milliseconds())}, now)
		}
		return p.earned(now) / maxRequestBytes
	}
	const quick = 10 * time.Millisecond
	assert.Zero(t, respond(3, quick, 0))
	assert.Equal(t, 1, respond(1, quick, 0))
	assert.Equal(t, maxRequestsAtOnce-1, respond(100, quick, 0))
	assert.Less(t, p.earned(now.Add(time.Minute)), 100, "after a pause")
	assert.Zero(t, respond(1, 2*quickResponse, 0))

	respond(100, quick, 0)
	assert.Zero(t, respond(1, quick, 10*quick))
	assert.Zero(t, respond(1, quick, 0))
	assert.True(t, p.throttledTo.After(now), "a response that was already in flight must not end the throttle")
	assert.Zero(t, respond(100, quick, 0), "the quota may only allow a burst")
	now = now.Add(throttleMemory)
	assert.Positive(t, respond(10, quick, 0))
}

// busyLeader holds a Writer that has written enough to a broker to be allowed the maximum of concurrent
// requests to it.
type busyLeader struct {
	w        *Writer
	addr     string
	inFlight atomic.Int32 // the number of large requests in flight
	breaks   atomic.Bool  // if set, the connections of large requests fail
}

const (
	busyPartitions = 12
	busyUpload     = 10 * time.Millisecond // the time that it takes to send a large request
)

func newBusyLeader(t *testing.T) *busyLeader {
	b := &busyLeader{addr: newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(busyPartitions, "t")).ListenAddrs()[0]}
	config := sarama.NewConfig()
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, dialFunc(func(network, addr string) (net.Conn, error) {
		conn, err := memnet.Of(t).Dial(network, addr)
		return busyConn{conn, b}, err
	})
	b.w = dial(t, config, b.addr).NewWriter()
	for range 3 {
		writeAll(t, b.w, b.backlog()...)
	}
	return b
}

type busyConn struct {
	net.Conn
	leader *busyLeader
}

func (c busyConn) Write(request []byte) (int, error) {
	if len(request) > largeRequest {
		c.leader.inFlight.Add(1)
		defer c.leader.inFlight.Add(-1)
		if time.Sleep(busyUpload); c.leader.breaks.Load() {
			return 0, io.ErrUnexpectedEOF
		}
	}
	return c.Conn.Write(request)
}

// backlog returns a record for each partition. Each needs a request of its own.
func (b *busyLeader) backlog() (records []Record) {
	value := make([]byte, 600_000)
	for p := range int32(busyPartitions) {
		r := recordFor(p, busyPartitions)
		r.Value = value
		records = append(records, r)
	}
	return records
}

func TestConcurrentWritesLeaveAConnectionForHeartbeats(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBusyLeader(t)
		p := b.w.client.pool(b.addr)
		taken := 0
		for p.takeSpare(t.Context()) != nil {
			taken++
		}
		assert.Greater(t, taken, 3)
		assert.NotNil(t, p.tryAcquire(t.Context(), need{prompt: true}))
	})
}

func TestSimultaneousDisconnectsDoNotLowerTheRequestSizeLimit(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBusyLeader(t)
		b.breaks.Store(true)
		time.AfterFunc(busyUpload/2, func() { assert.Greater(t, b.inFlight.Load(), int32(closesToBelieve)) })
		time.AfterFunc(busyUpload*3/2, func() { b.breaks.Store(false) })
		records := b.backlog()
		for i := range records { // two records per request; with only one, the Writer would take seconds to suspect the request's size
			records[i].Value = records[i].Value[:300_000]
		}
		writeAll(t, b.w, slices.Concat(records, records)...)
		assert.Equal(t, maxRequestBytes, b.w.sender.requests.max(time.Now()))
		assert.Less(t, b.w.ExtraBytes(), 3*maxRequestBytes, "the allowance for concurrent requests must start low again")
	})
}

func TestWriterChecksThatItMayStillWriteBeforeEachRequest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		requests := countRequests(k, kmsg.Produce)
		w := dial(t, nil, k.ListenAddrs()...).NewWriter().OnlyIf(func() bool { return requests.Load() == 0 })
		records := slices.Repeat([]Record{{Topic: "t", Value: make([]byte, 600_000)}}, 2)
		w.Write(t.Context(), records)
		assert.NoError(t, records[0].Err)
		assert.ErrorIs(t, records[1].Err, ErrWithheld)
		assert.Zero(t, w.RetryIn(), "the partition has not failed")
	})
}

func TestWriterSpreadsKeylessRecordsOnlyIfTheirTotalIsLarge(t *testing.T) {
	for size, want := range map[int]int{100: 1, 10_000: 4} {
		simulate(t, func(t *testing.T) {
			k := newCluster(t, kfake.SeedTopics(4, "t"))
			writeAll(t, dial(t, nil, k.ListenAddrs()...).NewWriter(), slices.Repeat([]Record{{Topic: "t", Value: make([]byte, size)}}, 100)...)
			assert.Len(t, slices.DeleteFunc(k.PartitionInfos("t"), func(p *kfake.PartitionInfo) bool { return p.HighWatermark == 0 }), want)
		})
	}
}

func TestAsyncWriterFinishesAPartitionWithoutWaitingForOthers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "t"))
		control(k, kmsg.Produce, func(kmsg.Request) kmsg.Response {
			k.SleepControl(func() { time.Sleep(time.Second) })
			return nil
		})
		s := newTestStream(t, dial(t, nil, k.ListenAddrs()...))
		var long []*Record
		for range 5 {
			r := recordFor(0, 2)
			r.Value, r.Origin = make([]byte, 600_000), new(testOrigin)
			long = append(long, &r)
		}
		s.Add(long)
		time.Sleep(500 * time.Millisecond)
		short := s.add(1, "a")
		time.Sleep(2 * time.Second)
		assert.True(t, s.isDone(short))
		assert.False(t, s.isDone(long[4]))
		s.Wait()
	})
}
