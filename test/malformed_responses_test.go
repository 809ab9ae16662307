package test

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
	"math"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// These tests cover malformed record batches, and invalid or stale metadata.

// withPayload returns a function that rewrites a record batch: it sets the compression codec and
// replaces the records with payload.
func withPayload(codec byte, payload []byte) func([]byte) []byte {
	return func(b []byte) []byte {
		b = append(b[:61:61], payload...)
		b[22] = b[22]&^7 | codec
		binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
		return testenv.FixChecksum(b)
	}
}

// compressZeros compresses n zero bytes with the writer that open returns.
func compressZeros(t *testing.T, n int, open func(io.Writer) io.WriteCloser) []byte {
	t.Helper()
	var b bytes.Buffer
	w := open(&b)
	zeros := make([]byte, 1<<20)
	for ; n > 0; n -= len(zeros) {
		_, err := w.Write(zeros[:min(n, len(zeros))])
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func TestHostileBatchesStopOnlyTheirPartitionAndBoundMemory(t *testing.T) {
	const size, limit = 64 << 20, 1 << 20
	for name, c := range map[string]struct {
		change func(t *testing.T) func([]byte) []byte
		is     error
	}{
		"gzip bomb": {func(t *testing.T) func([]byte) []byte {
			return withPayload(1, compressZeros(t, size, func(w io.Writer) io.WriteCloser { z, _ := gzip.NewWriterLevel(w, gzip.BestSpeed); return z }))
		}, records.ErrTooLarge},
		"snappy bomb": {func(*testing.T) func([]byte) []byte {
			return withPayload(2, s2.EncodeSnappy(nil, make([]byte, 60<<20)))
		}, records.ErrTooLarge},
		"lz4 bomb": {func(t *testing.T) func([]byte) []byte {
			return withPayload(3, compressZeros(t, size, func(w io.Writer) io.WriteCloser { return lz4.NewWriter(w) }))
		}, records.ErrTooLarge},
		"zstd bomb": {func(t *testing.T) func([]byte) []byte {
			return withPayload(4, compressZeros(t, size, func(w io.Writer) io.WriteCloser { z, _ := zstd.NewWriter(w); return z }))
		}, records.ErrTooLarge},
		"snappy that claims a GiB": {func(*testing.T) func([]byte) []byte {
			return withPayload(2, append(binary.AppendUvarint(nil, 1<<30), "no such thing"...))
		}, records.ErrMalformed},
		"lz4 that claims 2^62 bytes": {func(*testing.T) func([]byte) []byte {
			return withPayload(3, []byte{4, 0x22, 0x4d, 0x18, 0x68, 0x40, 0, 0, 0, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 0})
		}, records.ErrMalformed},
		"zstd that claims 2^62 bytes": {func(*testing.T) func([]byte) []byte {
			return withPayload(4, []byte{0x28, 0xb5, 0x2f, 0xfd, 0xe0, 0, 0, 0, 0, 0, 0, 0, 0x40, 1, 0, 0})
		}, records.ErrMalformed},
		"2^31-1 records in few bytes": {func(*testing.T) func([]byte) []byte {
			return func(b []byte) []byte {
				binary.BigEndian.PutUint32(b[57:], math.MaxInt32)
				return testenv.FixChecksum(b)
			}
		}, records.ErrMalformed},
		"-1 records": {func(*testing.T) func([]byte) []byte {
			return func(b []byte) []byte {
				binary.BigEndian.PutUint32(b[57:], math.MaxUint32)
				return testenv.FixChecksum(b)
			}
		}, records.ErrMalformed},
		"2^31-1 headers in a record": {func(*testing.T) func([]byte) []byte {
			record := binary.AppendVarint([]byte{0, 0, 0, 1, 1}, math.MaxInt32) // attributes, time, offset, no key, no value
			payload := append(binary.AppendVarint(nil, int64(len(record))), record...)
			return func(b []byte) []byte {
				binary.BigEndian.PutUint32(b[57:], 1)
				return withPayload(0, payload)(b)
			}
		}, records.ErrMalformed},
		"a record of -1 bytes": {func(*testing.T) func([]byte) []byte {
			return func(b []byte) []byte {
				binary.BigEndian.PutUint32(b[57:], 1)
				return withPayload(0, append(binary.AppendVarint(nil, -1), make([]byte, 20)...))(b)
			}
		}, records.ErrMalformed},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 2, nil))
			for from := 0; from < 30; from += 10 {
				b.ProduceNumbered("t", 2, from, 10)
			}
			b.OnBatch("t", 1, testenv.ChangeBatchAt(10, c.change(t)))
			before := testenv.LiveHeap()
			consumer := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxBatchBytes: limit, RetryBackoffMax: 100 * time.Millisecond}, "t")
			k, p := readAll(t, consumer)
			eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
			e := p.first()
			assert.Equal(t, marshal.PartitionError{Topic: "t", Partition: 1, Offset: 10, Err: e.Err}, *e)
			assert.ErrorIs(t, e, c.is)
			eventually(t, "the other partition and the messages before the bad batch", func() bool { return k.Count() == 40 })
			assert.Less(t, testenv.LiveHeap()-before, int64(limit+24<<20))
			require.NoError(t, consumer.Seek(within(t, patience), "t", 1, 20))
			eventually(t, "the messages after the bad batch", func() bool { return k.Count() == 50 })
			assert.Equal(t, append(upTo(10), 20, 21, 22, 23, 24, 25, 26, 27, 28, 29), k.Offsets("t", 1))
			assert.Equal(t, upTo(30), k.Offsets("t", 0))
		})
	}
}

