package test

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestLateRecordsOfMembersAreNotForeign(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		left := b.marshaler("b")
		b.consumer(left, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return claimCount(left) == 4 })
		of := b.Records()
		left.Terminate()
		parked := b.marshaler("c")
		c := b.consumer(parked, marshal.ConsumerOptions{RestartGrace: time.Minute}, "t")
		eventually(t, "claims", func() bool { return claimCount(parked) == 4 })
		require.True(t, c.Terminate(false))
		parked.Terminate()
		of = append(of, b.Records()...)
		b.AppendRecords(of...) // Duplicate every record so far. Their authors have left, are waiting for a restart, or are still running.
		b.AppendRecords(nil)   // Add one foreign record, which no member could have written.
		b.ExpectForeign("the last one is foreign")
		eventually(t, "the foreign record to be counted", func() bool { return m.State().Foreign > 0 })
		assert.EqualValues(t, 1, m.State().Foreign)
		eventually(t, "a warning about the foreign record", func() bool { return seen.Has("warning", "cannot be read") })
	})
}

// A worker that received partitions in a handover commits their offsets after it has left. On a slow
// link, it meanwhile reads back a heartbeat that it wrote after its Leave.
func TestAMembersOwnRecordsAfterItsLeaveAreNotForeign(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 1)
		log, seen := testenv.CaptureLogs(t)
		link := b.NewLink(testenv.Gigabit, 300*time.Millisecond)
		start := func(client string) *marshal.Marshaler {
			m := b.marshaler(client, marshal.WithSaramaConfig(link.Config(client)), marshal.WithLogger(log), unhurried)
			collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			return m
		}
		for i := range 10 {
			first, second := start("a"), start("b")
			waitForBalance(t, 4, first, second)
			time.Sleep(2 * time.Second)
			go first.Terminate()
			time.Sleep(time.Duration(i) * 200 * time.Millisecond)
			require.NoError(t, second.Close(t.Context()))
			first.Terminate()
		}
		assert.Zero(t, seen.Count("warning", "another program"))
	})
}

// hostileEnv is a running group of two members, to whose coordination topic a test writes hostile records.
// Each partition starts with 10 messages, which the group has read.
type hostileEnv struct {
	*testEnv
	m, other *marshal.Marshaler
	events   *eventRecorder
	log      *testenv.Logs
	ca       *marshal.Consumer // m's consumer
	a, b     *testenv.Collector
	filled   int
}

// unhurried is a lease that outlasts the faults of most tests. On real sockets, it also outlasts the
// pauses of a busy machine.
var unhurried = marshal.WithLease(10*time.Second, 300*time.Millisecond)

func newHostileEnv(t *testing.T, options ...marshal.Option) *hostileEnv {
	t.Helper()
	b := newEnv(t, "t")
	log, seen := testenv.CaptureLogs(t)
	x := &hostileEnv{testEnv: b, m: b.marshaler("a", append(options, marshal.WithLogger(log))...), other: b.marshaler("b", options...), log: seen}
	o := marshal.ConsumerOptions{CommitInterval: 50 * time.Millisecond}
	x.ca = b.consumer(x.m, o, "t")
	x.a, x.b = collect(t, x.ca), collect(t, b.consumer(x.other, o, "t"))
	waitForBalance(t, 4, x.m, x.other)
	x.work()
	x.events = listen(t, x.m)
	return x
}

// work produces 10 more messages to each partition, and waits until the coordination topic shows them committed.
func (x *hostileEnv) work() {
	x.t.Helper()
	x.ProduceNumbered("t", 4, x.filled, 10)
	x.filled += 10
	eventually(x.t, "all committed offsets in the coordination topic", func() bool {
		s := x.m.State()
		return len(s.Keys) >= 4 && !slices.ContainsFunc(s.Keys, func(k marshal.KeyState) bool { return k.Topic == "t" && k.Partition < 4 && k.Next != int64(x.filled) })
	})
}

