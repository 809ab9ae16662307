//go:build integration

package integration

import (
	"context"
	"crypto/tls"
	"net"
	"sync"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// franzGroup is an ordinary consumer group of franz-go clients that reads one topic.
type franzGroup struct {
	fixture   *fixture
	id, topic string
	stops     map[string]func() // by member

	mu       sync.Mutex
	lastRead map[string]map[int32]int64 // when a message was last received (from testutil.Now), by member and partition
	next     map[int32]int64            // the first offset that no member has received
}

func (s *fixture) franzGroup(id, topic string) *franzGroup {
	return &franzGroup{
		fixture: s, id: id, topic: topic, stops: map[string]func(){},
		lastRead: map[string]map[int32]int64{}, next: map[int32]int64{},
	}
}

// start adds a member, which has franz-go's defaults except for the connection and the options.
func (g *franzGroup) start(member string, brokers []string, c workers.Connection, options ...kgo.Opt) {
	t := g.fixture.t
	t.Helper()
	secure, err := c.TLS()
	require.NoError(t, err)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := c.DialContext(ctx, network, addr)
		if err != nil || secure == nil {
			return conn, err
		}
		encrypted := tls.Client(conn, secure)
		if err := encrypted.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, err
		}
		return encrypted, nil
	}
	options = append(options, kgo.SeedBrokers(brokers...), kgo.Dialer(dial), kgo.Rack(c.Rack),
		kgo.ConsumerGroup(g.id), kgo.ConsumeTopics(g.topic))
	if c.ClientID != "" {
		options = append(options, kgo.ClientID(c.ClientID))
	}
	if c.User != "" {
		options = append(options, kgo.SASL(scram.Auth{User: c.User, Pass: c.Password}.AsSha512Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	var polling sync.WaitGroup
	polling.Go(func() {
		defer client.Close()
		for ctx.Err() == nil {
			client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { g.received(member, r) })
		}
		if err := client.CommitUncommittedOffsets(t.Context()); err != nil && t.Context().Err() == nil {
			t.Logf("last commit of franz-go member %s: %v", member, err)
		}
	})
	g.stops[member] = func() {
		cancel()
		polling.Wait()
	}
	t.Cleanup(g.stops[member])
}

// stop makes a member commit and leave the group.
func (g *franzGroup) stop(member string) { g.stops[member]() }

func (g *franzGroup) received(member string, r *kgo.Record) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastRead[member] == nil {
		g.lastRead[member] = map[int32]int64{}
	}
	g.lastRead[member][r.Partition] = testutil.Now()
	if r.Offset == g.next[r.Partition] {
		g.next[r.Partition]++
	}
}

// reads counts the partitions from which a member has received a message after a moment.
func (g *franzGroup) reads(member string, since int64) (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, at := range g.lastRead[member] {
		if at > since {
			n++
		}
	}
	return n
}

// offset returns the first offset of a partition that the group has not received.
func (g *franzGroup) offset(partition int32) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.next[partition]
}
