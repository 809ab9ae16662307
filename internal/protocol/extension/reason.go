package extension

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal/internal/forwarding"
)

// These texts read like English, but they are wire values, as are the kinds of remarks. Workers from 0.12.0 on
// publish them in reasons, and readers of every release match them byte for byte. Never reword one.
const (
	// Whole reasons.
	ReasonHookRunning    = "OnAssigned has not returned"
	ReasonHookOfSet      = "OnAssigned has not returned for all co-partitioned topics"
	ReasonHookFailing    = "OnAssigned keeps failing"
	ReasonHookBlocked    = "a hook of the previous claim has not returned"
	ReasonHandlerRunning = "the handler has not returned"
	ReasonUncommitted    = "the message was delivered and is not committed"
	ReasonAtCapacity     = "the service is at its capacity"
	ReasonForwardRate    = "the forwarder has reached its share of -rate"

	// Parts of the reason for a failed call. The error's class follows FailedWith.
	FailedWith    = "the handler failed with "
	ClassTimeout  = "a timeout"
	faultPrefix   = "an error of type forward."
	NoLetterTopic = "neither DeadLetterTopic nor OnDeadLetter"

	// Beginnings of the reason for unwritten outputs, and what precedes its size limit and its topic.
	OutputTooLarge    = "an output is too large"
	OutputInvalid     = "an output is rejected as invalid"
	PartitionerFailed = "the Partitioner has failed"
	OutputsTooSlow    = "the outputs take too long to write"
	CheckpointFull    = "the checkpoint is full"
	BeforeSize        = " of its topic above "
	BeforeTopic       = " (topic "

	// These repeat the fields Batch and Letters, for readers that do not know them.
	batchPrefix   = "it is one of a batch, for which "
	lettersSuffix = "; recent dead letters had the same error"

	batchSuffix = ", in a batch up to offset %d" // follows the kind of a remark
)

// FaultClass returns the class that a forwarder publishes for a failed request.
func FaultClass(f forwarding.Fault) string {
	if f.Status == "" {
		return faultPrefix + string(f.Kind)
	}
	return faultPrefix + string(f.Kind) + " (" + f.Status + ")"
}

// Facts holds what a condition says only in its reason.
type Facts struct {
	Uncommitted   bool // stalled: the application commits by itself, without Run
	AtCapacity    bool // throttled: a forwarder sends as much as its service takes
	TimedOut      bool // the last call failed with a timeout
	NoLetterTopic bool // blocked: the message has nowhere to go

	HookRunning, HookFailing, HookBlocked bool // not started

	Fault  forwarding.Fault // of a forwarder's failed request
	Output OutputFacts      // with CauseOutput
}

// reading is a reason, taken apart.
type reading struct {
	Facts
	remark        RemarkKind
	remarkLast    int64
	failedCall    bool
	before, after string // the reason around its failed call; without one, before is all of it
}

// OutputFacts describes outputs that cannot be written.
type OutputFacts struct {
	Problem   string // for display
	Topic     string // may be empty
	Cut       bool   // Topic is only the beginning of the name
	OfMessage bool   // one message can cause it while the topic accepts others
	Sharable  bool   // the outputs of other partitions can fail for the same cause
	Size      int    // the size limit that the topic needs, or 0
}

// read turns the reason of a decoded condition into facts. No other code looks into a reason.
func (c Condition) read() reading {
	reason := c.Reason
	begins := func(prefix string) bool { return strings.HasPrefix(reason, prefix) }
	f := reading{Facts: Facts{
		Uncommitted: reason == ReasonUncommitted, AtCapacity: reason == ReasonAtCapacity, NoLetterTopic: strings.Contains(reason, NoLetterTopic),
		HookRunning: reason == ReasonHookRunning || reason == ReasonHookOfSet, HookFailing: reason == ReasonHookFailing, HookBlocked: reason == ReasonHookBlocked,
	}}
	for _, kind := range []RemarkKind{LastTaken, LastOverdue, StuckAfterSkip, MayHang, Hung} {
		if c.IsRemark() && begins(string(kind)) {
			last := c.Offset
			_, _ = fmt.Sscanf(reason[len(kind):], batchSuffix, &last) // only a batch has it
			return reading{remark: kind, remarkLast: last}
		}
	}
	if c.Cause == CauseOutput {
		problem, topic, named := strings.Cut(reason, BeforeTopic)
		topic, whole := strings.CutSuffix(topic, ")")
		_, size, _ := strings.Cut(problem, BeforeSize)
		o := &f.Output
		o.Problem, o.Topic, o.Cut = problem, topic, !whole
		o.Size, _ = strconv.Atoi(size)
		o.OfMessage = slices.ContainsFunc([]string{OutputTooLarge, OutputInvalid, PartitionerFailed, OutputsTooSlow}, begins)
		// A transaction that is retried may name no topic, and holds up all of a worker's partitions.
		o.Sharable = (named || o.OfMessage || c.Kind == ConditionRetrying || len(reason) >= MaxConditionReason) && !begins(CheckpointFull)
	}

	// A failed call is "FailedWith CLASS (STATUS) and DELAY", between semicolons. A long reason is cut off anywhere.
	var call string
	if f.before, call, f.failedCall = strings.Cut(reason, FailedWith); !f.failedCall {
		if before, last, ok := strings.CutLast(reason, "; "); ok && strings.HasPrefix(FailedWith, last) {
			f.before = before
		}
		return f
	}
	if i := strings.IndexByte(call, ';'); i >= 0 {
		call, f.after = call[:i], call[i:]
	}
	class, _, _ := strings.Cut(call, " and ")
	class, status, _ := strings.Cut(class, " (")
	if kind, isFault := strings.CutPrefix(class, faultPrefix); isFault {
		f.Fault.Kind = forwarding.Kind(kind)
		if status, _, whole := strings.Cut(status, ")"); whole {
			f.Fault.Status = status
		}
	}
	f.TimedOut = class == ClassTimeout
	return f
}

// setFacts reads the reason. That of a forwarder is also restated in the terms of HTTP.
func (c *Condition) setFacts(ofForwarder bool) {
	r := c.read()
	if c.Facts = r.Facts; !ofForwarder {
		return
	}
	if c.TimedOut {
		c.Fault.Kind = forwarding.TimedOut
	}
	if c.Reason = r.before; r.failedCall {
		c.Fault.Kind = cmp.Or(c.Fault.Kind, forwarding.Unknown)
		c.Reason += c.Fault.String() + r.after
	}
	c.Reason, c.Output.Problem = forwarding.Reword(c.Reason), forwarding.Reword(c.Output.Problem)
}
