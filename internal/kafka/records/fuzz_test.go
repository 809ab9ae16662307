package records

import (
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// FuzzReader reads any bytes, with the checksum mended where there is a header, so that what lies behind it is reached.
func FuzzReader(f *testing.F) {
	seeds(f)
	f.Fuzz(func(t *testing.T, raw []byte, from int64, committed bool, producer int64) {
		o := Options{Topic: "topic", From: max(from, 0), ReadCommitted: committed, Aborted: []Aborted{{producer, 0}}, MaxBatchBytes: fuzzLimit}
		for _, in := range [][]byte{raw, mended(raw)} {
			var r Reader
			readAllMessages(t, &r, in, o)
			for tries := 0; r.Err() != nil; tries++ {
				require.LessOrEqual(t, tries, len(in), "Skip gets on")
				before := r.Next()
				r.Skip()
				require.GreaterOrEqual(t, r.Next(), before)
				for {
					n, ok := r.NextBatch()
					if !ok {
						break
					}
					require.LessOrEqual(t, n, max(fuzzLimit, len(in))/minRecord)
					require.LessOrEqual(t, r.Size(), max(fuzzLimit, len(in)))
					for range n {
						if !r.Record(new(sarama.ConsumerMessage)) {
							break
						}
					}
				}
			}
		}
	})
}

// FuzzReaderBesideOthers: of any batch franz-go and sarama read what we read, unless they find a fault. Where we find one, franz-go, which
// ends the batch there in silence, has read the same up to it.
func FuzzReaderBesideOthers(f *testing.F) {
	seeds(f)
	f.Fuzz(func(t *testing.T, raw []byte, _ int64, committed bool, producer int64) {
		in, _, _ := cutBatch(mended(raw))
		o := Options{Topic: "topic", Partition: 1, ReadCommitted: committed, MaxBatchBytes: fuzzLimit}
		if committed {
			o.Aborted = []Aborted{{producer, 0}}
		}
		var r Reader
		ours := plain(readAllMessages(t, &r, in, o))
		if len(ours) == 0 || r.Err() != nil && r.attrs&attrCodec != 0 {
			return // they would decompress whatever it is, without a limit
		}
		franz, err := franzReads(in, o)
		if err == nil {
			if r.Err() != nil {
				require.GreaterOrEqual(t, len(franz), len(ours), "before %v", r.Err())
				franz = franz[:len(ours)]
			}
			sameMessages(t, plain(franz), ours)
		}
		if theirs, err := saramaReads(t, in, 0); err == nil && r.Err() == nil {
			sameMessages(t, plain(theirs), ours)
		}
	})
}

// plain leaves out of messages what each client makes something else of where it is absurd: times, and header keys that are null.
func plain(ms []*sarama.ConsumerMessage) []*sarama.ConsumerMessage {
	for _, m := range ms {
		m.Timestamp = time.Time{}
		for _, h := range m.Headers {
			h.Key = append([]byte{}, h.Key...)
		}
	}
	return ms
}

// fuzzLimit is the largest batch, decompressed, that is read.
const fuzzLimit = 1 << 20

func seeds(f *testing.F) {
	for _, p := range packers {
		raw := plan{records: numbered(5), packer: p}.build()
		f.Add(raw, int64(0), false, int64(7))
		f.Add(slices.Concat(raw, raw), int64(3), true, int64(7))
	}
	f.Add(slices.Concat(transactional(0, 7, 2), marker(2, 7, 0), transactional(3, 7, 2)), int64(0), true, int64(7))
	f.Add(plan{records: []kmsg.Record{{Headers: []kmsg.Header{{Key: "a", Value: []byte("b")}, {Key: ""}}}}}.build(), int64(0), false, int64(1))
}

// mended gives raw with the right checksum for each batch.
func mended(raw []byte) []byte {
	out := slices.Clone(raw)
	for rest := out; len(rest) >= headerSize; {
		b, after, err := cutBatch(rest)
		if err != nil || len(b) < headerSize {
			break
		}
		seal(b)
		rest = after
	}
	return out
}

// franzReads decodes a partition's record batches by franz-go.
func franzReads(raw []byte, o Options) ([]*sarama.ConsumerMessage, error) {
	part := kmsg.NewFetchResponseTopicPartition()
	part.Partition, part.RecordBatches = o.Partition, raw
	for _, a := range o.Aborted {
		part.AbortedTransactions = append(part.AbortedTransactions, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: a.ProducerID, FirstOffset: a.FirstOffset})
	}
	level := kgo.ReadUncommitted()
	if o.ReadCommitted {
		level = kgo.ReadCommitted()
	}
	got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: o.From, IsolationLevel: level, Topic: o.Topic, Partition: o.Partition},
		&part, kgo.DefaultDecompressor(), nil)
	var out []*sarama.ConsumerMessage
	for _, r := range got.Records {
		m := &sarama.ConsumerMessage{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}
		for _, h := range r.Headers {
			m.Headers = append(m.Headers, &sarama.RecordHeader{Key: []byte(h.Key), Value: h.Value})
		}
		out = append(out, m)
	}
	return out, got.Err
}
