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

// FuzzReader reads arbitrary bytes. It reads them again with corrected batch checksums, to reach the
// code after the checksum test.
func FuzzReader(f *testing.F) {
	addSeeds(f)
	f.Fuzz(func(t *testing.T, raw []byte, from int64, committed bool, producer int64) {
		o := Options{Topic: "topic", From: max(from, 0), ReadCommitted: committed, Aborted: []Aborted{{producer, 0}}, MaxBatchBytes: fuzzLimit}
		for _, in := range [][]byte{raw, withValidChecksums(raw)} {
			var r Reader
			readAllMessages(t, &r, in, o)
			for tries := 0; r.Err() != nil; tries++ {
				require.LessOrEqual(t, tries, len(in), "Skip must make progress")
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

// FuzzReaderBesideOthers checks that franz-go and sarama read the same messages from a batch as this
// package, unless they report an error. Where this package finds a fault, franz-go silently ends the
// batch, and must have read the same messages up to that point.
func FuzzReaderBesideOthers(f *testing.F) {
	addSeeds(f)
	f.Fuzz(func(t *testing.T, raw []byte, _ int64, committed bool, producer int64) {
		in, _, _ := cutBatch(withValidChecksums(raw))
		o := Options{Topic: "topic", Partition: 1, ReadCommitted: committed, MaxBatchBytes: fuzzLimit}
		if committed {
			o.Aborted = []Aborted{{producer, 0}}
		}
		var r Reader
		ours := normalize(readAllMessages(t, &r, in, o))
		if len(ours) == 0 || r.Err() != nil && r.attrs&attrCodec != 0 {
			return // franz-go and sarama would decompress the batch without any size limit
		}
		franz, err := franzReads(in, o)
		if err == nil {
			if r.Err() != nil {
				require.GreaterOrEqual(t, len(franz), len(ours), "before %v", r.Err())
				franz = franz[:len(ours)]
			}
			sameMessages(t, normalize(franz), ours)
		}
		if theirs, err := saramaReads(t, in, 0); err == nil && r.Err() == nil {
			sameMessages(t, normalize(theirs), ours)
		}
	})
}

// normalize clears the fields that each client interprets differently when they are invalid:
// timestamps, and null header keys.
func normalize(ms []*sarama.ConsumerMessage) []*sarama.ConsumerMessage {
	for _, m := range ms {
		m.Timestamp = time.Time{}
		for _, h := range m.Headers {
			h.Key = append([]byte{}, h.Key...)
		}
	}
	return ms
}

// fuzzLimit is the largest decompressed size of a batch that the fuzz tests read.
const fuzzLimit = 1 << 20

func addSeeds(f *testing.F) {
	for _, p := range packers {
		raw := batchSpec{records: numbered(5), packer: p}.build()
		f.Add(raw, int64(0), false, int64(7))
		f.Add(slices.Concat(raw, raw), int64(3), true, int64(7))
	}
	f.Add(slices.Concat(transactional(0, 7, 2), marker(2, 7, 0), transactional(3, 7, 2)), int64(0), true, int64(7))
	f.Add(batchSpec{records: []kmsg.Record{{Headers: []kmsg.Header{{Key: "a", Value: []byte("b")}, {Key: ""}}}}}.build(), int64(0), false, int64(1))
}

// withValidChecksums returns a copy of raw in which each batch has the correct checksum.
func withValidChecksums(raw []byte) []byte {
	out := slices.Clone(raw)
	for rest := out; len(rest) >= headerSize; {
		b, after, err := cutBatch(rest)
		if err != nil || len(b) < headerSize {
			break
		}
		setChecksum(b)
		rest = after
	}
	return out
}

// franzReads decodes a partition's record batches with franz-go.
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
