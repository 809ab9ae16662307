package testenv

import (
	"cmp"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// mirrorName is the bootstrap address of a Mirror. Only [Mirror.Dial] resolves it.
const mirrorName = "localhost:9092"

// Mirror is two clusters, and a bootstrap host name that resolves to one of them. Each cluster
// advertises its own addresses. [Mirror.Lose] and [Mirror.Route] affect only the clients that dial
// through the Mirror, so the methods of A and B always work.
type Mirror struct {
	A, B *Broker // their cluster IDs are "A" and "B"

	mu     sync.Mutex
	routes map[string]string
	lost   map[*Broker]bool
	conns  map[*Broker][]net.Conn
}

// NewMirror starts two clusters with the same options. The bootstrap name resolves to A.
func NewMirror(t testing.TB, options ...testutil.Option) *Mirror {
	t.Helper()
	return NewMirrorOf(t, 1, 1, options...)
}

// NewMirrorOf is NewMirror for clusters of a and b brokers.
func NewMirrorOf(t testing.TB, a, b int, options ...testutil.Option) *Mirror {
	t.Helper()
	start := func(id string, brokers int) *Broker {
		return NewBroker(t, append(slices.Clone(options), testutil.WithBrokers(brokers), testutil.WithKfake(kfake.ClusterID(id)))...)
	}
	m := &Mirror{A: start("A", a), B: start("B", b), routes: map[string]string{}, lost: map[*Broker]bool{}, conns: map[*Broker][]net.Conn{}}
	m.MoveName(m.A)
	return m
}

// Addrs returns the bootstrap name, as a list of addresses.
func (m *Mirror) Addrs() []string { return []string{mirrorName} }

// Config returns the configuration of a client that dials through the Mirror.
func (m *Mirror) Config(clientID string) *sarama.Config {
	config := m.A.Config(clientID)
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, m
	return config
}

// Dial connects to a name or to a broker. It implements sarama's Net.Proxy.Dialer.
func (m *Mirror) Dial(network, addr string) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	addr = cmp.Or(m.routes[addr], addr)
	b := m.A
	if slices.Contains(m.B.Addrs(), addr) {
		b = m.B
	}
	if m.lost[b] {
		return nil, &net.OpError{Op: "dial", Net: network, Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	}
	conn, err := memnet.Of(b.t).Dial(network, addr)
	if err == nil {
		m.conns[b] = append(m.conns[b], conn)
	}
	return conn, err
}

// MoveName makes the bootstrap name resolve to the first broker of b.
func (m *Mirror) MoveName(b *Broker) { m.Route(mirrorName, b.Addrs()[0]) }

// Route makes any name, even a broker's own, resolve to the broker at addr. As after a change in DNS,
// open connections stay as they are.
func (m *Mirror) Route(name, addr string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.routes[name] = addr
}

// Lose closes the connections to b, and refuses new ones.
func (m *Mirror) Lose(b *Broker) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lost[b] = true
	for _, conn := range m.conns[b] {
		_ = conn.Close()
	}
	delete(m.conns, b)
}

// Restore brings a lost cluster back, with all its data.
func (m *Mirror) Restore(b *Broker) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.lost, b)
}

// CopyOffsets copies a group's offsets to another cluster, and adds shift to each. Like MirrorMaker 2,
// it keeps the metadata and drops the leader epoch. Unlike MirrorMaker, it can lower an offset.
func (b *Broker) CopyOffsets(to *Broker, group string, shift int64) {
	b.t.Helper()
	info := b.Kfake().GroupInfo(group)
	if info == nil {
		return
	}
	for topic, commits := range info.Commits {
		for partition, commit := range commits {
			to.CommitOffset(group, topic, partition, max(commit.Offset+shift, 0), commit.Metadata)
		}
	}
}

// CommitOffset commits an offset with the given metadata and no leader epoch.
func (b *Broker) CommitOffset(group, topic string, partition int32, offset int64, metadata string) {
	b.t.Helper()
	client := b.Kgo(kgo.ClientID(memnet.HarnessClientID), kgo.DisableClientMetrics())
	defer client.Close()
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group
	req.Topics = []kmsg.OffsetCommitRequestTopic{{
		Topic:      topic,
		TopicID:    b.Kfake().TopicInfo(topic).TopicID,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset, LeaderEpoch: -1, Metadata: &metadata}},
	}}
	resp, err := req.RequestWith(Within(b.t, Patience), client)
	require.NoError(b.t, err)
	require.Zero(b.t, resp.Topics[0].Partitions[0].ErrorCode)
}
