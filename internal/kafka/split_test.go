package kafka

import (
	"bufio"
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func sizedBatch(codec int16, size int) []byte {
	return (&kmsg.RecordBatch{Magic: 2, Attributes: codec, Length: int32(size - 12), Records: make([]byte, size-61)}).AppendTo(nil)
}

// fetchFrame encodes a response with two topics, which both have the given partitions.
func fetchFrame(version int16, partitions ...[]byte) []byte {
	topic := kmsg.FetchResponseTopic{Topic: "t", TopicID: [16]byte{1}}
	for _, records := range partitions {
		p := kmsg.NewFetchResponseTopicPartition()
		p.RecordBatches, p.CurrentLeader.LeaderID = records, 3
		p.AbortedTransactions = []kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: 1}}
		topic.Partitions = append(topic.Partitions, p)
	}
	r := kmsg.FetchResponse{Version: version, Topics: []kmsg.FetchResponseTopic{topic, topic}, Brokers: []kmsg.FetchResponseBroker{{Host: "h"}}}
	header := []byte{0, 0, 0, 7}
	if r.IsFlexible() {
		header = append(header, 0)
	}
	return r.AppendTo(header)
}

func splitFrame(frame []byte, version int16, budget int) *splitter {
	s := &splitter{in: bufio.NewReader(bytes.NewReader(frame)), version: version, unread: len(frame), budget: budget}
	s.response()
	return s
}

func TestUncompressedBatchesAreSplitOffFetchResponsesOfEveryVersion(t *testing.T) {
	plain, compressed, none := sizedBatch(0, 200), sizedBatch(1, 70_000), []byte{}
	for version := int16(4); version <= 18; version++ {
		frame := fetchFrame(version, slices.Concat(plain, plain, plain[:99]), nil, sizedBatch(0, 300_000), slices.Concat(plain, compressed, plain))
		s := splitFrame(frame, version, 200_000)
		require.NoError(t, s.err)
		require.Equal(t, fetchFrame(version, none, none, none, slices.Concat(compressed, plain)), s.rest)
		want := []splitPart{{batches: [][]byte{plain, plain}, cut: len(plain)}, {}, {oversized: 300_000}, {batches: [][]byte{plain}}}
		require.Equal(t, slices.Repeat(want, 2), s.parts)
	}
}

func TestSplittingAFetchResponseSurvivesDamageToAnyByte(t *testing.T) {
	for _, version := range []int16{4, 11, 12, 18} {
		frame := fetchFrame(version, sizedBatch(0, 70), sizedBatch(1, 70))
		for i := range frame {
			for _, b := range []byte{0, 0x7f, 0xff} {
				damaged := slices.Clone(frame)
				damaged[i] = b
				if s := splitFrame(damaged, version, len(frame)); s.err != nil {
					require.ErrorIs(t, s.err, ErrCorrupt)
				} else {
					require.Zero(t, s.unread)
				}
			}
		}
	}
}

func TestFetchRejectsABatchAboveMaxBatchBytes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		large := sizedBatch(0, maxBatch+1<<20)
		f := newFetcher(t, FetchSettings{MinBytes: 1, MaxBytes: 1024, SplitBatches: true})
		control(f.k, kmsg.Fetch, func(req kmsg.Request) kmsg.Response {
			return fetchResponseFor(req, 0, func(p *kmsg.FetchResponseTopicPartition) { p.RecordBatches = large }, func(*kmsg.FetchResponseTopicPartition) {})
		})
		a := f.fetch(0, f.part("t", 0, 0), f.part("t", 1, 0))
		require.ErrorContains(t, a.Parts[0].Err, "raise MaxBatchBytes")
		require.NoError(t, a.Parts[1].Err)

		f.f.set.MaxBatchBytes = len(large)
		a = f.fetch(0, f.part("t", 0, 0), f.part("t", 1, 0))
		require.Equal(t, len(large), a.Parts[0].Size())
	})
}
