package test

import (
	"bytes"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestCompactionGapsAreSkippedAndLagReachesZero(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		for i := range 6 { // batches of four
			b.ProduceNumbered("t", 2, 4*i, 4)
		}
		left := map[int64]bool{
			2: true, 3: true, // the first batch lacks its beginning
			4: true, 7: true, // the second batch lacks its middle
			8: true, 9: true, // the third batch lacks its end
			16: true, 17: true, 18: true, 19: true, // the fourth batch is empty, and the fifth is complete
		} // the last batch is empty too
		for p := range int32(2) {
			b.OnBatch("t", p, func(batch []byte) []byte {
				return testutil.Compact(batch, func(offset int64) bool { return left[offset] })
			})
		}
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond}, "t")
		k, _ := readAll(t, c)
		eventually(t, "the remaining messages", func() bool { return k.Count() == 20 })
		for p := range int32(2) {
			assert.Equal(t, []int64{2, 3, 4, 7, 8, 9, 16, 17, 18, 19}, k.Offsets("t", p))
		}
		eventually(t, "no lag", func() bool { return c.Lag() == 0 })
		eventually(t, "the offset after the empty last batch to be committed to Kafka", func() bool {
			at0, _, _ := b.Committed(testGroup, "t", 0)
			at1, _, _ := b.Committed(testGroup, "t", 1)
			return at0 == 24 && at1 == 24
		})
	})
}

func TestCompactionGapIsCommittedOnlyAfterEarlierMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 4)
		b.ProduceNumbered("t", 1, 4, 4)
		b.OnBatch("t", 0, func(batch []byte) []byte {
			return testutil.Compact(batch, func(offset int64) bool { return offset == 1 })
		})
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "the partition", func() bool { return len(c.Stats().Partitions) == 1 })
		require.NoError(t, c.Flush(within(t, patience))) // This records offset 0 as the committed offset, before the consumer learns that compaction removed that record.
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.EqualValues(t, 1, msg.Offset)
		require.NoError(t, c.Flush(within(t, patience)))
		assert.LessOrEqual(t, m.State().Keys[0].Next, int64(1))
		require.NoError(t, msg.Commit())
		require.NoError(t, c.Flush(within(t, patience)))
		eventually(t, "the committed offset to reach the end", func() bool { return m.State().Keys[0].Next == 8 })
	})
}

func TestUnreadableBatchStopsOnlyItsPartitionUntilFixed(t *testing.T) {
	for name, what := range map[string]struct {
		change func([]byte) []byte
		is     error
	}{
		"checksum":             {func(b []byte) []byte { b[len(b)-1] ^= 1; return b }, records.ErrChecksum},
		"unknown codec":        {func(b []byte) []byte { b[22] |= 7; return testenv.FixChecksum(b) }, records.ErrCodec},
		"older format":         {func(b []byte) []byte { b[16] = 1; return b }, records.ErrMagic},
		"invalid record count": {func(b []byte) []byte { b[57] = 0xff; return testenv.FixChecksum(b) }, records.ErrMalformed},
		"broken snappy":        {func(b []byte) []byte { b[22] |= 2; return testenv.FixChecksum(b) }, records.ErrMalformed},
		"negative length":      {func(b []byte) []byte { copy(b[8:], []byte{0xff, 0xff, 0xff, 0xf0}); return b }, records.ErrMalformed},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			b.ProduceNumbered("t", 4, 10, 10)
			b.ProduceNumbered("t", 4, 20, 10)
			remove := b.OnBatch("t", 1, testenv.ChangeBatchAt(10, what.change))
			log, seen := testenv.CaptureLogs(t)
			began := time.Now()
			c := b.consumer(b.marshaler("a", marshal.WithLogger(log)), marshal.ConsumerOptions{RetryBackoffMax: 200 * time.Millisecond}, "t")
			k, p := readAll(t, c)
			eventually(t, "the other partitions and the messages before the bad batch", func() bool { return k.Count() == 100 })
			eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
			e := p.first()
			assert.Equal(t, marshal.PartitionError{Topic: "t", Partition: 1, Offset: 10, Err: e.Err}, *e)
			assert.ErrorIs(t, e, what.is)
			assert.Contains(t, e.Error(), "t/1 at offset 10")
			p.assertOneASecond(t, began)
			assert.EqualValues(t, 20, c.Lag())
			eventually(t, "a warning", func() bool { return seen.Has("warning", "t/1 cannot be read at offset 10") })
			remove()
			eventually(t, "the remaining messages", func() bool { return k.Count() == 120 })
			assert.Equal(t, upTo(30), k.Offsets("t", 1))
		})
	}
}

