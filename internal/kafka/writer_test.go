package kafka

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// newKgo returns a franz-go client for reading, which the caller must close.
func newKgo(t *testing.T, k *kfake.Cluster, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(k.ListenAddrs()...), kgo.Dialer(memnet.Of(t).DialContext),
		kgo.FetchMaxWait(50*time.Millisecond), kgo.WithDecompressor(simulatedDecompressor{}))...)
	require.NoError(t, err)
	return client
}

// simulatedDecompressor is franz-go's decompressor, except for zstd. franz-go closes its zstd decoders in
// a finalizer, and that is fatal if their channels belong to a simulated test.
type simulatedDecompressor struct{}

func (simulatedDecompressor) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if codec != kgo.CodecZstd {
		return kgo.DefaultDecompressor().Decompress(src, codec)
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	return decoder.DecodeAll(src, nil)
}

// readBack reads n records with franz-go.
func readBack(t *testing.T, k *kfake.Cluster, n int, topics ...string) (all []*kgo.Record) {
	t.Helper()
	client := newKgo(t, k, kgo.ConsumeTopics(topics...))
	defer client.Close()
	for ctx := within(t, time.Minute); len(all) < n; {
		fetches := client.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		all = append(all, fetches.Records()...)
	}
	require.Len(t, all, n)
	return all
}

func writeAll(t *testing.T, w *Writer, records ...Record) {
	t.Helper()
	w.Write(t.Context(), records)
	for i := range records {
		require.NoError(t, records[i].Err, "record %d", i)
	}
}

func writeOne(t *testing.T, w *Writer, r Record) error {
	records := []Record{r}
	w.Write(t.Context(), records)
	return records[0].Err
}

// recordFor returns a record whose key belongs to a partition of topic t.
func recordFor(partition, partitions int32) Record {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, i); partitionFor(key, partitions) == partition {
			return Record{Topic: "t", Key: key}
		}
	}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func countRequests(k *kfake.Cluster, key kmsg.Key) *atomic.Int32 {
	n := new(atomic.Int32)
	control(k, key, func(kmsg.Request) kmsg.Response { n.Add(1); return nil })
	return n
}

func firstBatch(req kmsg.Request) (b kmsg.RecordBatch) {
	_ = b.ReadFrom(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
	return b
}

func TestWriterPartitionsLikeJavaAndKeepsOrder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3), kfake.SeedTopics(7, "a", "b"))
		control(k, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
			assert.EqualValues(t, 11, req.GetVersion())
			assert.EqualValues(t, -1, req.(*kmsg.ProduceRequest).Acks)
			return nil
		})
		var records []Record
		for i := range 400 {
			records = append(records, Record{Topic: []string{"a", "b"}[i%2], Key: randomBytes(i % 41), Value: fmt.Appendf(nil, "%020000d", i)})
		}
		writeAll(t, dial(t, nil, k.ListenAddrs()...).NewWriter(), records...)
		latest := map[topicPartition][]byte{}
		for _, r := range readBack(t, k, len(records), "a", "b") {
			require.NotNil(t, r.Key)
			assert.EqualValues(t, kgo.StickyKeyPartitioner(nil).ForTopic(r.Topic).Partition(r, 7), r.Partition, "key %x", r.Key)
			tp := topicPartition{r.Topic, r.Partition}
			assert.Positive(t, bytes.Compare(r.Value, latest[tp]))
			latest[tp] = r.Value
		}
	})
}

func TestWriterKeepsHeadersAndNulls(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		began := time.Now().Truncate(time.Millisecond)
		headers := []sarama.RecordHeader{{Key: []byte("a"), Value: []byte("1")}, {Key: []byte("a")}, {Value: []byte{}}}
		writeAll(t, dial(t, nil, k.ListenAddrs()...).NewWriter(), Record{Topic: "t", Headers: headers}, Record{Topic: "t", Key: []byte{}, Value: []byte{}})
		got := readBack(t, k, 2, "t")
		assert.Equal(t, []kgo.RecordHeader{{Key: "a", Value: []byte("1")}, {Key: "a"}, {Value: []byte{}}}, got[0].Headers)
		assert.Equal(t, [][]byte{nil, nil, {}, {}}, [][]byte{got[0].Key, got[0].Value, got[1].Key, got[1].Value})
		assert.WithinRange(t, got[0].Timestamp, began, time.Now())
	})
}

func TestWriterSplitsBatchesAndRejectsOnlyWhatCannotFit(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		require.NoError(t, k.CreateTopic("t", 1, map[string]string{"max.message.bytes": "1000"}))
		records := make([]Record, 30)
		for i := range records {
			records[i] = Record{Topic: "t", Key: []byte{byte(i)}, Value: randomBytes(200)}
		}
		records[11].Value = randomBytes(2000)
		w := dial(t, nil, k.ListenAddrs()...).NewWriter()
		w.Write(t.Context(), records)
		assert.ErrorIs(t, records[11].Err, ErrTooLarge)
		assert.ErrorContains(t, records[11].Err, "max.message.bytes")
		assert.True(t, Rejected(records[11].Err))
		assert.Empty(t, w.failed)
		records = slices.Delete(records, 11, 12)
		for i, r := range readBack(t, k, len(records), "t") {
			assert.NoError(t, records[i].Err)
			assert.Equal(t, records[i].Key, r.Key)
		}
	})
}

