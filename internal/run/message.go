package run

import (
	"bytes"
	"unsafe"

	"github.com/IBM/sarama"
)

// record is the part of a message that comes from Kafka.
type record = sarama.ConsumerMessage

// batchBytes limits the record batches that are combined into one chunk.
const batchBytes = 256 << 10

func messageBytes[M any]() int { return int(unsafe.Sizeof(*new(M))) }

// chunkSize returns the number of messages decoded at a time. One chunk fits the allocator's largest
// size class.
func chunkSize[M any]() int { return (32<<10 - 8) / messageBytes[M]() }

// taskBytes returns the size of an unfinished message without its key, value and headers.
func taskBytes[M any]() int { return messageBytes[M]() + int(unsafe.Sizeof(task[M]{})) }

// size returns the bytes that the key, value and headers occupy.
func size(m *record) int {
	n := len(m.Key) + len(m.Value)
	for _, h := range m.Headers {
		n += len(h.Key) + len(h.Value) + int(unsafe.Sizeof(*h)+unsafe.Sizeof(h))
	}
	return n
}

// payload returns the length of the key, value and headers.
func payload(m *record) int {
	n := len(m.Key) + len(m.Value)
	for _, h := range m.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

// copyRecord fills to with a copy that shares no memory with from.
func copyRecord(to, from *record) {
	*to = *from
	to.Key, to.Value, to.Headers = bytes.Clone(from.Key), bytes.Clone(from.Value), nil
	for _, h := range from.Headers {
		to.Headers = append(to.Headers, &sarama.RecordHeader{Key: bytes.Clone(h.Key), Value: bytes.Clone(h.Value)})
	}
}

// copy returns a copy of the message, which the application may change.
func (j *job[M]) copy() *M {
	m := new(M)
	copyRecord(j.source.partition.Owner.Bind(m), j.record)
	return m
}

// own replaces the message with a copy of from.
func (j *job[M]) own(from *record) {
	j.message = new(M)
	j.record = j.source.partition.Owner.Bind(j.message)
	copyRecord(j.record, from)
}
