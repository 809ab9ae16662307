package search

import (
	"encoding/binary"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// An encoded index has this layout. The numbers are unsigned varints.
//
//	ID of the coordination topic (16 bytes), From, To - From, number of keys
//	for each key, oldest first:
//		its last offset, minus that of the previous key or From
//		2 × the length of its name, plus 1 if it is a group's
//		its name
//
// Readers ignore any further bytes.

// Record returns a Probe that carries the index. Releases up to 0.6.0 take it for an ordinary Probe.
func (x *Index) Record(topicID lease.TopicID) lease.Record {
	b := binary.AppendUvarint(topicID[:], uint64(x.From))
	b = binary.AppendUvarint(b, uint64(x.To-x.From))
	b = binary.AppendUvarint(b, uint64(len(x.keys)))
	previous := x.From
	for _, key := range x.oldestFirst() {
		k, length := x.keys[key], 2*uint64(len(key))
		if k.group {
			length++
		}
		b = binary.AppendUvarint(b, uint64(k.last-previous))
		b = append(binary.AppendUvarint(b, length), key...)
		previous = k.last
	}
	return lease.Record{Kind: lease.KindProbe, Version: lease.WireVersion, Probe: lease.Probe{Index: string(b)}}
}

// IndexOf returns the index that rec carries. It returns nil if there is none, or if it is malformed, too
// large, about another topic or about offsets after its own.
func IndexOf(rec *lease.Record, topicID lease.TopicID) *Index {
	if rec.Kind != lease.KindProbe { // a reused record can still hold an earlier Probe's index
		return nil
	}
	b := []byte(rec.Probe.Index)
	if len(b) < len(topicID) || !topicID.Same(lease.TopicID(b)) {
		return nil
	}
	b, ok := b[len(topicID):], true
	number := func(most int64) int64 {
		v, n := binary.Uvarint(b)
		if ok = ok && n > 0 && most >= 0 && v <= uint64(most); !ok {
			return 0
		}
		b = b[n:]
		return int64(v)
	}
	last := number(rec.Offset)
	x := NewIndex(lease.Span{From: last, To: last + number(rec.Offset-last)})
	for range number(maxIndexSize / keyOverhead) {
		last += number(x.To - 1 - last)
		length := int(number(2*lease.MaxLabel + 1))
		if !ok || length/2 > len(b) {
			return nil
		}
		x.Note(string(b[:length/2]), last, length%2 == 1)
		b = b[length/2:]
	}
	if !ok || x.size > maxIndexSize {
		return nil
	}
	return x
}
