package testenv

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

// AppendRecords writes raw values to the group's shard, with the group's name as their key.
func (b *Broker) AppendRecords(values ...[]byte) {
	b.t.Helper()
	for _, v := range values {
		_, err := b.Produce(Topic, lease.ShardOf(Group), testutil.Message{Key: []byte(Group), Value: v})
		require.NoError(b.t, err)
	}
}

// Records returns the values of the group's coordination records, read with franz-go.
func (b *Broker) Records() [][]byte {
	b.t.Helper()
	return GroupRecords(b.t, b.Cluster, Group)
}

// GroupRecords is [Broker.Records] for any group.
func GroupRecords(t testing.TB, broker *testutil.Cluster, group string) (values [][]byte) {
	t.Helper()
	readShard(t, broker, lease.ShardOf(group), 0, func(r *kgo.Record) {
		if string(r.Key) == group {
			values = append(values, r.Value)
		}
	})
	return values
}

// readShard calls each for every record of a shard, starting at offset from. It returns the shard's
// start and end offsets.
func readShard(t testing.TB, broker *testutil.Cluster, shard int32, from int64, each func(*kgo.Record)) (start, end int64) {
	t.Helper()
	start, end, err := broker.Offsets(Topic, shard)
	require.NoError(t, err)
	next := max(start, from)
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addrs()...), kgo.Dialer(broker.DialContext), kgo.ConsumePartitions(
		map[string]map[int32]kgo.Offset{Topic: {shard: kgo.NewOffset().At(next)}}))
	require.NoError(t, err)
	defer client.Close()
	for next < end {
		fetches := client.PollFetches(Within(t, Patience))
		require.NoError(t, fetches.Err())
		for _, r := range fetches.Records() {
			next = r.Offset + 1
			if r.Offset < end {
				each(r)
			}
		}
	}
	return start, end
}

// Decode decodes the value of a coordination record.
func Decode(value []byte) (r lease.Record) {
	new(wire.Decoder).Decode(value, &r)
	return r
}

// ForeignHeartbeat returns an encoded heartbeat of an instance that has not joined.
func ForeignHeartbeat() []byte {
	return wire.AppendRecord(nil, &lease.Record{Kind: lease.KindHeartbeat, Version: lease.WireVersion, Instance: lease.InstanceID{1}, Seq: 7, Heartbeat: lease.Heartbeat{P: -1}})
}

// FixChecksum recomputes the CRC of a record batch.
func FixChecksum(b []byte) []byte {
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// ChangeBatchAt returns a function for OnBatch that applies change only to the batch with the given base offset.
func ChangeBatchAt(offset uint64, change func([]byte) []byte) func([]byte) []byte {
	return func(b []byte) []byte {
		if binary.BigEndian.Uint64(b) == offset {
			return change(b)
		}
		return b
	}
}
