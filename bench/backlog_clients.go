package main

import (
	"context"
	"encoding/binary"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

// backlogConcurrency is the default of RunOptions.Concurrency.
const backlogConcurrency = 64

// largeFetches are the options that a MinBytes of 10 MB needs.
func largeFetches(minBytes int) marshal.ConsumerOptions {
	return marshal.ConsumerOptions{MinBytes: minBytes, MaxBytes: 16 << 20}
}

// marshalBacklog returns a mode that reads a backlog with Run.
func marshalBacklog(order marshal.Order, options marshal.ConsumerOptions) reader {
	return keyed(func(ctx context.Context, s *keyedSink) error {
		config := sarama.NewConfig()
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, &traffic
		m, c, err := openWith(options, marshal.WithSaramaConfig(config))
		if err != nil {
			return err
		}
		defer m.Terminate()
		return c.Run(ctx, func(_ context.Context, m *marshal.Message) error {
			traffic.handled.Add(int64(len(m.Value)))
			s.handle(m.Key, m.Partition, m.Offset)
			return nil
		}, marshal.RunOptions{Order: order})
	})
}

// franzBacklog returns a mode that finishes each poll before the next. The records of a lane are handled in order, and
// lanes side by side.
func franzBacklog(laneOf func(*kgo.Record) int) reader {
	return keyed(func(ctx context.Context, s *keyedSink) error {
		cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group),
			kgo.AutoCommitInterval(time.Second), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.Dialer(traffic.DialContext))
		if err != nil {
			return err
		}
		defer cl.Close()
		return pollUntilDone(ctx, cl, func(fetches kgo.Fetches) {
			lanes := map[int][]*kgo.Record{}
			fetches.EachRecord(func(r *kgo.Record) { lanes[laneOf(r)] = append(lanes[laneOf(r)], r) })
			var running sync.WaitGroup
			free := make(chan struct{}, backlogConcurrency)
			for _, records := range lanes {
				free <- struct{}{}
				running.Go(func() {
					for _, r := range records {
						traffic.handled.Add(int64(len(r.Value)))
						s.handle(r.Key, r.Partition, r.Offset)
					}
					<-free
				})
			}
			running.Wait()
		})
	})
}

func laneOfKey(r *kgo.Record) int       { return keyNumber(r.Key) }
func laneOfPartition(r *kgo.Record) int { return int(r.Partition) }

// dataResponse is a size that only a Fetch response with a part of the backlog reaches.
const dataResponse = 256 << 10

// trafficMeter is a dialer that counts what its connections receive.
type trafficMeter struct {
	downloaded atomic.Int64
	handled    atomic.Int64              // bytes of values
	firstData  atomic.Pointer[time.Time] // when the first response of dataResponse bytes began to arrive
}

// traffic measures the client of this process, if that reads a backlog.
var traffic trafficMeter

func (t *trafficMeter) Dial(network, addr string) (net.Conn, error) {
	return t.DialContext(context.Background(), network, addr)
}

func (t *trafficMeter) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if *link != "" {
		var err error
		if addr, err = relayOf(addr); err != nil {
			return nil, err
		}
		time.Sleep(*handshake) // TCP's handshake, which a relay cannot delay
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &meteredConn{Conn: conn, meter: t}, nil
}

// addTo completes the result of a run that started at begin.
func (t *trafficMeter) addTo(r *result, begin time.Time) {
	r.Bytes += t.handled.Load()
	r.Downloaded, r.FirstData = t.downloaded.Load(), r.First
	if at := t.firstData.Load(); at != nil {
		r.FirstData = min(r.First, at.Sub(begin).Seconds())
	}
}

// meteredConn follows the boundaries of the responses, each of which starts with its size.
type meteredConn struct {
	net.Conn
	meter  *trafficMeter
	header []byte // the part of the next size that has arrived
	left   int    // unread bytes of the current response
}

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.meter.downloaded.Add(int64(n))
	for rest := b[:n]; len(rest) > 0; {
		if c.left > 0 {
			body := min(c.left, len(rest))
			c.left, rest = c.left-body, rest[body:]
			continue
		}
		if c.header, rest = append(c.header, rest[0]), rest[1:]; len(c.header) < 4 {
			continue
		}
		if c.left, c.header = int(binary.BigEndian.Uint32(c.header)), c.header[:0]; c.left >= dataResponse {
			c.meter.firstData.CompareAndSwap(nil, new(time.Now()))
		}
	}
	return n, err
}
