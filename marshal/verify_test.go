package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	fleetTTL = 1500 * time.Millisecond
	patience = 20 * time.Second // a generous timeout for things that take milliseconds
)

// fleet is an embedded broker with members of the group "orders" that share the topic "orders".
type fleet struct {
	t *testing.T
	*testutil.Cluster
}

func newFleet(t *testing.T, opts ...testutil.Option) *fleet {
	t.Helper()
	f := &fleet{t, testutil.NewCluster(t, opts...)}
	require.NoError(t, f.CreateTopic("orders", 6, nil))
	for p := range int32(6) {
		_, err := f.Fill("orders", p, 20, 10)
		require.NoError(t, err)
	}
	return f
}

// network returns the option with which a client reaches the broker in a simulated test.
func (f *fleet) network() marshal.Option {
	return marshal.WithSaramaConfig(memnet.Configure(f.t, nil))
}

// committingReader is a consumer that reads, and commits what it reads.
type committingReader struct {
	*marshal.Consumer
	read atomic.Int64
}

// member starts a worker with the given client ID, which consumes "orders" and commits every message.
func (f *fleet) member(client string) (*marshal.Marshaler, *committingReader) {
	f.t.Helper()
	m, err := marshal.NewMarshaler(client, "orders", f.Addrs(), f.network(), marshal.WithLease(fleetTTL, 0), marshal.WithLogger(testutil.Logger(f.t)))
	require.NoError(f.t, err)
	f.t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond, DrainTimeout: time.Second, FastReclaim: true})
	require.NoError(f.t, err)
	r := &committingReader{Consumer: c}
	ctx, cancel := context.WithCancel(context.Background())
	var reading sync.WaitGroup
	reading.Go(func() {
		for msg, err := range c.Messages(ctx) {
			if err == nil {
				r.read.Add(1)
				_ = msg.Commit() // this fails if the partition has moved to another member
			}
		}
	})
	f.t.Cleanup(func() { cancel(); reading.Wait() })
	return m, r
}

// refuseWrites makes the broker reject all writes, for a test that counts records. A member sends
// heartbeats until it has read its Leave record back, so a heartbeat can reach the broker after
// Terminate has returned.
func (f *fleet) refuseWrites() {
	f.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotLeaderForPartition, Count: -1})
}

// waitFor waits until ok returns true. what describes the condition for the failure message.
func (f *fleet) waitFor(what string, ok func() bool) {
	f.t.Helper()
	require.Eventually(f.t, ok, patience, 5*time.Millisecond, what)
}

// waitUntilCaughtUp waits until that many members share all partitions evenly, and have committed every message.
func (f *fleet) waitUntilCaughtUp(m *marshal.Marshaler, members int) {
	f.t.Helper()
	f.waitFor(fmt.Sprintf("%d members share all partitions and have committed every message", members), func() bool {
		held := map[string]int{}
		s := m.State()
		if slices.ContainsFunc(s.Instances, func(i marshal.InstanceState) bool { return i.Parked && i.Claims > 0 }) {
			return false
		}
		for _, k := range s.Keys {
			_, end, err := f.Offsets(k.Topic, max(k.Partition, 0))
			if err != nil || k.Instance == "" || k.Next != end {
				return false
			}
			held[k.Instance]++
		}
		for _, n := range held {
			if n != 6/members {
				return false
			}
		}
		return len(held) == members
	})
}

// command runs marshal with the given arguments and the fleet's brokers.
func (f *fleet) command(args ...string) (code int, stdout, stderr string) {
	f.t.Helper()
	return runCommand(f.t, append(args, "-brokers", strings.Join(f.Addrs(), ","))...)
}

func runCommand(t *testing.T, args ...string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	ctx, cancel := context.WithTimeout(commandContext(t), time.Minute)
	defer cancel()
	code = run(ctx, args, &out, &errs)
	return code, out.String(), errs.String()
}

// shard returns the partition of the coordination topic that holds the records of the group "orders".
func (f *fleet) shard() int32 {
	f.t.Helper()
	for s := range int32(32) {
		if _, next, err := f.Offsets(marshal.MarshalTopic, s); err == nil && next > 0 {
			return s
		}
	}
	require.Fail(f.t, "the coordination topic has no records")
	return -1
}

