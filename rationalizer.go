package marshal

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/coord/follow"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// A rationalizer is a goroutine that reads one partition of the coordination topic. It applies each
// group's records, in order, to that group's world state, which holds the members, their claims and the
// committed offsets. Every process applies the same records, so all of them reach the same state.
//
// This file passes the results on to the Marshalers of this process. For each fetch response, the
// rationalizer takes a group's lock at that group's first record. It applies each record and calls
// Applied. After the last one it calls Step, and only then unlocks. So whoever else takes the lock
// finds members that have reacted to all those records. A claim that the world state has ended, for
// example, has been stopped.
//
// A member's own records reach it in the same way. It learns the effect of one only by reading it
// back, because another member's record may have come first. The records of the replay before a
// join reach no member, which starts from the resulting world state.
//
// The read loop is in internal/coord/follow/rationalizer.go, and the effect of each record in
// internal/protocol/lease.

// group connects the world state of a group, which package follow maintains, to the group's members
// in this process. It checks each record for a foreign author and steps the members.
type group struct {
	*follow.Group
	cluster *KafkaCluster

	// mu, the group lock, guards the world state and the local members, which the rationalizer
	// steps and their timers tick. Code that holds it must not do I/O or call the application. It
	// must not block on a channel either, except in dispatcher.retract.
	mu      *sync.Mutex
	planner *policy.Planner
	members []*Marshaler
	foreign foreignRecords

	display        sync.Mutex // held while State is built, and taken before mu
	displayPlanner policy.Planner
}

// newGroup is the follower's NewListener.
func (c *KafkaCluster) newGroup(g *follow.Group) follow.Listener {
	return &group{Group: g, cluster: c, mu: g.Mutex(), planner: new(policy.Planner)}
}

// groupOf returns what newGroup made for g.
func groupOf(g *follow.Group) *group { return g.Listener().(*group) }

// Step passes the events of a whole fetch response to each local member. A member therefore decides
// from the latest state, and does not act on one that a later record has already changed.
func (g *group) Step(events []lease.Event, now member.Now) {
	for _, m := range g.members {
		m.step(events, now)
	}
}

// Lost ends each local member's instance, and with it its claims. The world state that granted them
// has been discarded, so no record will end them.
func (g *group) Lost(reason string) {
	for _, m := range g.members {
		m.end(reason)
	}
}

// Restored lets the local members join again.
func (g *group) Restored() {
	for _, m := range g.members {
		m.rejoin()
	}
}

// Emit logs an event once for the group and publishes it to each local member.
func (g *group) Emit(level logrus.Level, e event.Event) {
	public := publicEvent(e)
	f := eventFields(&public)
	f["group"] = g.Name()
	g.cluster.logger.Log(level, f, "marshal: "+e.Text)
	g.Publish(e)
}

// Publish publishes an event to each local member without logging it.
func (g *group) Publish(e event.Event) {
	for _, m := range g.members {
		m.publish(publicEvent(e))
	}
}

// foreignRecords counts the records that other programs wrote under a group's ID. The group lock
// guards it.
type foreignRecords struct {
	count   int64
	repeats problems.Limiter
	rebased int64 // the broker's timestamp of the last Base, in Unix ms
}

// lateRecordWindow is how long records of earlier members may still arrive after a Base.
const lateRecordWindow = time.Minute

// Applied counts the record just applied if another program wrote it, and reports each
// reason at most once a minute.
func (g *group) Applied(e *coordlog.Entry, rec *lease.Record, events []lease.Event) {
	f := &g.foreign
	for i := range events {
		if events[i].Kind == lease.Rebased {
			f.rebased = e.Timestamp
		}
	}
	why := g.forgedReason(rec)
	if why == "" {
		why = g.foreignReason(e, rec, events)
	}
	if why == "" {
		return
	}
	f.count++
	// A writer that invents an instance ID for each record must not flood the log.
	if !f.repeats.Allow(strings.Replace(why, rec.Instance.String(), "", 1), time.Now()) {
		return
	}
	g.Emit(logrus.WarnLevel, event.Event{Kind: event.ForeignRecord, Offset: e.Offset, Text: fmt.Sprintf(
		"another program writes to the coordination topic under this group ID: the record at %s/%d offset %d (%d bytes) %s, %d so far",
		g.cluster.settings.topic, g.Shard(), e.Offset, len(e.Value), why, f.count)})
}

// forgedReason describes a record that names a local member as its author but has a sequence number
// that the member has not reached. Otherwise it returns "". The record still takes effect, because
// other members cannot detect the forgery. A member that has left no longer knows its sequence number.
func (g *group) forgedReason(rec *lease.Record) string {
	for _, m := range g.members {
		if m.instance == rec.Instance && m.member != nil && !m.hasLeft && rec.Seq > m.member.Seq() {
			return fmt.Sprintf("names this process (%s) as its author but was written elsewhere; applied anyway", lease.Printable(m.clientID))
		}
	}
	return ""
}

// foreignReason returns why no member can have written the record. It returns "" for a member's
// record, even a late or duplicate one.
func (g *group) foreignReason(e *coordlog.Entry, rec *lease.Record, events []lease.Event) string {
	if len(events) == 0 || events[0].Kind != lease.Ignored || events[0].Key != (lease.Key{}) {
		return ""
	}
	author := g.Log().World().Instance(rec.Instance)
	switch reason := events[0].Reason; {
	case coordlog.WrittenByOriginal(e.Value):
		return "is from the original Marshal, which needs a separate topic (see WithTopic); skipped"
	case rec.Kind == lease.Foreign:
		return "cannot be read; skipped"
	case reason == lease.AuthorUnknown && e.Timestamp-g.foreign.rebased > lateRecordWindow.Milliseconds(), rec.Kind == lease.KindNewer && author == nil:
		return fmt.Sprintf("is from instance %v, which has never joined; skipped", rec.Instance)
	case reason == lease.Malformed && rec.Kind != lease.KindNewer:
		return "has values that no member writes; skipped"
	}
	return ""
}
