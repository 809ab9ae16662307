package marshal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// EventKind identifies the type of an [Event].
type EventKind int

// The kinds of events. ClaimStarted, ClaimDraining, ClaimResumed and ClaimReleased are not logged
// individually; one log line lists all current claims instead.
const (
	// MemberJoined reports that a member, possibly this one, joined the group.
	MemberJoined EventKind = iota + 1
	// MemberLeft reports that a member left the group.
	MemberLeft
	// MemberParked reports that a member left and its claims are reserved for the next instance
	// with its client ID.
	MemberParked
	// MemberEvicted reports that a member's lease expired or that its next instance replaced it. If
	// it is this member, it rejoins.
	MemberEvicted
	// ClientIDInUse reports that another running process has this client ID. It repeats every
	// minute.
	ClientIDInUse
	// HandOutSuspended reports that delivery stopped because the lease was not confirmed in time.
	HandOutSuspended
	// HandOutResumed reports that the lease is confirmed and delivery resumed.
	HandOutResumed
	// ClaimStarted reports that this member now owns a partition or topic.
	ClaimStarted
	// ClaimDraining reports that a claim stopped delivering messages ahead of a handover.
	ClaimDraining
	// ClaimResumed reports that the handover was cancelled and the claim delivers again.
	ClaimResumed
	// ClaimReleased reports that a claim was handed over, released, reserved by Terminate(false) or
	// restarted by a seek.
	ClaimReleased
	// ClaimLost reports that a claim ended without this member releasing it.
	ClaimLost
	// DrainCut reports that a claim ended with uncommitted messages, because DrainTimeout expired
	// or Terminate(false) reserved it. Outside Run, OnRevoked can still commit them.
	DrainCut
	// ClaimStalled reports that a claim reached MaxInFlight, or that its oldest message is still
	// uncommitted after StallTimeout (20 s if that is not set).
	ClaimStalled
	// ClaimGivenUp reports that a stalled claim is being handed over to another member.
	ClaimGivenUp
	// OffsetChanged reports that an offset was set by a seek, by another client or because it was
	// out of range.
	OffsetChanged
	// PartitionFailed reports that a partition cannot be read. Err is a [*PartitionError]. It
	// repeats every 10 s.
	PartitionFailed
	// TopicChanged reports that a topic was created, expanded, deleted or re-created. It repeats
	// every minute for a missing topic.
	TopicChanged
	// MixedClaims reports that members disagree on ClaimEntireTopic for a topic.
	MixedClaims
	// UpgradeNeeded reports that the group uses a newer protocol version.
	UpgradeNeeded
	// HistoryDiffers reports that a snapshot or another member's history differs from what this
	// process read. It also reports that the process has moved to another cluster.
	HistoryDiffers
	// ForeignRecord reports that another program wrote to the coordination topic under this group
	// ID. The record is skipped unless it passes for a member's. Each kind of such record is reported
	// at most once a minute.
	ForeignRecord
	// PartitionPaused reports a call of Pause, which stops delivery in this process. Partition is
	// -1 for a whole topic.
	PartitionPaused
	// PartitionResumed reports a call of Resume.
	PartitionResumed
	// Trouble reports any other problem. One that may be transient is reported after 2 s, and then
	// every 10 s.
	Trouble
	// GroupPaused reports that an operator paused a partition, or a topic if Partition is -1, for
	// the whole group. Text has the author and the reason. Every member reports this kind and the
	// next four, and a member that joins reports the commands that are still in force.
	GroupPaused
	// GroupResumed reports that an operator resumed a partition or topic.
	GroupResumed
	// MemberDrained reports that an operator told Client to hand over its partitions.
	MemberDrained
	// MemberUndrained reports that an operator let Client take partitions again.
	MemberUndrained
	// MessageSkipped reports that an operator skipped the message at Offset.
	MessageSkipped
	// BalancingChanged reports that an assignment option is not in effect because of the member that
	// Text names, or that it is in effect again.
	BalancingChanged
)

var kindNames = []string{
	"None", "MemberJoined", "MemberLeft", "MemberParked", "MemberEvicted", "ClientIDInUse", "HandOutSuspended", "HandOutResumed",
	"ClaimStarted", "ClaimDraining", "ClaimResumed", "ClaimReleased", "ClaimLost", "DrainCut", "ClaimStalled", "ClaimGivenUp",
	"OffsetChanged", "PartitionFailed", "TopicChanged", "MixedClaims", "UpgradeNeeded", "HistoryDiffers", "ForeignRecord",
	"PartitionPaused", "PartitionResumed", "Trouble", "GroupPaused", "GroupResumed", "MemberDrained", "MemberUndrained", "MessageSkipped",
	"BalancingChanged",
}