// readShard returns all records in one partition of the coordination topic.
func (f *fleet) readShard(shard int32) (all []testutil.Message) {
	f.t.Helper()
	first, next, err := f.Offsets(marshal.MarshalTopic, shard)
	require.NoError(f.t, err)
	require.Zero(f.t, first)
	c, err := kgo.NewClient(kgo.SeedBrokers(f.Addrs()...), kgo.Dialer(f.DialContext),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{marshal.MarshalTopic: {shard: kgo.NewOffset().At(0)}}))
	require.NoError(f.t, err)
	defer c.Close()
	for int64(len(all)) < next {
		fetches := c.PollRecords(timeoutContext(f.t), int(next)-len(all))
		require.NoError(f.t, fetches.Err())
		for _, r := range fetches.Records() {
			require.EqualValues(f.t, len(all), r.Offset, "offsets should have no gaps, so that a copy gets the same offsets")
			all = append(all, testutil.Message{Key: r.Key, Value: r.Value, Time: r.Timestamp})
		}
	}
	return all
}

// copyTo writes messages to a shard of another coordination topic.
func (f *fleet) copyTo(topic string, shard int32, ms []testutil.Message) {
	f.t.Helper()
	require.NoError(f.t, f.CreateTopic(topic, 32, nil))
	_, err := f.Produce(topic, shard, ms...)
	require.NoError(f.t, err)
}

// encodeHeartbeat encodes a heartbeat with one committed offset, in the format of record.proto.
func encodeHeartbeat(instance []byte, seq uint64, topic string, partition int32, epoch, next int64) []byte {
	field := func(b []byte, n protowire.Number, v []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(b, n, protowire.BytesType), v)
	}
	packed := func(b []byte, n protowire.Number, v int64) []byte {
		return field(b, n, protowire.AppendVarint(nil, uint64(v)))
	}
	progress := field(nil, 1, []byte(topic))
	progress = packed(packed(packed(progress, 3, int64(partition)), 4, epoch), 5, next)
	b := field([]byte{0, 2}, 1, instance)
	b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.VarintType), seq)
	return field(b, 4, field(nil, 1, progress))
}

// instancesOf returns the full ID and the highest sequence number of each instance that wrote the
// records. Both maps are keyed by the short form of the ID.
func instancesOf(ms []testutil.Message) (ids map[string][]byte, seqs map[string]uint64) {
	ids, seqs = map[string][]byte{}, map[string]uint64{}
	for _, m := range ms {
		b := m.Value[2:]
		if n, kind, size := protowire.ConsumeTag(b); n != 1 || kind != protowire.BytesType {
			continue
		} else if b = b[size:]; len(b) < 17 {
			continue
		}
		id, size := protowire.ConsumeBytes(b)
		b = b[size:]
		if n, _, size := protowire.ConsumeTag(b); n == 2 {
			seq, _ := protowire.ConsumeVarint(b[size:])
			name := hex.EncodeToString(id[:4])
			ids[name], seqs[name] = id, max(seqs[name], seq)
		}
	}
	return ids, seqs
}

// eventfulLog returns the coordination records of a group whose members join, restart, leave and are
// evicted, and the group's final state. It checks that marshal verify finds no violation in the
// records, or in a copy of them.
func eventfulLog(t *testing.T) (shard int32, log []testutil.Message, state marshal.State) {
	f := newFleet(t)
	m1, _ := f.member("w1")
	f.waitUntilCaughtUp(m1, 1)
	m2, _ := f.member("w2")
	f.waitUntilCaughtUp(m1, 2)
	m3, c3 := f.member("w3") // w3 joins, stops while keeping its partitions for a restart, reclaims them, and leaves
	f.waitUntilCaughtUp(m1, 3)
	require.True(t, c3.Terminate(false))
	m3.Terminate()
	f.waitFor("w1 sees that w3 has parked", func() bool { // until then, w1 still sees three members that share all partitions
		return slices.ContainsFunc(m1.State().Instances, func(i marshal.InstanceState) bool { return i.Parked })
	})
	m3, _ = f.member("w3")
	f.waitUntilCaughtUp(m1, 3)
	m3.Terminate()
	f.waitUntilCaughtUp(m1, 2)
	cut := f.Faults().Add(testutil.Fault{Client: "w2", Do: testutil.Cut}) // w2 is evicted, and joins again
	f.waitFor("w2 is evicted", func() bool {
		return !slices.ContainsFunc(m1.State().Keys, func(k marshal.KeyState) bool { return k.Client == "w2" })
	})
	cut.Remove()
	f.waitUntilCaughtUp(m1, 2)

	code, out, errs := f.command("verify")
	require.Zero(t, code, out+errs)
	require.Regexp(t, `^1 group, \d+ records, \d+ of them replayed: 0 findings\n$`, out)

	shard = f.shard()
	state = m2.State() // the state can be read before the records are copied, because no partition moves any more
	log = f.readShard(shard)
	f.copyTo("clean", shard, log)
	code, out, errs = f.command("verify", "-log-topic", "clean", "-group", "orders", "-o", "json")
	require.Zero(t, code, out+errs)
	var clean report
	require.NoError(t, json.Unmarshal([]byte(out), &clean))
	require.EqualValues(t, len(log), clean.Records)
	require.EqualValues(t, len(log), clean.Replayed)
	return shard, log, state
}

