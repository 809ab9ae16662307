package run

import (
	"bytes"
	"time"
	"unsafe"

	"github.com/IBM/sarama"
)

// batchBackup keeps the records of a running batch, or a single one, as they were fetched. It reuses its
// memory, and holds no pointers into them.
type batchBackup struct {
	offsets []int64
	records []savedRecord
	headers []savedPair
	bytes   []byte
}

type savedRecord struct {
	savedPair
	timestamp  int64 // in milliseconds, like Kafka's
	size       int
	headersEnd int
}

// savedPair is a key and a value, which follow each other in batchBackup.bytes.
type savedPair struct {
	at         int
	key, value int32 // lengths; -1 for nil
}

// add saves a record, and returns its size.
func (b *batchBackup) add(m *record) int {
	for _, h := range m.Headers {
		b.headers = append(b.headers, b.addPair(h.Key, h.Value))
	}
	n := size(m)
	b.offsets = append(b.offsets, m.Offset)
	b.records = append(b.records, savedRecord{b.addPair(m.Key, m.Value), m.Timestamp.UnixMilli(), n, len(b.headers)})
	return n
}

func (b *batchBackup) addPair(key, value []byte) savedPair {
	p := savedPair{at: len(b.bytes), key: savedLength(key), value: savedLength(value)}
	b.bytes = append(append(b.bytes, key...), value...)
	return p
}

func savedLength(field []byte) int32 {
	if field == nil {
		return -1
	}
	return int32(len(field))
}

// pair returns copies of a key and a value.
func (b *batchBackup) pair(p savedPair) (key, value []byte) {
	field := func(at int, length int32) []byte {
		switch length {
		case -1:
			return nil
		case 0:
			return []byte{}
		}
		return bytes.Clone(b.bytes[at : at+int(length)])
	}
	return field(p.at, p.key), field(p.at+int(max(p.key, 0)), p.value)
}

// key returns the key of record i, without copying it.
func (b *batchBackup) key(i int) []byte {
	switch p := b.records[i]; p.key {
	case -1:
		return nil
	case 0:
		return []byte{}
	default:
		return b.bytes[p.at : p.at+int(p.key)]
	}
}

// trim frees the memory that a much larger batch has left behind, which a slow call would keep.
func (b *batchBackup) trim() {
	b.offsets, b.records, b.headers, b.bytes = trimmed(b.offsets), trimmed(b.records), trimmed(b.headers), trimmed(b.bytes)
}

// freeIfLarge frees the memory that a large message has left behind in the backup of a worker.
func (b *batchBackup) freeIfLarge() {
	if cap(b.bytes) > 32<<10 {
		*b = batchBackup{}
	}
}

func trimmed[T any](s []T) []T {
	if (cap(s)-2*len(s))*int(unsafe.Sizeof(*new(T))) <= 256<<10 {
		return s
	}
	return append([]T(nil), s...)
}

func (b *batchBackup) reset() {
	b.offsets, b.records, b.headers, b.bytes = b.offsets[:0], b.records[:0], b.headers[:0], b.bytes[:0]
}

// restore replaces the message with a copy of record i of a backup.
func (j *job[M]) restore(b *batchBackup, i int) {
	p, saved := j.source.partition, b.records[i]
	j.own(&record{Topic: p.Key.Topic, Partition: p.Key.Partition, Offset: j.offset})
	if t := time.UnixMilli(saved.timestamp); !t.IsZero() {
		j.record.Timestamp = t
	}
	j.record.Key, j.record.Value = b.pair(saved.savedPair)
	from := 0
	if i > 0 {
		from = b.records[i-1].headersEnd
	}
	for _, h := range b.headers[from:saved.headersEnd] {
		key, value := b.pair(h)
		j.record.Headers = append(j.record.Headers, &sarama.RecordHeader{Key: key, Value: value})
	}
}