// String returns the name of the constant.
func (k EventKind) String() string {
	if k < 0 || int(k) >= len(kindNames) {
		return fmt.Sprintf("EventKind(%d)", int(k))
	}
	return kindNames[k]
}

// MarshalText encodes k as its name.
func (k EventKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText decodes a name written by MarshalText.
func (k *EventKind) UnmarshalText(text []byte) error {
	i := slices.Index(kindNames, string(text))
	if i < 0 {
		return fmt.Errorf("marshal: unknown event kind %.40q", text)
	}
	*k = EventKind(i)
	return nil
}

// Event describes a change in the group or in this process's claims. Fields that do not apply are
// zero, except Partition, which is -1. In JSON, field names are lower case, fields that do not
// apply are omitted, and Err is a string.
type Event struct {
	Time      time.Time
	Kind      EventKind
	Group     string
	Topic     string
	Partition int32 // -1 for a whole topic, or if no partition is involved
	// Offset is the new offset for OffsetChanged, and the offset in the coordination topic for
	// ForeignRecord. For PartitionFailed, ClaimStalled, ClaimGivenUp and ClaimLost it is where the
	// partition stopped; ClaimLost has -1 for a whole topic or a claim that had not started.
	Offset           int64
	Token            int64  // the claim's fencing token
	Client, Instance string // the member concerned; for ClaimLost, the new owner if known
	Err              error  // the problem, if any
	Text             string // the description that is logged
	Missed           int64  // events dropped before this one because the subscriber was too slow
}

// MarshalJSON implements json.Marshaler.
func (e Event) MarshalJSON() ([]byte, error) {
	j := struct {
		Time      time.Time `json:"time"`
		Kind      EventKind `json:"kind"`
		Group     string    `json:"group,omitempty"`
		Topic     string    `json:"topic,omitempty"`
		Partition *int32    `json:"partition,omitempty"`
		Offset    *int64    `json:"offset,omitempty"`
		Token     int64     `json:"token,omitempty"`
		Client    string    `json:"client,omitempty"`
		Instance  string    `json:"instance,omitempty"`
		Err       string    `json:"err,omitempty"`
		Text      string    `json:"text"`
		Missed    int64     `json:"missed,omitempty"`
	}{Time: e.Time, Kind: e.Kind, Group: e.Group, Topic: e.Topic, Token: e.Token, Client: e.Client, Instance: e.Instance, Text: e.Text, Missed: e.Missed}
	if e.Topic != "" && e.Partition >= 0 {
		j.Partition = &e.Partition
	}
	if e.hasOffset() {
		j.Offset = &e.Offset
	}
	if e.Err != nil {
		j.Err = e.Err.Error()
	}
	return json.Marshal(j)
}

func (e *Event) hasOffset() bool {
	return e.Kind == OffsetChanged || e.Kind == MessageSkipped || e.Kind == PartitionFailed || e.Kind == ForeignRecord ||
		e.Kind == ClaimStalled || e.Kind == ClaimGivenUp || e.Kind == ClaimLost && e.Offset >= 0
}

// eventFields returns the log fields for e.
func eventFields(e *Event) logrus.Fields {
	f := logrus.Fields{"event": e.Kind.String()}
	if e.Topic != "" {
		f["topic"] = e.Topic
		if e.Partition >= 0 {
			f["partition"] = e.Partition
		}
	}
	if e.Token != 0 {
		f["token"] = e.Token
	}
	if e.hasOffset() {
		f["offset"] = e.Offset
	}
	if e.Instance != "" {
		f["instance"] = e.Instance
	}
	return f
}

// problem returns the event as an error.
func (e *Event) problem() error {
	if e.Err != nil {
		return e.Err
	}
	return errors.New("marshal: " + e.Text)
}

func (e *Event) began() time.Time {
	if e.Time.IsZero() {
		return time.Now()
	}
	return e.Time
}

// publicEvent converts the event of an internal package.
func publicEvent(e event.Event) Event {
	return Event{
		Time: e.Time, Kind: EventKind(slices.Index(kindNames, string(e.Kind))), Topic: e.Topic, Partition: e.Partition,
		Offset: e.Offset, Token: e.Token, Client: e.Client, Instance: e.Instance, Err: e.Err, Text: e.Text,
	}
}

// Events returns the events of the group and of this member's claims, in order. The subscription
// starts when Events is called, not when iteration starts. It ends when ctx is done, or after the
// last event of a terminated Marshaler. A nil ctx is never done. The sequence is single-use.
//
// A slow subscriber blocks nothing. Up to 4,096 events are queued for it; beyond that the oldest
// are dropped and counted in [Event.Missed]. A sequence that is never iterated keeps its queue
// until ctx is done. Without subscribers, an event costs only its log line.
func (m *Marshaler) Events(ctx context.Context) iter.Seq[Event] {
	must(m != nil, zeroMarshaler)
	return m.subscribe(ctx, nil, m.closed)
}

// subscribe returns the events that wants selects, or all if it is nil, until done's owner ends.
func (m *Marshaler) subscribe(ctx context.Context, wants func(Event) bool, done <-chan struct{}) iter.Seq[Event] {
	if ctx == nil { // Events cannot return an error
		ctx = context.Background()
	}
	deliveries := m.events.Subscribe(ctx, wants, done)
	return func(yield func(Event) bool) {
		for d := range deliveries {
			d.Event.Time, d.Event.Missed = d.Time, d.Missed
			if !yield(d.Event) {
				return
			}
		}
	}
}

// emit logs and publishes an event. It never blocks and may be called with any lock held.
func (m *Marshaler) emit(level logrus.Level, e Event) {
	m.cluster.logger.Log(level, m.eventFields(&e), "marshal: "+e.Text)
	m.publish(e)
}

// publish sends an event to subscribers without logging it.
func (m *Marshaler) publish(e Event) {
	e.Group = m.groupID
	if e.Topic == "" {
		e.Partition = lease.WholeTopic
	}
	m.events.Publish(e)
}

// reportProblem records a failure that recurs every period while its cause lasts. The event is
// emitted after 2 s and then every 10 s, and Healthy returns e.problem() meanwhile. If e.Time is
// set, it is when the failed attempt began. It never blocks and may be called with any lock held.
func (m *Marshaler) reportProblem(key string, period time.Duration, e Event) {
	if m.problems.Report(key, e.problem(), period, e.began(), time.Now()) {
		m.emit(logrus.WarnLevel, e)
	}
}

// Events is like [Marshaler.Events], limited to this consumer's topics and to the membership:
// HandOutSuspended, HandOutResumed, ClientIDInUse, UpgradeNeeded, HistoryDiffers, ForeignRecord,
// Trouble, and the Member events of this client id. The sequence ends when ctx ends, or after the
// last event of a terminated consumer.
func (c *Consumer) Events(ctx context.Context) iter.Seq[Event] {
	c.mustBeReal()
	return c.m.subscribe(ctx, func(e Event) bool { return c.concerns(&e) }, c.closed)
}

// concerns reports whether an event belongs in this consumer's Events.
func (c *Consumer) concerns(e *Event) bool {
	switch {
	case e.Topic != "":
		return c.topicSet.Tracks(e.Topic)
	case e.Kind == MemberJoined, e.Kind == MemberLeft, e.Kind == MemberParked, e.Kind == MemberEvicted,
		e.Kind == MemberDrained, e.Kind == MemberUndrained:
		return e.Client == c.m.clientID
	}
	return true
}

// reportProblem is Marshaler.reportProblem for a problem of this consumer alone.
func (c *Consumer) reportProblem(key string, period time.Duration, e Event) {
	if c.health.Report(key, e.problem(), period, e.began(), time.Now()) {
		c.m.emit(logrus.WarnLevel, e)
	}
}

// reporter is the event.Reporter of a Marshaler or of one of its Consumers.
type reporter struct {
	m        *Marshaler
	problems *problems.Problems
}

func (c *Consumer) reporter() event.Reporter { return reporter{c.m, &c.health} }

func (r reporter) Emit(level logrus.Level, e event.Event) { r.m.emit(level, publicEvent(e)) }

func (r reporter) Log(level logrus.Level, text string) {
	r.m.cluster.logger.Log(level, r.m.fields(), "marshal: "+text)
}

// Report attributes a failure that concerns no particular topic to this member.
func (r reporter) Report(key string, period time.Duration, reported event.Event) {
	e := publicEvent(reported)
	if e.Kind == Trouble && e.Topic == "" && e.Client == "" {
		e.Client = r.m.clientID
	}
	if r.problems.Report(key, e.problem(), period, e.began(), time.Now()) {
		r.m.emit(logrus.WarnLevel, e)
	}
}

func (r reporter) Remind(key string, e event.Event) {
	if r.problems.Remind(key, e.Problem(), time.Now()) {
		r.Emit(logrus.WarnLevel, e)
	}
}

func (r reporter) Clear(key string) { r.problems.Clear(key) }

func (m *Marshaler) eventFields(e *Event) logrus.Fields {
	f := eventFields(e)
	f["group"], f["client"] = m.groupID, m.clientID
	return f
}