// assertUnharmed checks that no message was lost or redelivered, that no claim moved, and that a new
// member sees the same world state.
func (x *hostileEnv) assertUnharmed() {
	x.t.Helper()
	x.work()
	for p := range int32(4) {
		assert.Equal(x.t, upTo(int64(x.filled)), slices.Concat(x.a.Offsets("t", p), x.b.Offsets("t", p)))
	}
	assert.Empty(x.t, x.events.Of(marshal.ClaimLost, marshal.ClaimReleased, marshal.HandOutSuspended, marshal.MemberEvicted, marshal.MemberLeft, marshal.HistoryDiffers))
	late := x.marshaler("late")
	eventually(x.t, "the new member to have the same world state", func() bool {
		s, u := x.m.State(), late.State()
		return s.Offset == u.Offset && assert.ObjectsAreEqual(s.Keys, u.Keys)
	})
}

// awaitForeign waits until both members have counted n foreign records, and checks how they were reported.
func (x *hostileEnv) awaitForeign(n int64) {
	x.t.Helper()
	eventually(x.t, "both members to count all foreign records", func() bool { return x.m.State().Foreign == n && x.other.State().Foreign == n })
	eventually(x.t, "a ForeignRecord event", func() bool { return len(x.events.Of(marshal.ForeignRecord)) > 0 })
	assertForeignRecordsLoggedOnce(x.t, x.log)
}

// assertForeignRecordsLoggedOnce waits for a warning about foreign records, and checks that each reason
// is logged at most once.
func assertForeignRecordsLoggedOnce(t testing.TB, log *testenv.Logs) {
	t.Helper()
	require.True(t, log.WaitFor("warning", "another program writes"))
	for _, reason := range []string{"cannot be read", "has never joined", "from the original Marshal", "values that no member writes"} {
		lines := slices.DeleteFunc(log.Lines(), func(l string) bool {
			return !strings.Contains(l, "another program writes") || !strings.Contains(l, reason)
		})
		assert.LessOrEqual(t, len(lines), 1, "each reason may be logged only once a minute: %q", lines)
	}
}

// writeCompressed writes values to a group's shard with the group's name as the key. Each is a
// compressed batch of one record, which takes little room on the broker.
func (x *hostileEnv) writeCompressed(group string, values ...[]byte) {
	x.t.Helper()
	p := x.Kgo(kgo.ClientID("compressor"), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite(),
		kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerBatchMaxBytes(64<<20), kgo.ProducerLinger(0))
	defer p.Close()
	for _, v := range values {
		record := &kgo.Record{Topic: marshal.MarshalTopic, Partition: lease.ShardOf(group), Key: []byte(group), Value: v}
		require.NoError(x.t, p.ProduceSync(within(x.t, patience), record).FirstErr())
	}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

// nested returns a record whose protobuf messages are nested as deeply as n bytes allow.
func nested(n int) []byte {
	b, at := make([]byte, n), n
	for at > 16 {
		head := protowire.AppendVarint([]byte{byte(protowire.EncodeTag(7, protowire.BytesType))}, uint64(n-at))
		at -= len(head)
		copy(b[at:], head)
	}
	return append([]byte{wire.HeaderMark, wire.FirstVersion}, protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), b[at:])...)
}

// maxValueSize returns the size of the largest value that the broker accepts. It finds it by writing to
// another shard.
func (x *hostileEnv) maxValueSize() int {
	x.t.Helper()
	fits, not := 900_000, 2<<20
	for fits+1 < not {
		n := (fits + not) / 2
		_, err := x.Produce(marshal.MarshalTopic, lease.ShardOf("other")^1, testutil.Message{Key: []byte(testGroup), Value: make([]byte, n)})
		if err == nil {
			fits = n
		} else {
			not = n
		}
	}
	return fits
}

func TestHostileRecordsOfAnySizeAndShapeAreSkipped(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t, unhurried)
		x.ExpectForeign("the test writes hostile records")
		most := x.maxValueSize()
		require.Greater(t, most, 1_000_000)
		before := x.m.State()
		junk := [][]byte{
			randomBytes(1_000_000), make([]byte, 1_000_000), randomBytes(most), make([]byte, most), append([]byte{wire.HeaderMark, wire.FirstVersion}, randomBytes(most-2)...),
			nested(1000), nested(900_000), bytes.Repeat([]byte{wire.HeaderMark, wire.FirstVersion}, 400_000),
		}
		for range 1000 {
			junk = append(junk, append([]byte{wire.HeaderMark, wire.FirstVersion, byte(protowire.EncodeTag(1, protowire.BytesType)), 16}, randomBytes(200)...)) // a record whose author is a random instance ID
		}
		x.AppendRecords(junk...)
		x.writeCompressed(testGroup, make([]byte, 60<<20), append([]byte{wire.HeaderMark, wire.FirstVersion}, make([]byte, 12<<20)...)) // Only the 60 MiB value is too large to decompress.
		x.awaitForeign(int64(len(junk) + 1))
		assert.Equal(t, before.Keys, x.m.State().Keys)
		x.assertUnharmed()
	})
}