// A batch with a valid checksum may hold a malformed record. The consumer notices only when that record
// is due for delivery.
func TestUnreadableRecordStopsItsPartitionThereUntilFixed(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		b.ProduceNumbered("t", 4, 10, 10)
		b.ProduceNumbered("t", 4, 20, 10)
		remove := b.OnBatch("t", 1, testenv.ChangeBatchAt(10, func(b []byte) []byte {
			third := 61
			for range 2 {
				third += 1 + int(b[third]>>1)
			}
			b[third+3] = 0 // gives the third record the offset of the first
			return testenv.FixChecksum(b)
		}))
		began := time.Now()
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole, RetryBackoffMax: 200 * time.Millisecond}, "t")
		k, p := readAll(t, c)
		eventually(t, "the other partitions and the messages before the bad record", func() bool { return k.Count() == 102 })
		eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
		e := p.first()
		assert.Equal(t, marshal.PartitionError{Topic: "t", Partition: 1, Offset: 12, Err: e.Err}, *e)
		assert.ErrorIs(t, e, records.ErrMalformed)
		p.assertOneASecond(t, began)
		assert.EqualValues(t, 18, c.Lag())
		remove()
		eventually(t, "the remaining messages", func() bool { return k.Count() == 120 })
		assert.Equal(t, upTo(30), k.Offsets("t", 1))
	})
}

func TestUnreadableBatchIsRefetchedWithBackoff(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		b.OnBatch("t", 0, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))
		var asked atomic.Int64
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Observe: true, Count: -1, When: func(kmsg.Request) bool { asked.Add(1); return true }})
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{RetryBackoffMin: 10 * time.Millisecond, RetryBackoffMax: time.Second}, "t")
		_, p := readAll(t, c)
		eventually(t, "the partition error to be reported three times", func() bool { return p.count() >= 3 })
		assert.Less(t, asked.Load(), int64(30), "fetches must back off: 10, 20, 40 … 1,000 ms")
	})
}

func TestBatchOverMaxBatchBytesBlocksUntilRetentionDeletesIt(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 5)
		b.produceCompressed("t", 0, kgo.GzipCompression(), bytes.Repeat([]byte("a"), 500_000))
		b.ProduceNumbered("t", 2, 5, 5)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole, MaxBatchBytes: 100_000, RetryBackoffMax: 100 * time.Millisecond}, "t")
		k, p := readAll(t, c)
		eventually(t, "the partition error", func() bool { return p.count() >= 1 })
		assert.ErrorIs(t, p.first(), records.ErrTooLarge)
		assert.EqualValues(t, 5, p.first().Offset)
		eventually(t, "the other partition and the messages before the large batch", func() bool { return k.Count() == 15 })
		require.NoError(t, b.DeleteRecords("t", 0, 6))
		eventually(t, "the messages after the large batch", func() bool { return k.Count() == 20 })
		assert.Equal(t, []int64{0, 1, 2, 3, 4, 6, 7, 8, 9, 10}, k.Offsets("t", 0))
		eventually(t, "no lag", func() bool { return c.Lag() == 0 })
	})
}

