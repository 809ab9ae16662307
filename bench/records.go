package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	batchBytes = 1_000_000         // the most bytes of records in a batch, before compression
	writtenAt  = 1_700_000_000_000 // the time of each record, in ms
	keyBytes   = 8
)

// writer generates the records of a partition. Values are JSON of random words and numbers, so they
// compress like such data. The same content and partition always produce the same records.
type writer struct {
	content
	random *rand.Rand
	left   int64 // the number of records still to write
	next   int64 // the number of the next record
	value  []byte

	headers []byte // the same for each record, with their count

	partition int32
	zipf      *rand.Zipf
	keys      [][]byte // this partition's, with HashedKeys
}

func newWriter(c content, partition int32) *writer {
	w := &writer{content: c, partition: partition, random: rand.New(rand.NewPCG(1, uint64(partition))), left: c.N / int64(c.partitions())}
	w.headers = binary.AppendVarint(nil, int64(c.Headers))
	for i := range c.Headers {
		for _, field := range []string{fmt.Sprint("header-", i), "0123456789abcdef"} {
			w.headers = append(binary.AppendVarint(w.headers, int64(len(field))), field...)
		}
	}
	if c.Zipf {
		w.zipf = rand.NewZipf(w.random, 1.1, 1, uint64(c.Keys/int(c.partitions())-1))
	}
	if c.HashedKeys {
		java := kgo.StickyKeyPartitioner(nil).ForTopic("")
		for i := range c.Keys {
			key := fmt.Appendf(nil, "%0*d", keyBytes, i)
			if java.Partition(&kgo.Record{Key: key}, int(c.partitions())) == int(partition) {
				w.keys = append(w.keys, key)
			}
		}
	}
	return w
}

// drawKey returns one of this partition's keys: a decimal number below Keys.
func (w *writer) drawKey() []byte {
	if w.HashedKeys {
		return w.keys[w.random.IntN(len(w.keys))]
	}
	partitions := int(w.partitions())
	rank := w.random.IntN(w.Keys / partitions)
	if w.Zipf {
		rank = int(w.zipf.Uint64())
	}
	return fmt.Appendf(nil, "%0*d", keyBytes, rank*partitions+int(w.partition))
}

var words = []string{"alpha", "bravo", "charlie", "delta", "echo", "foxtrot", "golf", "hotel", "india", "juliet"}

// batch appends the records of the next batch, and also returns their number.
func (w *writer) batch(dst []byte) ([]byte, int32) {
	var n int32
	for w.left > 0 && (w.content.Records == 0 || int(n) < w.content.Records) && len(dst)+w.Size+keyBytes+len(w.headers)+31 <= batchBytes {
		dst = w.record(dst, n)
		n++
		w.left--
		w.next++
	}
	return dst, n
}

func (w *writer) record(dst []byte, delta int32) []byte {
	v := strconv.AppendInt(append(w.value[:0], `{"id":`...), 1e9+w.next, 10)
	key := v[len(v)-keyBytes:]
	if w.keyed() {
		key = w.drawKey()
	}
	for len(v) < w.Size-w.Padding {
		v = strconv.AppendInt(append(append(append(v, `,"`...), words[w.random.IntN(len(words))]...), `":`...), w.random.Int64N(1e9), 10)
	}
	for len(v) < w.Size {
		v = append(v, `,"padding":null`...)
	}
	w.value, v = v, v[:w.Size]

	var head [2 * binary.MaxVarintLen64]byte
	h := append(head[:0], 0, 0) // no attributes, and a timestamp delta of 0
	h = binary.AppendVarint(h, int64(delta))
	h = binary.AppendVarint(h, keyBytes)
	var valueLength [binary.MaxVarintLen64]byte
	l := binary.AppendVarint(valueLength[:0], int64(w.Size))
	dst = binary.AppendVarint(dst, int64(len(h)+keyBytes+len(l)+w.Size+len(w.headers)))
	dst = append(append(append(append(dst, h...), key...), l...), v...)
	return append(dst, w.headers...)
}
