package search

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Entry is one message of a shard.
type Entry struct {
	Offset     int64
	Timestamp  int64 // Unix milliseconds
	Key, Value []byte
	BrokerTime bool // Timestamp is the broker's append time
}

// Decoder decodes message values. A *wire.Decoder is one.
type Decoder interface {
	Decode(value []byte, rec *lease.Record)
	StartsAsProbe(value []byte) bool
}

// reading decodes successive entries into one reused record.
type reading struct {
	decoder Decoder
	record  lease.Record
}

// decode returns the record of e, which is valid until the next call.
func (r *reading) decode(e *Entry) *lease.Record {
	r.decoder.Decode(e.Value, &r.record)
	r.record.Offset, r.record.Timestamp = e.Offset, e.Timestamp
	return &r.record
}

// ProvesGroup reports whether a record shows that its key is the name of a group.
func ProvesGroup(rec *lease.Record) bool {
	return rec.Kind != lease.Foreign && rec.Kind != lease.KindProbe && rec.Kind != lease.KindNewer
}