// The decoder reuses the buffers of earlier records. No writer may be able to make those buffers grow
// without limit, whether with valid records or with those of a non-member. Each record here takes a few
// bytes in the coordination topic but some MiB when decoded, and each in a different buffer.
func TestHostileRecordsLeaveNoMemoryBehind(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x := newHostileEnv(t, unhurried)
		x.ExpectForeign("the test writes hostile records")
		name := []byte("t")
		topic := protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), name))
		const size = 300_000
		record := func(content protowire.Number, body []byte) []byte {
			b := append([]byte{wire.HeaderMark, wire.FirstVersion}, protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), bytes.Repeat([]byte{7}, 16))...)
			b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.VarintType), 7)
			return protowire.AppendBytes(protowire.AppendTag(b, content, protowire.BytesType), body)
		}
		var records [][]byte
		for i := range 8 {
			place := func(field protowire.Number, one, large []byte) (body []byte) {
				for range i {
					body = protowire.AppendBytes(protowire.AppendTag(body, field, protowire.BytesType), one)
				}
				return protowire.AppendBytes(protowire.AppendTag(body, field, protowire.BytesType), large)
			}
			numbers := func(array protowire.Number) []byte {
				return protowire.AppendBytes(protowire.AppendTag(nil, array, protowire.BytesType), make([]byte, size/3))
			}
			small := topic[2:]
			records = append(records,
				record(3, place(7, nil, bytes.Repeat(topic, size/len(topic)))),                                    // Interests of a Join
				record(4, place(1, small, slices.Concat(small, numbers(3), numbers(4), numbers(5)))),              // topics of a Heartbeat
				record(6, place(1, small, slices.Concat(small, numbers(5), numbers(6)))),                          // partitions of a Release
				record(5, bytes.Repeat(topic, size/len(topic))), record(8, bytes.Repeat([]byte{0x0a, 0}, size/2))) // Claim, Evict
		}
		x.writeCompressed(testGroup, records[:5]...)
		x.awaitForeign(5)
		before := testenv.LiveHeap()
		x.writeCompressed(testGroup, records[5:]...)
		eventually(t, "both members to count all foreign records", func() bool {
			return x.m.State().Foreign == int64(len(records)) && x.other.State().Foreign == int64(len(records))
		})
		grown := testenv.LiveHeap() - before
		t.Logf("%d KiB more after %d records of %d bytes", grown>>10, len(records)-5, size)
		assert.Less(t, grown, int64(64<<20))
		x.assertUnharmed()
	})
}

// appendOversizedBatch writes a batch to the group's shard that decompresses to more than a reader accepts.
func (b *testEnv) appendOversizedBatch() {
	b.t.Helper()
	producer := b.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(2*coordlog.MaxBatchBytes),
		kgo.ProducerBatchCompression(kgo.GzipCompression().WithLevel(gzip.BestSpeed)))
	record := &kgo.Record{Topic: marshal.MarshalTopic, Partition: lease.ShardOf(testGroup), Key: []byte(testGroup), Value: make([]byte, coordlog.MaxBatchBytes+1)}
	require.NoError(b.t, producer.ProduceSync(within(b.t, patience), record).FirstErr())
}

func TestClusterLogReportsAnOversizedCoordinationBatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWithOwner(t)
		b.ExpectForeign("the batch is too large to be a member's")
		b.appendOversizedBatch()
		records := b.log(b.readOnlyCluster(), testGroup)
		require.Len(t, records, 3)
		require.Len(t, records[2].Findings, 1)
		assert.Contains(t, records[2].Findings[0], "record batch at offset 2")
	})
}

func TestMemberWarnsWhenItSkipsAnOversizedCoordinationBatch(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.SkipAudit = "the batch is too large to be a member's"
		log, seen := testenv.CaptureLogs(t)
		b.marshaler("a", unhurried, marshal.WithLogger(log))
		b.appendOversizedBatch()
		eventually(t, "the warning", func() bool { return seen.Has("warning", "skipping a batch that cannot be read") })
	})
}