func TestWriterCompressesARecordThatIsTooLarge(t *testing.T) {
	const gzipCodec, zstdCodec = 1, 4
	text := bytes.Repeat([]byte("a line of text\n"), 100_000)
	old := kversion.Stable()
	old.SetMaxKeyVersion(int16(kmsg.Produce), 6)
	for name, c := range map[string]struct {
		value      []byte
		options    []kfake.Opt
		refuseZstd bool
		codec      uint8
	}{
		"text":                  {value: text, codec: zstdCodec},
		"distant repetition":    {value: bytes.Repeat(randomBytes(500_000), 3), codec: zstdCodec},
		"above a request limit": {value: make([]byte, maxUncompressedBytes), codec: zstdCodec},
		"Produce before v7":     {value: text, options: []kfake.Opt{kfake.MaxVersions(old)}, codec: gzipCodec},
		"broker without zstd":   {value: text, refuseZstd: true, codec: gzipCodec},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, append(c.options, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))...)
			control(k, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
				b := firstBatch(req)
				assert.Less(t, len(b.Records), maxUncompressedBytes)
				if c.refuseZstd && b.Attributes == zstdCodec {
					return produceResponse(req, kerr.UnsupportedCompressionType.Code)
				}
				return nil
			})
			writeAll(t, dial(t, nil, k.ListenAddrs()...).NewWriter(), Record{Topic: "t", Value: c.value}, Record{Topic: "t"})
			got := readBack(t, k, 2, "t")
			assert.True(t, bytes.Equal(c.value, got[0].Value))
			assert.Equal(t, []uint8{c.codec, 0}, []uint8{got[0].Attrs.CompressionType(), got[1].Attrs.CompressionType()})
		})
	}
}

func TestWriterRejectsOnlyTheRecordsThatACompactedTopicRefuses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, named := range []bool{true, false} {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
			control(k, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
				resp := produceResponse(req, kerr.InvalidRecord.Code).(*kmsg.ProduceResponse)
				p := &resp.Topics[0].Partitions[0]
				for i, r := range recordsOf(t, req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records) {
					if r == fmt.Sprint(i, " =") {
						p.ErrorRecords = append(p.ErrorRecords, kmsg.ProduceResponseTopicPartitionErrorRecord{RelativeOffset: int32(i)})
					}
				}
				if len(p.ErrorRecords) == 0 {
					return nil
				}
				if !named {
					p.ErrorCode, p.ErrorRecords = kerr.CorruptMessage.Code, nil
				}
				return resp
			})
			all := []Record{{Topic: "t"}, {Topic: "t", Key: []byte("a")}, {Topic: "t"}, {Topic: "t", Key: []byte("b")}}
			c := dial(t, nil, k.ListenAddrs()...)
			c.NewWriter().Write(t.Context(), all)
			for _, r := range all {
				assert.Equal(t, r.Key == nil, Rejected(r.Err), r.Err)
			}
			assert.Equal(t, []string{"0 a=", "1 b="}, read(t, c, "t", 0))
		}
	})
}

func TestWriterBacksOffWithoutReconnectingWhileWritesAreRefused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(8, "t"))
		w := dial(t, nil, k.ListenAddrs()...).NewWriter()
		w.backoff = Backoff{Min: time.Hour, Max: 8 * time.Hour}
		produces, connections := countRequests(k, kmsg.Produce), memnet.Of(t).Dials()
		fault := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: kerr.TopicAuthorizationFailed, Count: -1})
		for round := range 3 {
			for i := range int32(50) {
				err := writeOne(t, w, recordFor(i%8, 8))
				require.ErrorContains(t, err, "grant Write on topic t")
				require.False(t, Rejected(err))
			}
			assert.EqualValues(t, round+1, produces.Load())
			assert.Greater(t, w.RetryIn(), 50*time.Minute<<round)
			w.retryAt = time.Now()
		}
		fault.Remove()
		writeAll(t, w, recordFor(0, 8))
		assert.Equal(t, connections, memnet.Of(t).Dials())
	})
}

