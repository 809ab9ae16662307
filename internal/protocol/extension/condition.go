package extension

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// ReportConditions is the directive that replaces all of its author's conditions.
const ReportConditions lease.DirectiveKind = 16

const (
	maxConditionBytes  = 16 << 10 // of a report; about 700 conditions
	MaxConditionReason = 256      // bytes; a longer Reason is cut off
)

// ConditionKind says what holds a partition back. A report that is short of space keeps the lowest.
type ConditionKind uint8

// The kinds, as on the wire. Readers skip any other.
const (
	ConditionFailed ConditionKind = iota + 1
	ConditionBlocked
	ConditionRetrying
	ConditionStalled
	ConditionNotStarted
	ConditionUnread
	ConditionPaused
	ConditionDeadLettering
	ConditionHotKey
	ConditionThrottled
	ConditionPassedBack
)

// SameLetters describes a positive value of Condition.Letters.
func SameLetters(n int) string {
	if n == 1 {
		return "1 recent dead letter had the same error"
	}
	return fmt.Sprintf("%d recent dead letters had the same error", n)
}

// Cause refines a kind. Older releases ignore it, and a cause that is unknown counts as none.
type Cause uint8

// The causes, as on the wire.
const (
	CauseNone        Cause = iota
	CauseOutage            // retrying, blocked, stalled: the worker finishes hardly any other message either
	CauseUnproven          // retrying: the same under MaxOutage, so attempts are not counted
	CauseUnavailable       // retrying, blocked, throttled: the application returned Unavailable
	CausePostponed         // retrying, blocked: it returned RetryAfter
	CauseUsual             // stalled, unread: a healthy application may take this long
	CausePassed            // stalled: not for long yet, but later messages are finished
	CauseCallback          // dead lettering: they go to OnDeadLetter
	CauseOutput            // retrying, blocked: the handler has succeeded, but its outputs are not written
	CauseGathering         // throttled: its messages wait for their batch to fill
	CauseDelayed           // throttled: the application returned Postpone; see wireKind
)

// Successes says when the owner's other calls have succeeded, compared with the failures of a condition.
type Successes uint8

// The values, as on the wire. Older releases write SuccessesUnknown, and ignore the others.
const (
	SuccessesUnknown Successes = iota
	SuccessesNone              // no call has ever succeeded
	SuccessesBefore            // some have, but hardly any since the failures began
	SuccessesAmong             // some have since the failures began
	SuccessesAgain             // nearly all calls failed for a while, and now they succeed
)

// Detail is a fact about the owner's options or work that decides which advice can help.
type Detail uint8

// The details, as on the wire. Older releases write DetailUnknown, and ignore the others.
const (
	DetailUnknown       Detail = iota
	DetailNoTimeout            // stalled: RunOptions.Timeout is not set
	DetailWithinTimeout        // stalled: it is, and has not passed
	DetailPastTimeout          // stalled: it has passed, so the handler ignores its context
	DetailPermanent            // blocked, dead lettering: the handler returned Permanent
	DetailAttempts             // blocked, dead lettering: MaxAttempts was used up
	DetailCrashes              // blocked, dead lettering: MaxCrashes was reached
	DetailQueued               // postponed, delayed: other messages have long been waiting for a free handler
)

// ManyMessages is how many messages must fail or hang at once before no single one is blamed.
const ManyMessages = 3

// String returns the kind's public name, or "" if it is unknown.
func (k ConditionKind) String() string {
	if k > ConditionPassedBack {
		return ""
	}
	return [...]string{
		"", "failed", "blocked", "retrying", "stalled", "not_started", "unread", "paused", "dead_lettering", "hot_key", "throttled",
		"passed_back",
	}[k]
}

// NamesMessage reports whether the condition is about the one message at its offset.
func (k ConditionKind) NamesMessage() bool { return ConditionBlocked <= k && k <= ConditionStalled }

// hasRate reports whether the two counts of an entry are PerHour and Percent, instead of Attempts and
// Failing.
func (k ConditionKind) hasRate() bool { return k >= ConditionDeadLettering }

// Condition is an owner's account of one partition. It is for display, and steers nothing.
type Condition struct {
	Key               lease.Key // always a partition
	Epoch             int64     // of the lease that covers it
	Kind              ConditionKind
	Offset            int64 // -1 if unknown
	Since             int64 // Unix ms by the owner's clock
	Attempts, Failing int
	Full              bool
	Batch             bool // the message only stands for a batch, or for several uncommitted ones, any of which may be at fault
	Reason            string
	Facts             // only State.AllConditions sets them
	Cause             Cause
	PerHour           int // dead letters
	Percent           int // of the worker's messages that are dead letters, or of the waiting ones that have the hot key

	Letters           int  // the owner's recent dead letters, of any partition, that had the error of the message
	LettersToCallback bool // they went to OnDeadLetter

	Count     int // messages that the condition stands for, if that differs from Failing; see Messages
	Successes Successes
	Detail    Detail

	// Further marks a condition that is not the partition's first. Older releases and State show only the
	// first. On the wire, only the order of the entries says so.
	Further bool
}