func TestVerifyFindsViolationsPlantedInCoordinationTopic(t *testing.T) {
	var shard int32
	var log []testutil.Message
	var state marshal.State
	simulate(t, func(t *testing.T) { shard, log, state = eventfulLog(t) })

	ids, seqs := instancesOf(log)
	held := state.Keys[slices.IndexFunc(state.Keys, func(k marshal.KeyState) bool { return k.Client == "w1" })]
	other := state.Keys[slices.IndexFunc(state.Keys, func(k marshal.KeyState) bool { return k.Client == "w2" })]
	unknownID := bytes.Repeat([]byte{0xee}, 16)
	at := binary.BigEndian.Uint32(unknownID)
	for _, planted := range []struct {
		name, finding string
		value         []byte
	}{
		{"a double owner", "two owners: w2 (" + other.Instance + ") acts as the owner of " + fmt.Sprintf("%s/%d under epoch %d, which it was never granted; w1 (%s) owns", held.Topic, held.Partition, held.Epoch, held.Instance),
			encodeHeartbeat(ids[other.Instance], seqs[other.Instance]+1, held.Topic, held.Partition, held.Epoch, held.Next+1)},
		{"a regression", fmt.Sprintf("regression: %s/%d goes back to %d under epoch %d, but the committed offset is %d", held.Topic, held.Partition, held.Next-1, held.Epoch, held.Next),
			encodeHeartbeat(ids[held.Instance], seqs[held.Instance]+1, held.Topic, held.Partition, held.Epoch, held.Next-1)},
		{"a foreign writer", fmt.Sprintf("foreign: %08x has never joined", at), encodeHeartbeat(unknownID, 5, held.Topic, held.Partition, held.Epoch, held.Next+1)},
		{"an impossible seq", fmt.Sprintf("foreign: seq jumps from %d to", seqs[held.Instance]), encodeHeartbeat(ids[held.Instance], seqs[held.Instance]+1<<33, held.Topic, held.Partition, held.Epoch, held.Next)},
		{"the original marshal", "foreign: a text record of the original marshal", []byte("Heartbeat/1/2/3")},
		{"garbage", "foreign: a message of 3 bytes that cannot be read", []byte("???")},
	} {
		simulateSubtest(t, planted.name, func(t *testing.T) {
			const topic = "copy"
			time.Sleep(time.Until(log[len(log)-1].Time)) // each simulation has its own clock
			f := &fleet{t, testutil.NewCluster(t)}
			f.copyTo(topic, shard, append(slices.Clone(log), testutil.Message{Key: []byte("orders"), Value: planted.value, Time: time.Now()}))
			code, out, errs := f.command("verify", "-log-topic", topic)
			assert.Equal(t, 1, code, errs)
			assert.Contains(t, out, fmt.Sprintf("  %s", planted.finding))
			assert.Contains(t, out, fmt.Sprintf("%d  ", len(log)), "the output should give the record's offset")
			assert.Contains(t, out, ": 1 finding in 1 record\n", "there should be no other finding")
			assert.Contains(t, errs, "verification failed: 1 finding in 1 record")
			code, out, _ = f.command("log", "-log-topic", topic, "-group", "orders", "-from", fmt.Sprint(len(log)))
			assert.Zero(t, code)
			assert.Contains(t, out, "VIOLATION: "+planted.finding)
		})
	}
}