func TestWriterFailsOnlyTheKeysOfALeaderlessPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "t"))
		c := dial(t, nil, k.ListenAddrs()...)
		resp, err := c.sendToAny(t.Context(), kmsg.NewPtrMetadataRequest(), 4, 12)
		require.NoError(t, err)
		metadata := resp.(*kmsg.MetadataResponse)
		for i := range metadata.Topics[0].Partitions {
			if p := &metadata.Topics[0].Partitions[i]; p.Partition == 0 {
				p.Leader, p.ErrorCode = -1, kerr.LeaderNotAvailable.Code
			}
		}
		var elected atomic.Bool
		control(k, kmsg.Metadata, func(kmsg.Request) kmsg.Response {
			if elected.Load() {
				return nil
			}
			return metadata
		})
		w := c.NewWriter()
		for range 10 {
			records := []Record{recordFor(0, 2), recordFor(1, 2), {Topic: "t"}}
			w.Write(t.Context(), records)
			assert.ErrorIs(t, records[0].Err, ErrNotLeader)
			assert.NoError(t, records[1].Err)
			assert.NoError(t, records[2].Err, "a record without a key must avoid the leaderless partition")
		}
		elected.Store(true)
		w.retryAt = time.Now()
		writeAll(t, w, recordFor(0, 2))
	})
}

func TestWriteSurvivesAMovedLeaderOrAClosedConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 3)
		w := k.client.NewWriter()
		for i := range int32(6) {
			require.NoError(t, k.MoveTopicPartition("t", 0, i%3))
			writeAll(t, w, recordFor(0, minSessionPartitions))
		}
		memnet.Of(t).Cut()
		writeAll(t, w, recordFor(0, minSessionPartitions))
	})
}

func TestWriteMovesFromASilentLeaderToItsReplacement(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		// The timeouts cannot end the request to the silent broker.
		w := dial(t, withReadTimeout(time.Hour), k.ListenAddrs()[0]).NewWriter()
		writeAll(t, w, recordFor(0, minSessionPartitions))
		silent := k.ListenAddrs()[0]
		k.wire.intercept(func(c net.Conn, _ int16, _ []byte) bool { return c.LocalAddr().String() == silent })
		require.NoError(t, k.MoveTopicPartition("t", 0, 1))
		records := []Record{recordFor(0, minSessionPartitions)}
		w.Write(within(t, time.Minute), records)
		assert.NoError(t, records[0].Err)
	})
}

func TestWriterRepeatsAnOverdueRequestOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		produces := countRequests(k.Cluster, kmsg.Produce)
		w := dial(t, withReadTimeout(time.Hour), k.ListenAddrs()...).NewWriter()
		answered := make(chan struct{})
		answer := sync.OnceFunc(func() { close(answered) })
		defer answer()
		k.wire.intercept(func(_ net.Conn, key int16, _ []byte) bool {
			if key == int16(kmsg.Produce) {
				<-answered
			}
			return false
		})
		// A delay is reported every IOLimit. Any further repetition of the request would be sent at the
		// same interval.
		var reports atomic.Int32
		ctx := OnDelay(within(t, time.Minute), func(error) {
			if reports.Add(1) >= 3 && produces.Load() >= 2 {
				answer()
			}
		})
		records := []Record{recordFor(0, minSessionPartitions)}
		w.Write(ctx, records)
		assert.NoError(t, records[0].Err)
		assert.EqualValues(t, 2, produces.Load())
	})
}

func TestWriterWaitsOutAThrottle(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		var sentAt []time.Time
		control(k, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
			sentAt = append(sentAt, time.Now())
			resp := produceResponse(req, 0).(*kmsg.ProduceResponse)
			resp.ThrottleMillis = 90_000
			return resp
		})
		w := dial(t, nil, k.ListenAddrs()...).NewWriter()
		writeAll(t, w, Record{Topic: "t"})
		assert.Equal(t, 90*time.Second, w.sender.throttle())
		writeAll(t, w, Record{Topic: "t"})
		require.Len(t, sentAt, 2)
		assert.Equal(t, 90*time.Second, sentAt[1].Sub(sentAt[0]))
	})
}

func TestWriterAdaptsToACreatedGrownOrRecreatedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.AllowAutoTopicCreation())
		c := dial(t, nil, k.ListenAddrs()...)
		w := c.NewWriter()
		err := writeOne(t, w, Record{Topic: "t"})
		assert.ErrorIs(t, err, ErrUnknownTopic)
		assert.ErrorAs(t, err, new(*TopicError))

		require.NoError(t, k.CreateTopic("t", 1, nil))
		w.retryAt = time.Now()
		writeAll(t, w, Record{Topic: "t"})

		grow := &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "t", Count: 4}}}
		_, err = c.sendToAny(t.Context(), grow, 0, 3)
		require.NoError(t, err)
		w.topics["t"] = writerTopic{partitions: 1, expires: time.Now().Add(-time.Second)}
		writeAll(t, w, recordFor(3, 4))
		assert.True(t, slices.ContainsFunc(readBack(t, k, 2, "t"), func(r *kgo.Record) bool { return r.Partition == 3 }))

		require.NoError(t, k.DeleteTopic("t"))
		require.NoError(t, k.CreateTopic("t", 1, nil))
		writeAll(t, w, recordFor(3, 4))
	})
}

func TestWriterFailsARecordThatTheResponseOmits(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		control(k, kmsg.Produce, kmsg.Request.ResponseKind)
		assert.ErrorIs(t, writeOne(t, dial(t, nil, k.ListenAddrs()...).NewWriter(), Record{Topic: "t"}), ErrIncomplete)
	})
}