func TestBatchesAndConsumeChannelContinueBesideABrokenPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		remove := b.OnBatch("t", 1, testenv.ChangeBatchAt(0, func(b []byte) []byte { b[len(b)-1] ^= 1; return b }))
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{RetryBackoffMax: 100 * time.Millisecond}, "t")
		got, failed := 0, 0
		for batch, err := range c.Batches(within(t, patience)) {
			if err != nil {
				var e *marshal.PartitionError
				require.ErrorAs(t, err, &e)
				failed++
			} else {
				got += len(batch.Messages)
				require.NoError(t, batch.Commit())
			}
			if got == 30 && failed > 0 {
				break
			}
		}
		b.ProduceNumbered("t", 4, 10, 5)
		ch := c.ConsumeChannel()
		for range 15 {
			require.NoError(t, (<-ch).Commit())
		}
		remove()
		for want := range int64(15) {
			msg := <-ch
			require.Equal(t, want, msg.Offset)
			require.NoError(t, msg.Commit())
		}
	})
}

// produceCompressed writes each value as a separate batch, which the broker serves compressed. A real
// producer would leave a short value uncompressed.
func (b *testEnv) produceCompressed(topic string, partition int32, codec kgo.CompressionCodec, values ...[]byte) {
	b.t.Helper()
	compressor, err := kgo.DefaultCompressor(codec)
	require.NoError(b.t, err)
	for _, v := range values {
		offset, err := b.Produce(topic, partition, testutil.Message{Value: v})
		require.NoError(b.t, err)
		if compressor == nil { // kgo.NoCompression
			continue
		}
		b.OnBatch(topic, partition, testenv.ChangeBatchAt(uint64(offset), func(batch []byte) []byte {
			payload, used := compressor.Compress(new(bytes.Buffer), batch[61:])
			assert.Positive(b.t, used, "the batch must have been compressed")
			return withPayload(byte(used), payload)(batch)
		}))
	}
}

func TestEveryCompressionCodecIsRead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		var want []string
		for i, codec := range []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
			v := strconv.Itoa(i) + string(bytes.Repeat([]byte(" again"), 1000))
			b.produceCompressed("t", 0, codec, []byte(v), []byte("short"))
			want = append(want, v, "short")
		}
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		for i := range want {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.Equal(t, want[i], string(msg.Value))
		}
	})
}

func TestRecordLargerThanFetchAndBufferLimitsIsDelivered(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 4, map[string]string{"max.message.bytes": "8388608"}))
		large := bytes.Repeat([]byte("x"), 3<<20) // more than MaxBytes, MaxBufferedBytes and the fetch limit per partition
		b.ProduceNumbered("t", 4, 0, 5)
		for p := range int32(2) {
			_, err := b.Produce("t", p, testutil.Message{Value: large})
			require.NoError(t, err)
		}
		b.ProduceNumbered("t", 4, 5, 5)
		k, p := readAll(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole, MaxBytes: 1 << 10, MaxBufferedBytes: 1 << 10, MaxWait: 50 * time.Millisecond}, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 42 })
		for p := range int32(4) {
			n := int64(10)
			if p < 2 {
				n++
			}
			assert.Equal(t, upTo(n), k.Offsets("t", p))
		}
		assert.Zero(t, p.count())
	})
}

func TestFetchAuthorizationErrorIsReportedAndRetried(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		h := b.Fault(kfake.Fault{Topic: "t", Partitions: []int32{2}, Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.TopicAuthorizationFailed, Count: -1})
		began := time.Now()
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{ClaimEntireTopic: whole, RetryBackoffMax: 100 * time.Millisecond}, "t")
		k, p := readAll(t, c)
		eventually(t, "the other partitions", func() bool { return k.Count() == 30 })
		eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
		assert.ErrorIs(t, p.first(), sarama.ErrTopicAuthorizationFailed)
		assert.EqualValues(t, 2, p.first().Partition)
		assert.Contains(t, p.first().Error(), "not authorized for the topic")
		p.assertOneASecond(t, began)
		h.Remove()
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
	})
}