// Messages returns how many messages fail or hang in the way that c describes.
func (c Condition) Messages() int { return cmp.Or(c.Count, c.Failing, 1) }

// Text returns the reason for display.
func (c Condition) Text() string {
	text := c.Reason
	if c.Batch && c.Reason != ReasonUncommitted {
		text = batchPrefix + text
	}
	if c.Letters > 0 {
		text += "; " + SameLetters(c.Letters)
	}
	return text
}

// wireText returns the text that is written for c.
func (c Condition) wireText() string {
	suffix := ""
	if c.Letters > 0 {
		suffix, c.Letters = lettersSuffix, 0
	}
	text := c.Text()
	return strings.ToValidUTF8(text[:min(len(text), MaxConditionReason-len(suffix))], "") + suffix
}

// wireKind returns the kind that is written for c. Postponed messages hold the committed offset back, which
// older readers call a problem unless the partition is paused. They ignore the cause.
func (c Condition) wireKind() ConditionKind {
	if c.Cause == CauseDelayed {
		return ConditionPaused
	}
	return c.Kind
}

// conditionTable holds each running member's last report, undecoded. It is not part of a
// checkpoint: owners repeat their reports after a snapshot, which also works if an older release
// wrote it.
type conditionTable map[lease.InstanceID]storedReport

type storedReport struct {
	body           string
	beforeSnapshot bool
}

func (s *State) storeConditions(author lease.InstanceID, body string) {
	if body == "" || len(body) > maxConditionBytes {
		delete(s.conditions, author)
		return
	}
	if s.conditions == nil {
		s.conditions = conditionTable{}
	}
	s.conditions[author] = storedReport{body: body}
}

// applyConditions updates the table with a record and its events.
func (s *State) applyConditions(rec *lease.Record, events []lease.Event) {
	for i := range events {
		switch e := &events[i]; e.Kind {
		case lease.Renewed:
			if rec.Kind == lease.KindDirective && rec.Directive.Kind == ReportConditions {
				s.storeConditions(rec.Instance, rec.Directive.Body)
			}
		case lease.Left, lease.Parked, lease.Evicted:
			delete(s.conditions, e.Instance)
		case lease.Announced:
			for id, r := range s.conditions {
				s.conditions[id] = storedReport{body: r.body, beforeSnapshot: true}
			}
		}
	}
}

// Conditions is like AllConditions, but returns only the first condition of each partition.
func (s *State) Conditions(w *lease.World, id lease.InstanceID) (conditions []Condition, omitted int) {
	conditions, omitted = s.AllConditions(w, id)
	return slices.CompactFunc(conditions, func(a, b Condition) bool { return a.Key == b.Key }), omitted
}

// AllConditions returns a member's conditions in key order, and for how many partitions it left them
// out. A condition counts only under the lease that it names, and until its message is committed or
// its dead-letter replay has ended.
func (s *State) AllConditions(w *lease.World, id lease.InstanceID) (conditions []Condition, omitted int) {
	if w.HeldCount(id) == 0 {
		return nil, 0
	}
	conditions, omitted = DecodeConditions(s.conditions[id].body)
	ofForwarder := s.isForwarder(id, conditions)
	for i := range conditions {
		conditions[i].setFacts(ofForwarder)
	}
	conditions = slices.DeleteFunc(conditions, func(c Condition) bool {
		_, l, _ := w.Owner(c.Key.Topic, c.Key.Partition)
		p, _ := w.Progress(c.Key.Topic, c.Key.Partition)
		return l != lease.Lease{Instance: id, Epoch: c.Epoch} || c.Kind.NamesMessage() && c.Offset < p.Next && !s.replays.Pending(c.Key, c.Offset)
	})
	slices.SortStableFunc(conditions, compareConditionKeys)
	return conditions, omitted
}

func compareConditionKeys(a, b Condition) int {
	return lease.CompareKeys(a.Key, b.Key)
}

// Flags of an encoded condition. A string that is not flagged repeats that of the previous entry.
const (
	conditionFull = 1 << iota
	conditionHasTopic
	conditionHasReason

	causeShift = 3 // the next five bits are the Cause
	causeMask  = 1<<5 - 1

	conditionBatch    = 1 << 8
	conditionCallback = 1 << 9

	successesShift = 10 // the next three bits are Successes
	detailShift    = 13 // the next three bits are the Detail
	threeBits      = 1<<3 - 1

	lettersShift = 16 // the next 31 bits are Letters
	lettersMask  = math.MaxInt32

	countShift = 47 // the next 16 bits are Count
	countMask  = math.MaxUint16
)

// ConditionReport is the encoded conditions of a member. The zero value says that all is well.
type ConditionReport struct {
	body    string
	outline string // the body without the counts that change with every retry
}

// tier orders the entries of a report, which may not have space for all.
func (c Condition) tier() int {
	switch {
	case c.IsRemark():
		return 0
	case c.Further:
		return 2
	}
	return 1
}

