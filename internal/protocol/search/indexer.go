package search

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

const (
	// MinIndexed is the number of offsets from which a shard gets indexes. A smaller one is quick to read.
	MinIndexed = 20_000
	// bytesPerRecord limits what indexes add to a shard, for each record of 100 bytes or more.
	bytesPerRecord = 2
)

// Indexer keeps the index of a shard that a process follows, and decides whether it is worth writing. It
// is not safe for concurrent use.
type Indexer struct {
	topicID lease.TopicID
	reading reading
	index   *Index
	written lease.Span // the range of the newest index in the shard
}

// NewIndexer returns an Indexer for a process that follows the shard from offset next on.
func NewIndexer(topicID lease.TopicID, decoder Decoder, next int64) *Indexer {
	return &Indexer{topicID: topicID, reading: reading{decoder: decoder}, index: NewIndex(lease.Span{From: next, To: next})}
}

// Add processes the shard's next message, whatever its key.
func (k *Indexer) Add(e *Entry) {
	if x := k.index.add(e, &k.reading, k.topicID); x != nil {
		k.index.merge(x)
		k.written = x.Span
	}
}

// Learn adds what a search of the same log has found so far.
func (k *Indexer) Learn(s *Search) {
	k.index.merge(s.learned)
	k.index.trim(s.options.Start)
	if s.written.To > k.written.To {
		k.written = s.written
	}
}

// Index returns a copy of the index.
func (k *Indexer) Index() *Index {
	x := NewIndex(k.index.Span)
	x.merge(k.index)
	return x
}

// Due returns the index as a record, unless the shard is small or has a recent index that reaches as far
// back. start is the shard's first offset, or less.
func (k *Indexer) Due(start int64) (rec lease.Record, due bool) {
	x := k.index
	x.trim(start)
	recent := (x.To-k.written.To)*bytesPerRecord <= int64(x.size)
	if x.To-start < MinIndexed || recent && k.written.From <= x.From {
		return rec, false
	}
	k.written = x.Span
	return x.Record(k.topicID), true
}