func TestTopicAuthorizationErrorAtStartIsLoggedAndRetried(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		b.ProduceNumbered("u", 4, 0, 10)
		h := b.Fault(kfake.Fault{
			Topic: "t", Keys: []kmsg.Key{kmsg.Metadata, kmsg.Fetch, kmsg.ListOffsets}, Err: kerr.TopicAuthorizationFailed, Count: -1,
		})
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{}, "t", "u"))
		eventually(t, "the other topic", func() bool { return k.Count() == 40 })
		eventually(t, "a warning about the missing permission", func() bool { return seen.Has("warning", "not authorized for the topic") })
		assert.False(t, seen.Has("warning", "topic t does not exist"))
		h.Remove()
		eventually(t, "all messages", func() bool { return k.Count() == 80 })
	})
}

func TestStartOffsetAuthorizationErrorIsReportedAndRetried(t *testing.T) {
	for name, f := range map[string]kfake.Fault{
		"ListOffsets": {Topic: "t", Partitions: []int32{1}, Keys: []kmsg.Key{kmsg.ListOffsets}, Err: kerr.TopicAuthorizationFailed, Count: -1},
		"OffsetFetch": {Group: testGroup, Topic: "t", Partitions: []int32{1}, Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.TopicAuthorizationFailed, Count: -1},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			set := []kafka.Committed{{Topic: "t", Offset: 0, Metadata: "by hand"}} // the broker applies the OffsetFetch fault only if the group exists
			require.NoError(t, b.Client().CommitOffsets(within(t, patience), testGroup, set))
			h := b.Fault(f)
			began := time.Now()
			k, p := readAll(t, b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t"))
			eventually(t, "the other partitions", func() bool { return k.Count() == 30 })
			eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
			assert.ErrorIs(t, p.first(), sarama.ErrTopicAuthorizationFailed)
			assert.EqualValues(t, 1, p.first().Partition)
			p.assertOneASecond(t, began)
			h.Remove()
			eventually(t, "all messages", func() bool { return k.Count() == 40 })
		})
	}
}

func TestWhyReportsTheOffsetAfterACorruptBatch(t *testing.T) {
	const atMagic, atLastOffsetDelta, atCount = 16, 23, 57
	for name, at := range map[string]int{"record": 200, "magic": atMagic, "last offset delta": atLastOffsetDelta + 2, "count": atCount + 2} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			b.transact("t", 0, true, "first") // its marker has offset 1
			b.ProduceNumbered("t", 1, 0, 40)
			b.ProduceNumbered("t", 1, 40, 40)
			b.OnBatch("t", marshal.AllPartitions, testenv.ChangeBatchAt(2, func(b []byte) []byte { b[at] ^= 1; return b }))
			c, admin := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t"), b.admin()
			awaitText := func(want string) {
				require.EventuallyWithT(t, func(ct *assert.CollectT) {
					d, err := admin.Why(t.Context(), testGroup, "t", 0)
					require.NoError(ct, err)
					i := slices.IndexFunc(d.Problems, func(p marshal.Problem) bool { return p.Code == "failed" })
					require.NotEqual(ct, -1, i)
					assert.Regexp(ct, want+"$", d.Problems[i].Text)
				}, patience, 500*time.Millisecond)
			}
			awaitText("; do not seek yet, because messages before it are unfinished")
			got, _ := readAll(t, c)
			awaitText("; to pass it, seek to offset 42")

			require.NoError(t, c.Seek(within(t, patience), "t", 0, 42))
			b.WaitCommitted("t", 0, 82)
			assert.Equal(t, append([]int64{0}, upTo(82)[42:]...), got.Offsets("t", 0))
			awaitProblems(t, admin)
		})
	}
}