// falsifyMetadata makes the broker build a correct Metadata response, pass it to falsify, and send the
// result. served counts those responses, and stop restores normal behaviour.
func (b *testEnv) falsifyMetadata(falsify func(*kmsg.MetadataResponse)) (served *atomic.Int64, stop func()) {
	b.t.Helper()
	served = new(atomic.Int64)
	topics := map[string]kmsg.MetadataResponseTopic{}
	for _, name := range []string{marshal.MarshalTopic, "t"} {
		info := b.Kfake().TopicInfo(name)
		topic := kmsg.NewMetadataResponseTopic()
		topic.Topic, topic.TopicID = new(name), info.TopicID
		for _, p := range b.Kfake().PartitionInfos(name) {
			part := kmsg.NewMetadataResponseTopicPartition()
			part.Partition, part.Leader, part.LeaderEpoch = p.Partition, p.Leader, p.Epoch
			part.Replicas, part.ISR = []int32{p.Leader}, []int32{p.Leader}
			topic.Partitions = append(topic.Partitions, part)
		}
		topics[name] = topic
	}
	addrs := b.Addrs()
	var over atomic.Bool
	b.Kfake().ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		if over.Load() {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.MetadataResponse)
		for id, addr := range addrs {
			host, port, _ := net.SplitHostPort(addr)
			at := kmsg.NewMetadataResponseBroker()
			n, _ := strconv.Atoi(port)
			at.NodeID, at.Host, at.Port = int32(id), host, int32(n)
			resp.Brokers = append(resp.Brokers, at)
		}
		for _, of := range req.(*kmsg.MetadataRequest).Topics {
			topic := topics[*of.Topic]
			topic.Partitions = append([]kmsg.MetadataResponseTopicPartition(nil), topic.Partitions...)
			resp.Topics = append(resp.Topics, topic)
		}
		falsify(resp)
		served.Add(1)
		return resp, nil, true
	})
	return served, func() { over.Store(true) }
}