// NewConditionReport encodes the most serious conditions that fit. It reorders its argument.
func NewConditionReport(conditions []Condition) ConditionReport {
	if len(conditions) == 0 {
		return ConditionReport{}
	}
	slices.SortStableFunc(conditions, func(a, b Condition) int {
		return cmp.Or(cmp.Compare(a.tier(), b.tier()), cmp.Compare(a.Kind, b.Kind), compareConditionKeys(a, b), cmp.Compare(a.Cause, b.Cause))
	})
	var entries, outline []byte
	var previous Condition
	omitted := len(conditions)
	if further := slices.IndexFunc(conditions, func(c Condition) bool { return c.Further }); further >= 0 {
		omitted = further
	}
	for _, c := range conditions {
		c.Reason = c.wireText()
		longer := appendCondition(entries, &c, &previous)
		if len(longer) > maxConditionBytes-binary.MaxVarintLen32 {
			break
		}
		c.Count = min(c.Messages(), ManyMessages) // up to there, the count changes the advice
		c.Attempts, c.Failing, c.PerHour, c.Percent, c.Letters = 0, 0, 0, 0, 0
		outline = appendCondition(outline, &c, &previous)
		entries, previous, omitted = longer, c, max(omitted-1, 0)
	}
	return ConditionReport{body: string(binary.AppendUvarint(nil, uint64(omitted))) + string(entries), outline: string(outline)}
}

func appendCondition(b []byte, c, previous *Condition) []byte {
	flags, first, second := int64(c.Cause&causeMask)<<causeShift, c.Attempts, c.Failing
	if c.Kind.hasRate() {
		first, second = c.PerHour, c.Percent
	}
	var texts []byte
	if c.Full {
		flags |= conditionFull
	}
	if c.Batch {
		flags |= conditionBatch
	}
	if c.LettersToCallback {
		flags |= conditionCallback
	}
	flags |= int64(min(max(c.Letters, 0), lettersMask)) << lettersShift
	flags |= int64(c.Successes&threeBits)<<successesShift | int64(c.Detail&threeBits)<<detailShift
	if c.Messages() != max(c.Failing, 1) {
		flags |= int64(min(max(c.Count, 0), countMask)) << countShift
	}
	if c.Key.Topic != previous.Key.Topic {
		flags, texts = flags|conditionHasTopic, appendBytes(texts, []byte(c.Key.Topic))
	}
	if c.Reason != previous.Reason {
		flags, texts = flags|conditionHasReason, appendBytes(texts, []byte(c.Reason))
	}
	for _, v := range []int64{
		flags, int64(c.wireKind()), int64(c.Key.Partition), c.Epoch, c.Offset + 1, c.Since, int64(min(first, math.MaxInt32)), int64(second),
	} {
		b = binary.AppendUvarint(b, uint64(max(v, 0)))
	}
	return append(b, texts...)
}

// DecodeConditions decodes the body of a report. A malformed one counts as empty.
func DecodeConditions(body string) (conditions []Condition, omitted int) {
	const maxSince = 1 << 47 // JSON cannot hold a year above 9999
	if len(body) > maxConditionBytes {
		return nil, 0
	}
	r := reader{rest: []byte(body)}
	omitted = int(r.uint(lease.MaxKeys))
	var c Condition
	for len(r.rest) > 0 {
		flags := r.uint(math.MaxUint64)
		c.Full, c.Kind = flags&conditionFull != 0, ConditionKind(r.uint(math.MaxUint8))
		c.Key.Partition, c.Epoch = int32(r.uint(math.MaxInt32)), int64(r.uint(math.MaxInt64))
		c.Offset, c.Since = int64(r.uint(math.MaxInt64))-1, int64(r.uint(maxSince))
		c.Attempts, c.Failing = int(r.uint(math.MaxInt32)), int(r.uint(math.MaxInt32))
		if c.Cause, c.PerHour, c.Percent = Cause(flags>>causeShift&causeMask), 0, 0; c.Kind.hasRate() {
			c.PerHour, c.Percent, c.Attempts, c.Failing = c.Attempts, min(c.Failing, 100), 0, 0
		}
		if c.Kind == ConditionPaused && c.Cause == CauseDelayed {
			c.Kind = ConditionThrottled
		}
		if flags&conditionHasTopic != 0 {
			c.Key.Topic = string(r.bytes())
		}
		if flags&conditionHasReason != 0 {
			c.Reason = string(r.bytes())
		}
		if r.failed || len(c.Key.Topic) > lease.MaxTopicName || len(c.Reason) > MaxConditionReason {
			return nil, 0
		}
		if c.Kind.String() != "" {
			decoded := c // the next entry may repeat the whole text
			decoded.Reason, decoded.Batch = strings.CutPrefix(c.Reason, batchPrefix)
			decoded.Batch = decoded.Batch || flags&conditionBatch != 0
			decoded.Letters, decoded.LettersToCallback = int(flags>>lettersShift&lettersMask), flags&conditionCallback != 0
			decoded.Successes, decoded.Detail = Successes(flags>>successesShift&threeBits), Detail(flags>>detailShift&threeBits)
			decoded.Count = int(flags >> countShift & countMask)
			if decoded.Letters > 0 {
				decoded.Reason = strings.TrimSuffix(decoded.Reason, lettersSuffix)
			}
			conditions = append(conditions, decoded)
		}
	}
	return conditions, omitted
}
