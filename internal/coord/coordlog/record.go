package coordlog

import (
	"bytes"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

// NewMessage returns the Kafka message for an encoded record. Its key is the group ID, so that
// readers can skip the records of other groups without decoding them.
func NewMessage(groupID string, value []byte) kafka.Message {
	return kafka.Message{Key: []byte(groupID), Value: value}
}

// Decoder decodes successive entries into one reused record.
type Decoder struct {
	Record  lease.Record
	decoder wire.Decoder
}

// Decode replaces Record with the content of e.
func (d *Decoder) Decode(e *Entry) {
	d.decoder.Decode(e.Value, &d.Record)
	d.Record.Offset, d.Record.Timestamp = e.Offset, e.Timestamp
}

// WrittenByOriginal reports whether value has the original Marshal's format: a type and its fields,
// separated by slashes.
func WrittenByOriginal(value []byte) bool {
	kind, _, ok := bytes.Cut(value, []byte("/"))
	switch string(kind) {
	case "Heartbeat", "ClaimingPartition", "ReleasingPartition", "ClaimingMessages":
		return ok
	}
	return false
}
