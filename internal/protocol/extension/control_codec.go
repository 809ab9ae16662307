package extension

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The directives of operator controls. All but Acknowledge are the Kind of a Control.
const (
	Pause lease.DirectiveKind = iota + 5
	Resume
	Drain
	Undrain
	Skip
	Acknowledge // the author obeys every control up to the log offset in Next
)

// Limits on the texts of a Control, in bytes.
const (
	MaxAuthor = 256
	MaxReason = 1024
)

// Control is an operator's command.
type Control struct {
	Kind    lease.DirectiveKind
	Key     lease.Key     // Pause and Resume: a partition or a whole topic. Skip: a partition
	TopicID lease.TopicID // Skip
	Offset  int64         // Skip: the message
	Client  string        // Drain and Undrain

	By, Reason string

	// These come from the record, and are zero in a command that has not been written.
	At   int64 // its offset in the coordination topic
	Time int64 // its timestamp, Unix ms

	kept bool // a Skip that stands only for readers of level 6; see restore.go
}

// Validate reports why members would ignore c.
func (c Control) Validate() error {
	switch {
	case c.Kind < Pause || c.Kind > Skip:
		return fmt.Errorf("directive kind %d is not an operator control", c.Kind)
	case c.NamesClient():
		if c.Client == "" || len(c.Client) > lease.MaxLabel {
			return fmt.Errorf("the client ID must have 1 to %d bytes", lease.MaxLabel)
		}
	case c.Key.Topic == "" || len(c.Key.Topic) > lease.MaxTopicName:
		return fmt.Errorf("the topic name must have 1 to %d bytes", lease.MaxTopicName)
	case c.Key.Partition < lease.WholeTopic:
		return fmt.Errorf("partition %d is negative", c.Key.Partition)
	case c.Kind == Skip && c.Key.Partition == lease.WholeTopic:
		return errors.New("a skip needs a partition")
	case c.Kind == Skip && (c.Offset < 0 || c.Offset == math.MaxInt64):
		return fmt.Errorf("offset %d is out of range", c.Offset)
	}
	return ValidateTexts(c.By, c.Reason)
}

// ValidateTexts checks the author and the reason of a command.
func ValidateTexts(by, reason string) error {
	switch {
	case len(by) > MaxAuthor:
		return fmt.Errorf("the author has %d bytes; the limit is %d", len(by), MaxAuthor)
	case len(reason) > MaxReason:
		return fmt.Errorf("the reason has %d bytes; the limit is %d", len(reason), MaxReason)
	}
	return nil
}

// NamesClient reports whether c is about a client ID, as opposed to a key.
func (c Control) NamesClient() bool { return c.Kind == Drain || c.Kind == Undrain }

// Verb returns the name of the command, such as "pause".
func (c Control) Verb() string {
	if c.Kind < Pause || c.Kind > Skip {
		return "unknown"
	}
	return [...]string{"pause", "resume", "drain", "undrain", "skip"}[c.Kind-Pause]
}

// Directive encodes c. The body is the client ID, the author and the reason, each length-prefixed.
// Readers ignore anything after them.
func (c Control) Directive() lease.Directive {
	body := appendBytes(appendBytes(appendBytes(nil, []byte(c.Client)), []byte(c.By)), []byte(c.Reason))
	return lease.Directive{Kind: c.Kind, Key: c.Key, TopicID: c.TopicID, Next: c.Offset, Epoch: lease.NoEpoch, Body: string(body)}
}

// ParseControl returns the command in a record. It returns false if there is no valid one.
func ParseControl(rec *lease.Record) (Control, bool) {
	d := &rec.Directive
	if rec.Kind != lease.KindDirective || d.Kind < Pause || d.Kind > Skip {
		return Control{}, false
	}
	body := reader{rest: []byte(d.Body)}
	client, by, reason := body.bytes(), body.bytes(), body.bytes()
	c := Control{Kind: d.Kind, By: string(by), Reason: string(reason), At: rec.Offset, Time: max(rec.Timestamp, 0)}
	switch {
	case c.NamesClient():
		c.Client = string(client)
	case c.Kind == Skip:
		c.Key, c.TopicID, c.Offset = d.Key, d.TopicID, d.Next
	default:
		c.Key = d.Key
	}
	return c, !body.failed && c.Validate() == nil
}

// Acknowledgement returns the directive by which a member confirms the controls up to an offset.
func Acknowledgement(upTo int64) lease.Directive {
	return lease.Directive{Kind: Acknowledge, Next: upTo, Epoch: lease.NoEpoch}
}

// size is an upper bound on the bytes that c takes in a checkpoint.
func (c Control) size() int { return len(c.Key.Topic) + len(c.Client) + len(c.By) + len(c.Reason) + 64 }

// appendControls encodes a list for a checkpoint.
func appendControls(b []byte, list []Control) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, c := range list {
		for _, n := range []int64{int64(c.Kind), int64(c.Key.Partition) + 1, c.Offset, c.At, c.Time} {
			b = binary.AppendUvarint(b, uint64(n))
		}
		b = appendBytes(appendBytes(b, []byte(c.Key.Topic)), c.TopicID[:])
		b = appendBytes(b, []byte(c.Directive().Body))
	}
	return b
}

// controls yields the list that appendControls wrote.
func (r *reader) controls(yield func(Control) bool) {
	rec := lease.Record{Kind: lease.KindDirective}
	for range r.uint(math.MaxInt32) {
		d := lease.Directive{Kind: lease.DirectiveKind(r.uint(math.MaxUint8))}
		d.Key.Partition = int32(r.uint(math.MaxInt32+1) - 1)
		d.Next, rec.Offset, rec.Timestamp = int64(r.uint(math.MaxInt64)), int64(r.uint(math.MaxInt64)), int64(r.uint(math.MaxInt64))
		d.Key.Topic = string(r.bytes())
		copy(d.TopicID[:], r.bytes())
		d.Body = string(r.bytes())
		rec.Directive = d
		if c, ok := ParseControl(&rec); r.failed || ok && !yield(c) {
			return
		}
	}
}
