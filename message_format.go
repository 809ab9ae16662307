package marshal

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A message of the coordination topic has the group ID as its key. Its value is a zero byte, the wire
// version and a protobuf record, such as a heartbeat, a claim or a release.
//
// This file has the decoded form that [KafkaCluster.Log] returns. The schema (record.proto) and the codec
// are in internal/protocol/wire, and the record types in internal/protocol/lease.
// docs/contributing/protocol.md specifies the format.

// LogRecord describes a message of the coordination topic, its effects and any protocol violations.
type LogRecord struct {
	Shard  int32     `json:"shard"`
	Offset int64     `json:"offset"`
	Time   time.Time `json:"time"` // the broker's timestamp
	Group  string    `json:"group"`
	// Kind is one of join, heartbeat, claim, release, leave, evict, directive, snapshot, base,
	// probe, newer and foreign.
	Kind     string `json:"kind"`
	Client   string `json:"client,omitempty"`   // the author's client ID, if known
	Instance string `json:"instance,omitempty"` // the author's instance ID
	Text     string `json:"text"`               // a description of the record
	// Replayed reports whether the record's effects are known from reading the coordination topic. They
	// are not known before the oldest snapshot of a truncated topic, or after a record of a newer
	// protocol version. The field is unrelated to dead letters.
	Replayed bool `json:"replayed"`
	// Effects summarizes the effects as text. Long lists of partitions are shortened.
	Effects []string `json:"effects,omitempty"`
	// Changes lists the same effects in full, for programs.
	Changes []LogChange `json:"changes,omitempty"`
	// Findings lists violations. Each starts with its kind: "two owners", "regression",
	// "disagreement" or "foreign". A late or duplicate record is not a violation; it has no effect.
	Findings []string `json:"findings,omitempty"`
}

// LogChange is one effect of a record on a partition, a whole topic, a member or the group.
type LogChange struct {
	// Kind is one of:
	//   - for a member: joined, wants, left, parked, evicted
	//   - for a partition or topic: granted, held (already owned), refused, released, handed_over,
	//     taken_over, kept (its owner is parked), progress, sought, unfit, fit
	//   - for an operator's command: pause, resume, drain, undrain, skip, discard
	//   - for the group: rebased, announced
	//   - for the record itself: ignored, newer
	Kind      string `json:"kind"`
	Topic     string `json:"topic,omitempty"`    // empty if no topic is involved
	Partition int32  `json:"partition"`          // -1 for a whole topic or no topic
	Client    string `json:"client,omitempty"`   // the affected member's client ID
	Instance  string `json:"instance,omitempty"` // the affected member's instance ID
	// By is the other instance involved: the owner for refused, the previous owner for handed_over
	// and taken_over, and the evicting member for evicted. For a command, it is the operator.
	By     string `json:"by,omitempty"`
	Epoch  int64  `json:"epoch,omitempty"`
	Offset int64  `json:"offset"`           // the next offset for progress and sought, the message for skip; otherwise -1
	Reason string `json:"reason,omitempty"` // set for refused and ignored, and by an operator
}

// newLogRecord describes a message of a shard, given what the audit found.
func newLogRecord(shard int32, e *coordlog.Entry, got *audit.Entry) LogRecord {
	group := string(e.Key)
	rec := LogRecord{
		Shard: shard, Offset: e.Offset, Time: time.UnixMilli(e.Timestamp), Group: group, Kind: got.Kind, Client: got.Client,
		Text: got.Text, Replayed: got.Judged, Effects: append([]string(nil), got.Effects...),
	}
	if !got.Author.IsZero() {
		rec.Instance = got.Author.String()
	}
	for _, ch := range got.Changes {
		rec.Changes = append(rec.Changes, LogChange(ch))
	}
	for _, f := range got.Findings {
		rec.Findings = append(rec.Findings, f.String())
	}
	if in := lease.ShardOf(group); in != shard {
		rec.Findings = append(rec.Findings, fmt.Sprintf("%v: its key is %.40q, whose records belong to shard %d", audit.Foreign, group, in))
	}
	return rec
}

// skippedBatch describes a record batch that cannot be decoded.
func skippedBatch(shard int32, group string, bad *records.Error) LogRecord {
	return LogRecord{
		Shard: shard, Offset: bad.Offset, Group: group, Kind: "foreign", Text: "a batch that cannot be decoded",
		Findings: []string{fmt.Sprintf("%v: %v", audit.Foreign, bad)},
	}
}
