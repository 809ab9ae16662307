package extension

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A Remark is what a member reports about its application as a whole. It names a message, but holds
// even after that message is finished or its partition has moved.
//
// It travels as a stalled condition under an epoch that no lease has, so a reader that does not know
// remarks leaves it out.
type Remark struct {
	Kind        RemarkKind
	Key         lease.Key
	Offset      int64
	Last        int64 // LastTaken: the last offset of the batch that begins at Offset
	Uncommitted int   // LastTaken: how many messages of all partitions the application has
	Since       time.Time
}

// RemarkKind is the reason of a remark's condition.
type RemarkKind string

// The kinds. They read like sentences, but they are wire values: users' coordination topics hold them, and other
// releases match them byte for byte. Never reword one. To change what is displayed, edit Remark.Text.
const (
	// LastTaken names the message that the application took last. Its loop may hang on that message, or
	// in something that it does for all the uncommitted ones.
	LastTaken RemarkKind = "the application took it last"
	// LastOverdue names the last delivered of several overdue messages, while other readers go on.
	LastOverdue RemarkKind = "it is the newest overdue message"
	// StuckAfterSkip names a message that was skipped while the application had it.
	StuckAfterSkip RemarkKind = "it was skipped, and the application has not polled since"
	// Hung names a message that has exceeded StallTimeout.
	Hung RemarkKind = "it timed out, and the application has not polled since"
	// MayHang is Hung for an application that may be waiting on its channel. A reader that does not know it
	// takes it for Hung.
	MayHang = Hung + ", but may be waiting"
)

const remarkEpoch = math.MaxInt64

// Condition returns the entry that stands for r in a report.
func (r Remark) Condition() Condition {
	c := Condition{
		Key: r.Key, Epoch: remarkEpoch, Kind: ConditionStalled, Offset: r.Offset, Since: r.Since.UnixMilli(),
		Failing: r.Uncommitted, Reason: string(r.Kind),
	}
	if r.Last > r.Offset {
		c.Reason += fmt.Sprintf(batchSuffix, r.Last)
	}
	return c
}

// IsRemark reports whether c stands for a Remark.
func (c Condition) IsRemark() bool { return c.Epoch == remarkEpoch }

// Remark returns the remark that c stands for. It returns false if there is none, or if its kind is unknown.
func (c Condition) Remark() (Remark, bool) {
	f := c.read()
	return Remark{Kind: f.remark, Key: c.Key, Offset: c.Offset, Last: f.remarkLast, Uncommitted: c.Failing, Since: time.UnixMilli(c.Since)}, f.remark != ""
}

// Remarks returns what a member reports about its application.
func (s *State) Remarks(id lease.InstanceID) (remarks []Remark) {
	conditions, _ := DecodeConditions(s.conditions[id].body)
	for _, c := range conditions {
		if r, known := c.Remark(); known {
			remarks = append(remarks, r)
		}
	}
	return remarks
}

// WithRemarks adds the texts of a member's remarks to the reasons of its conditions, for display. Each goes to
// a partition that waits for the application, and to the one that it names if possible.
func (s *State) WithRemarks(id lease.InstanceID, conditions []Condition, now time.Time) []Condition {
	waits := func(c Condition) bool { return c.Kind == ConditionStalled || c.Kind == ConditionUnread }
	first := slices.IndexFunc(conditions, waits)
	if first < 0 {
		return conditions
	}
	for _, r := range s.Remarks(id) {
		c := &conditions[max(first, slices.IndexFunc(conditions, func(c Condition) bool { return waits(c) && c.Key == r.Key }))]
		c.Reason, c.Batch = c.Text()+"; "+r.Text(now), false
	}
	return conditions
}

// Text describes r for display at the time now.
func (r Remark) Text(now time.Time) string {
	what, ago := fmt.Sprintf("offset %d", r.Offset), max(now.Sub(r.Since), 0).Round(time.Second)
	if r.Last > r.Offset {
		what = fmt.Sprintf("the batch of offsets %d to %d", r.Offset, r.Last)
	}
	what += fmt.Sprintf(" of %s/%d", r.Key.Topic, r.Key.Partition)
	switch r.Kind {
	case StuckAfterSkip:
		return fmt.Sprintf("%s was skipped %v ago, and its reader still seems to hang", what, ago)
	case LastOverdue:
		return fmt.Sprintf("the newest overdue message is %s, delivered %v ago", what, ago)
	case Hung, MayHang:
		return fmt.Sprintf("%s, delivered %v ago, timed out, and the application has not polled since", what, ago)
	}
	return fmt.Sprintf("the application last took %s, %v ago, and has %d uncommitted messages", what, ago, r.Uncommitted)
}