// Invalid metadata for topic t may disturb a member only while the broker keeps sending it. Afterwards
// the consumer resumes, and no message is lost.
func TestConsumerRecoversFromInvalidMetadata(t *testing.T) {
	ofT := func(falsify func(*kmsg.MetadataResponseTopic)) func(*kmsg.MetadataResponse) {
		return func(r *kmsg.MetadataResponse) {
			for i := range r.Topics {
				if *r.Topics[i].Topic == "t" {
					falsify(&r.Topics[i])
				}
			}
		}
	}
	leader := func(id int32) func(*kmsg.MetadataResponse) {
		return ofT(func(t *kmsg.MetadataResponseTopic) {
			for i := range t.Partitions {
				t.Partitions[i].Leader = id
			}
		})
	}
	for name, falsify := range map[string]func(*kmsg.MetadataResponse){
		"leader -1":                      leader(-1),
		"leader -2147483648":             leader(math.MinInt32),
		"leaders that have no address":   leader(4711),
		"no partitions":                  ofT(func(t *kmsg.MetadataResponseTopic) { t.Partitions = nil }),
		"a gap in the partition numbers": ofT(func(t *kmsg.MetadataResponseTopic) { t.Partitions[3].Partition = 2_000_000_000 }),
		"a negative partition number":    ofT(func(t *kmsg.MetadataResponseTopic) { t.Partitions[0].Partition = -1 }),
		"a duplicate partition number":   ofT(func(t *kmsg.MetadataResponseTopic) { t.Partitions[0].Partition = 1 }),
		"3,000 partitions": ofT(func(t *kmsg.MetadataResponseTopic) {
			for id := int32(len(t.Partitions)); id < 3000; id++ {
				p := t.Partitions[0]
				p.Partition = id
				t.Partitions = append(t.Partitions, p)
			}
		}),
		"hosts that do not exist": func(r *kmsg.MetadataResponse) {
			for i := range r.Brokers {
				r.Brokers[i].Host, r.Brokers[i].Port = strings.Repeat("no.such.host.", 20), math.MaxInt32
			}
		},
		"no brokers": func(r *kmsg.MetadataResponse) { r.Brokers = nil },
		"10,000 brokers": func(r *kmsg.MetadataResponse) {
			for id := range int32(10_000) {
				at := kmsg.NewMetadataResponseBroker()
				at.NodeID, at.Host, at.Port = 10+id, "no.such.host", -1-id // with a valid port, the name would be looked up
				r.Brokers = append(r.Brokers, at)
			}
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			m := b.marshaler("a", marshal.WithSaramaConfig(b.Config("a")))
			k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			eventually(t, "all messages", func() bool { return k.Count() == 40 })
			served, stop := b.falsifyMetadata(falsify)
			eventually(t, "four invalid metadata responses", func() bool { return served.Load() >= 4 })
			stop()
			b.Faults().Kill("a")
			b.ProduceNumbered("t", 4, 10, 10)
			eventually(t, "all messages after the metadata has recovered", func() bool { return k.Count() >= 80 })
			for p := range int32(4) {
				assert.Equal(t, upTo(20), k.Offsets("t", p))
			}
		})
	}
}

// A broker that has lost contact with the cluster returns stale metadata. The member checks with the
// partition leaders, which have current information.
func TestStaleMetadataDoesNotEndClaimsOrRepeatMessages(t *testing.T) {
	ofT := func(change func(*kmsg.MetadataResponseTopic)) func(*kmsg.MetadataResponse) {
		return func(r *kmsg.MetadataResponse) {
			for i := range r.Topics {
				if *r.Topics[i].Topic == "t" {
					change(&r.Topics[i])
				}
			}
		}
	}
	var old [16]byte
	for name, falsify := range map[string]func(*kmsg.MetadataResponseTopic){
		"unknown topic": func(r *kmsg.MetadataResponseTopic) {
			r.ErrorCode, r.Partitions = kerr.UnknownTopicOrPartition.Code, nil
		},
		"fewer partitions":            func(r *kmsg.MetadataResponseTopic) { r.Partitions = r.Partitions[:2] },
		"previous topic ID":           func(r *kmsg.MetadataResponseTopic) { r.TopicID = old },
		"topic ID that never existed": func(r *kmsg.MetadataResponseTopic) { r.TopicID = [16]byte{47, 11} },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			old = b.Kfake().TopicInfo("t").TopicID
			require.NoError(t, b.RecreateTopic("t", 4, nil))
			b.ProduceNumbered("t", 4, 0, 10)
			m := b.marshaler("a", unhurried, marshal.WithSaramaConfig(b.Config("a")))
			c := b.consumer(m, marshal.ConsumerOptions{}, "t")
			k := collect(t, c)
			eventually(t, "all messages", func() bool { return k.Count() == 40 })
			before := epochs(m)
			served, stop := b.falsifyMetadata(ofT(falsify))
			eventually(t, "three stale metadata responses", func() bool { return served.Load() >= 3 })
			b.ProduceNumbered("t", 4, 10, 1)
			eventually(t, "delivery to continue despite the stale metadata", func() bool { return k.Count() == 44 })
			late := b.marshaler("b", unhurried, marshal.WithSaramaConfig(b.Config("b"))) // this late joiner can compare the stale response only with the group's committed offsets
			assert.Equal(t, before, epochs(m), "no claim may end")                       // checked first, because a partition moves once the late joiner subscribes
			k2 := collect(t, b.consumer(late, marshal.ConsumerOptions{MaximumClaims: 1}, "t"))
			stop()
			b.ProduceNumbered("t", 4, 11, 9)
			eventually(t, "all messages", func() bool { return k.Count()+k2.Count() >= 80 })
			require.NoError(t, c.Flush(within(t, patience)))
			assert.Equal(t, 80, k.Count()+k2.Count(), "each message must be delivered once")
			assert.Zero(t, c.Stats().Losses)
			m.Terminate()
			eventually(t, "the remaining member to own a partition", func() bool { return claimCount(late) == 1 })
		})
	}
}
