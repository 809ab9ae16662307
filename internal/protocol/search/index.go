package search

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	maxIndexSize = 128 << 10 // bytes
	keyOverhead  = 8         // about what the encoding adds to a key's name
)

// Index says where each key last occurs in a range of a shard, not counting Probes. It may name too late
// an offset, which only makes a search read more. A full Index gives up the oldest part of its range, and
// a search then continues with an older one.
type Index struct {
	lease.Span
	keys map[string]*indexed
	size int
}

type indexed struct {
	last  int64
	group bool // a record has proved that the key is a group's name
}

// NewIndex returns the index of a range that holds no records.
func NewIndex(span lease.Span) *Index { return &Index{Span: span, keys: map[string]*indexed{}} }

// Note records that a key occurs at an offset in the range.
func (x *Index) Note(key string, offset int64, group bool) {
	k := x.keys[key]
	if k == nil {
		k = &indexed{}
		x.keys[key] = k
		x.size += len(key) + keyOverhead
	}
	k.last, k.group = max(k.last, offset), k.group || group
}

// add extends the range by the shard's next message. It returns the index that the message carries, or nil.
func (x *Index) add(e *Entry, r *reading, topicID lease.TopicID) *Index {
	x.To = max(x.To, e.Offset+1)
	if r.decoder.StartsAsProbe(e.Value) && r.decode(e).Kind == lease.KindProbe {
		return IndexOf(&r.record, topicID)
	}
	if k := x.keys[string(e.Key)]; k != nil && k.group {
		k.last = max(k.last, e.Offset)
	} else if len(e.Key) > 0 && len(e.Key) <= lease.MaxLabel {
		x.Note(string(e.Key), e.Offset, ProvesGroup(r.decode(e)))
		x.limit()
	}
	return nil
}

// merge extends the range backwards by that of o, if the two touch. Where they disagree, it keeps the later
// offset, so that a right index corrects a wrong one.
func (x *Index) merge(o *Index) {
	if o.To < x.From || x.To <= o.From {
		return
	}
	x.From = min(x.From, o.From)
	for key, k := range o.keys {
		x.Note(key, min(k.last, x.To-1), k.group)
	}
	x.limit()
}

// limit reduces an index that is too large to three quarters of the limit.
func (x *Index) limit() {
	if x.size <= maxIndexSize {
		return
	}
	size := x.size
	for _, key := range x.oldestFirst() {
		if size -= len(key) + keyOverhead; size <= maxIndexSize*3/4 {
			x.trim(x.keys[key].last + 1)
			return
		}
	}
}

func (x *Index) oldestFirst() []string {
	return slices.SortedFunc(maps.Keys(x.keys), func(a, b string) int {
		return cmp.Or(cmp.Compare(x.keys[a].last, x.keys[b].last), cmp.Compare(a, b))
	})
}

// trim forgets the offsets below start.
func (x *Index) trim(start int64) {
	x.From = min(max(x.From, start), x.To)
	for key, k := range x.keys {
		if k.last < x.From {
			delete(x.keys, key)
			x.size -= len(key) + keyOverhead
		}
	}
}

// absent returns the last part of the range in which a key does not occur.
func (x *Index) absent(key string) lease.Span {
	if k := x.keys[key]; k != nil {
		return lease.Span{From: k.last + 1, To: x.To}
	}
	return x.Span
}

// Groups yields the name and last offset of each group, in no particular order.
func (x *Index) Groups() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for key, k := range x.keys {
			if k.group && !yield(key, k.last) {
				return
			}
		}
	}
}
