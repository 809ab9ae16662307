package audit

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Move is a change in the ownership of one key. The root package documents the fields, as those of
// OwnershipChange.
type Move struct {
	Offset             int64
	Time               time.Time
	Kind, Cause        string
	Topic              string
	Partition          int32
	From, FromInstance string
	To, ToInstance     string
	Text               string
}

// cause is the reason for a move, as a code and in words.
type cause struct{ code, text string }

// mover derives the moves of one record.
type mover struct {
	log     *history.Log
	planner *policy.Planner
	rec     *lease.Record
	each    func(Move)

	// What the record erases, noted before it is applied.
	released map[lease.Key]cause
	evicted  map[lease.InstanceID]cause
	reset    []Move

	// The topics of the member that subscribes was last asked about.
	subscriber *lease.Instance
	topics     map[string]bool
}

// TakeMoves is like log.Take, and passes each change of ownership to each. Records do not state why
// a key moves, so the cause is derived from the state in which the record is applied.
func TakeMoves(log *history.Log, planner *policy.Planner, rec *lease.Record, value []byte, events []lease.Event, each func(Move)) ([]lease.Event, history.Outcome) {
	m := mover{log: log, planner: planner, rec: rec, each: each}
	m.prepare()
	before := len(events)
	events, outcome := log.Take(rec, value, events)
	for i := before; i < len(events); i++ {
		m.report(&events[i])
	}
	return events, outcome
}

func (m *mover) prepare() {
	w := m.log.World()
	switch m.rec.Kind {
	case lease.KindRelease:
		if author := w.Instance(m.rec.Instance); author != nil {
			m.released = map[lease.Key]cause{}
			for _, k := range m.rec.Release.Keys {
				m.released[k.Key] = m.releaseCause(author, k.Key)
			}
		}
	case lease.KindEvict:
		m.evicted = map[lease.InstanceID]cause{}
		for _, target := range m.rec.Evict.Targets {
			switch in := w.Instance(target.Instance); {
			case in == nil:
			case in.Status == lease.IsParked:
				m.evicted[in.ID] = cause{"expired", fmt.Sprintf("the owner did not restart within %v", in.TTL)}
			default:
				m.evicted[in.ID] = cause{"expired", fmt.Sprintf("the owner sent no heartbeat for its lease of %v", in.TTL)}
			}
		}
	case lease.KindBase:
		for k, l := range w.Leases() {
			m.reset = append(m.reset, m.move("eviction", k, l.Instance, lease.InstanceID{}, cause{"reset", "the group's history was reset"}))
		}
	}
}

func (m *mover) releaseCause(author *lease.Instance, k lease.Key) cause {
	switch drain, drained := m.log.Extension().Controls().Drained(author.Client); {
	case drained && extension.Supports(m.log.World(), author.ID):
		return cause{"drain", drain.By + " drained the owner" + reasonOf(drain)}
	case m.rec.Release.Unfit:
		return cause{"stall", "processing stalled at the owner"}
	case !m.subscribes(author, k.Topic) && m.log.Extension().CannotConnect(author):
		return cause{"unsubscribed", "the owner could not connect to its service"}
	case !m.subscribes(author, k.Topic):
		return cause{"unsubscribed", "the owner was shutting down or no longer consumed it"}
	}
	if ext := m.log.Extension(); ext.LoadRound().Start != 0 { // planning is costly, so only with load figures
		if reason := m.planner.PlanWith(m.log.World(), ext).Reason(k, m.rec.Release.Successor); reason != "" {
			return cause{"load", reason}
		}
	}
	return cause{"balance", "to even out the members' shares"}
}

// subscribes reports whether one of a member's consumers subscribes to a topic.
func (m *mover) subscribes(in *lease.Instance, topic string) bool {
	if m.subscriber != in { // a record can move thousands of topics
		m.subscriber, m.topics = in, map[string]bool{}
		for _, interest := range in.Interests {
			for _, t := range interest.Topics {
				m.topics[t.Topic] = true
			}
		}
	}
	return m.topics[topic]
}

func (m *mover) report(e *lease.Event) {
	var none lease.InstanceID
	w, restarted := m.log.World(), cause{"restart", "the owner restarted"}
	switch e.Kind {
	case lease.Granted:
		why := cause{"unowned", "it had no owner"}
		if !e.By.IsZero() {
			why = restarted
		} else if !m.subscribes(w.Instance(e.Instance), e.Key.Topic) {
			why = cause{"manual", "the application claimed it manually"}
		}
		m.each(m.move("claim", e.Key, e.By, e.Instance, why))
	case lease.TakenOver:
		m.each(m.move("claim", e.Key, e.By, e.Instance, restarted))
	case lease.HandedOver:
		m.each(m.move("handover", e.Key, e.By, e.Instance, m.released[e.Key]))
	case lease.Released:
		kind, why := "release", m.released[e.Key]
		switch m.rec.Kind {
		case lease.KindEvict:
			kind, why = "eviction", m.evicted[e.Instance]
		case lease.KindLeave:
			why = cause{"left", "the owner left the group"}
		case lease.KindClaim:
			why = restarted
		}
		m.each(m.move(kind, e.Key, e.Instance, none, why))
	case lease.Parked:
		for k := range w.HeldBy(e.Instance) {
			m.each(m.move("park", k, e.Instance, e.Instance, cause{"restart", "the owner stopped and reserved it for its restart"}))
		}
	case lease.Sought:
		text := fmt.Sprintf("%s set the offset to %d", w.Instance(e.Author).Client, e.Next)
		m.each(m.move("seek", e.Key, e.Instance, e.Instance, cause{"seek", text}))
	case lease.Rebased:
		for _, move := range m.reset {
			m.each(move)
		}
	}
}

func (m *mover) move(kind string, k lease.Key, from, to lease.InstanceID, why cause) Move {
	move := Move{
		Offset: m.rec.Offset, Time: time.UnixMilli(m.rec.Timestamp), Kind: kind, Cause: why.code, Text: why.text,
		Topic: k.Topic, Partition: k.Partition,
	}
	if in := m.log.World().Instance(from); in != nil {
		move.From, move.FromInstance = in.Client, from.String()
	}
	if in := m.log.World().Instance(to); in != nil {
		move.To, move.ToInstance = in.Client, to.String()
	}
	return move
}
