package audit

import (
	"fmt"
	"iter"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var kindNames = [...]string{
	lease.Foreign: "foreign", lease.KindJoin: "join", lease.KindHeartbeat: "heartbeat", lease.KindClaim: "claim", lease.KindRelease: "release",
	lease.KindLeave: "leave", lease.KindEvict: "evict", lease.KindDirective: "directive", lease.KindSnapshot: "snapshot", lease.KindBase: "base",
	lease.KindProbe: "probe", lease.KindNewer: "newer",
}

// maxListed is the maximum number of keys, ranges or other items that one line lists.
const maxListed = 8

// name returns an instance's display name, which includes its client ID if that is known.
func (a *Audit) name(id lease.InstanceID) string {
	if m, ok := a.authors.find(id); ok {
		return m.client + " (" + id.String() + ")"
	}
	return id.String()
}

func keyName(k lease.Key) string {
	if k.Partition == lease.WholeTopic {
		return k.Topic + " (whole)"
	}
	return k.Topic + "/" + strconv.Itoa(int(k.Partition))
}

// list joins parts, which are the first of all items, and counts the remaining ones.
func list(parts []string, all int) string {
	if more := all - len(parts); more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(parts, ", ")
}

// owned is an entry in which a record's author acts as the owner of a key. next is -1 if the entry
// has no offset.
type owned struct{ epoch, next int64 }

// entries yields the owned entries of a Heartbeat, Release or Leave, or of a Seek that names an
// epoch.
func entries(rec *lease.Record) iter.Seq2[lease.Key, owned] {
	return func(yield func(lease.Key, owned) bool) {
		switch rec.Kind {
		case lease.KindHeartbeat:
			for i := range rec.Heartbeat.Topics {
				t := &rec.Heartbeat.Topics[i]
				for n, p := range t.Partitions {
					if !yield(lease.Key{Topic: t.Topic, Partition: p}, owned{t.Epochs[n], t.Next[n]}) {
						return
					}
				}
			}
		case lease.KindRelease, lease.KindLeave:
			for i := range rec.Release.Keys {
				k := &rec.Release.Keys[i]
				next := lease.NoProgress
				if k.Key.Partition != lease.WholeTopic && len(k.Next) > 0 {
					next = k.Next[0]
				}
				if !yield(k.Key, owned{k.Epoch, next}) {
					return
				}
			}
		case lease.KindDirective:
			if d := &rec.Directive; d.Kind == lease.Seek && d.Epoch != lease.NoEpoch {
				yield(d.Key, owned{d.Epoch, d.Next})
			}
		}
	}
}

// entryOf returns the offset and epoch that a record states for a partition, directly or as part of
// its whole topic.
func entryOf(rec *lease.Record, k lease.Key) (next, epoch int64) {
	next, epoch = lease.NoProgress, lease.NoEpoch
	for held, o := range entries(rec) {
		if held == k {
			next, epoch = o.next, o.epoch // if there are several, assume that the last one regressed
		}
	}
	if epoch != lease.NoEpoch || rec.Kind != lease.KindRelease && rec.Kind != lease.KindLeave {
		return next, epoch
	}
	for i := range rec.Release.Keys {
		whole := &rec.Release.Keys[i]
		for n, p := range whole.Partitions {
			if whole.Key.Topic == k.Topic && p == k.Partition {
				return whole.Next[n], whole.Epoch
			}
		}
	}
	return next, epoch
}

// describe returns a one-line description of a message.
func (a *Audit) describe(m Message) string {
	rec := m.Record
	if rec.Kind == lease.Foreign {
		if m.Original {
			return "a text record of the original marshal"
		}
		return fmt.Sprintf("a message of %d bytes that cannot be read", len(m.Value))
	}
	who := a.name(a.entry.Author)
	if _, known := a.authors.find(a.entry.Author); !known && a.entry.Client != "" {
		who = fmt.Sprintf("%s (%v)", a.entry.Client, a.entry.Author)
	}
	switch rec.Kind {
	case lease.KindJoin:
		return who + describeJoin(rec)
	case lease.KindHeartbeat:
		return "heartbeat of " + who + describeHeartbeat(rec)
	case lease.KindClaim:
		all := ""
		if rec.Claim.Atomic {
			all = " (all or none)"
		}
		return fmt.Sprintf("%s claims %s%s", who, keyNames(rec.Claim.Keys), all)
	case lease.KindRelease:
		text := fmt.Sprintf("%s releases %s", who, describeOwned(rec))
		if rec.Release.Unfit {
			text += " (cannot keep up)"
		}
		if !rec.Release.Successor.IsZero() {
			text += " to " + a.name(rec.Release.Successor)
		}
		return text
	case lease.KindLeave:
		text := who + " leaves"
		if rec.Leave.Keep {
			text += fmt.Sprintf(" for a restart, reserving its partitions for %v", rec.Leave.Grace)
		}
		if len(rec.Release.Keys) > 0 {
			text += ": " + describeOwned(rec)
		}
		return text
	case lease.KindEvict:
		var targets []string
		for _, t := range rec.Evict.Targets[:min(maxListed, len(rec.Evict.Targets))] {
			targets = append(targets, fmt.Sprintf("%s, silent since offset %d", a.name(t.Instance), t.Renewed))
		}
		verb := "evicts"
		if rec.Evict.Takeover {
			verb = "replaces its previous instance"
		}
		return fmt.Sprintf("%s %s: %s", who, verb, list(targets, len(rec.Evict.Targets)))
	case lease.KindDirective:
		d := &rec.Directive
		if c, ok := extension.ParseControl(rec); ok {
			return describeControl(c, who)
		}
		switch d.Kind {
		case extension.ReportConditions:
			return who + describeConditions(d.Body, time.UnixMilli(rec.Timestamp))
		case extension.RequestReplay, extension.ReportReplay, extension.LettersDone, extension.LetterTopic:
			return describeReplay(d, who)
		case extension.ReportCrashes:
			return who + describeCrashReports(d)
		case extension.ReportInterruptions:
			return who + describeInterruptions(d)
		case extension.Acknowledge:
			return fmt.Sprintf("%s obeys the operators' commands up to offset %d", who, d.Next)
		case lease.Seek:
			if extension.IsRestoringSeek(d) {
				return fmt.Sprintf("%s seeks %s to offset %d in OnAssigned", who, keyName(d.Key), d.Next)
			}
			return fmt.Sprintf("%s seeks %s to offset %d", who, keyName(d.Key), d.Next)
		case lease.Consuming:
			return fmt.Sprintf("%s resumes topic %q", who, d.Key.Topic)
		case lease.StraysSeen:
			if !extension.NamesStrayMember(d) {
				return fmt.Sprintf("%s cannot overwrite Kafka's offsets of topic %q, which Marshal did not commit", who, d.Key.Topic)
			}
			return fmt.Sprintf("%s sees another client using the group id on topic %q", who, d.Key.Topic)
		case lease.StraysGone:
			if !extension.NamesStrayMember(d) {
				return fmt.Sprintf("%s has overwritten Kafka's offsets of topic %q", who, d.Key.Topic)
			}
			return fmt.Sprintf("%s has overwritten another client's commits on topic %q", who, d.Key.Topic)
		}
		return fmt.Sprintf("directive %d of %s", d.Kind, who)
	case lease.KindSnapshot:
		s := &rec.Snapshot
		return fmt.Sprintf("snapshot by %s as of offset %d, chunk %d of %d", who, s.Upto, s.Index+1, s.Count)
	case lease.KindBase:
		return fmt.Sprintf("history reset by a worker that has read up to offset %d", rec.Base.Seen)
	case lease.KindProbe:
		switch gap, isGap := history.GapOf(rec); {
		case isGap:
			return fmt.Sprintf("a starting worker has found no record of the group from offset %d on", gap.From)
		case rec.Probe.Index != "":
			return "a worker notes where each group has last written"
		case rec.Probe.WantsBase:
			return "a starting worker requests a snapshot"
		}
		return "a starting worker reads the broker's clock"
	case lease.KindNewer:
		return fmt.Sprintf("%s uses protocol version %d, newer than this program", who, rec.Version)
	}
	return ""
}

func describeConditions(body string, now time.Time) string {
	conditions, omitted := extension.DecodeConditions(body)
	if len(conditions) == 0 {
		return " reports that nothing blocks its partitions"
	}
	var parts []string
	for _, c := range conditions[:min(maxListed, len(conditions))] {
		if r, known := c.Remark(); known {
			parts = append(parts, fmt.Sprintf("%q", r.Text(now)))
		} else if c.IsRemark() {
			parts = append(parts, fmt.Sprintf("an unknown remark about %s offset %d", keyName(c.Key), c.Offset))
		} else {
			parts = append(parts, fmt.Sprintf("%s %v at offset %d", keyName(c.Key), c.Kind, c.Offset))
		}
	}
	return " reports " + list(parts, len(conditions)+omitted)
}

func describeJoin(rec *lease.Record) string {
	j := &rec.Join
	verb := " joins"
	if rec.Seq > 1 {
		verb = " changes its subscription"
	}
	var subscriptions []string
	for i := range j.Interests {
		in := &j.Interests[i]
		if len(in.Topics) == 0 && in.Options&lease.Forwarder != 0 {
			subscriptions = append(subscriptions, "cannot connect to its service")
			continue
		}
		var topics []string
		for _, t := range in.Topics[:min(maxListed, len(in.Topics))] {
			topics = append(topics, fmt.Sprintf("%s (%d partitions)", t.Topic, t.Partitions))
		}
		text := list(topics, len(in.Topics))
		if in.Whole {
			text += " as whole topics"
		}
		if in.Greedy {
			text += ", greedy"
		}
		if in.Options&lease.CoPartition != 0 {
			text += ", co-partitioned"
		}
		if in.Options&lease.BalanceByLoad != 0 {
			text += ", by load"
		}
		if in.Options&lease.ExactlyOnce != 0 {
			text += ", exactly once"
		}
		if in.Options&lease.Forwarder != 0 {
			text += ", as a forwarder"
		}
		if in.Max > 0 {
			text += fmt.Sprintf(", at most %d", in.Max)
		}
		if in.Weight > 1 {
			text += fmt.Sprintf(", weight %d", in.Weight)
		}
		subscriptions = append(subscriptions, text)
	}
	switch {
	case len(j.Pinned) == 0:
	case len(j.Interests) > 0 && j.Interests[0].Options&lease.Forwarder != 0:
		subscriptions = append(subscriptions, "keeps "+keyNames(j.Pinned))
	default:
		subscriptions = append(subscriptions, "keeps "+keyNames(j.Pinned)+" (claimed manually, or reserved for a restart)")
	}
	text := "nothing"
	if len(subscriptions) > 0 {
		text = strings.Join(subscriptions, "; ")
	}
	if rec.Seq > 1 {
		return fmt.Sprintf("%s: %s", verb, text)
	}
	return fmt.Sprintf("%s from %s with a lease of %v, subscribed to %s", verb, j.Host, j.TTL.Round(time.Millisecond), text)
}

func describeHeartbeat(rec *lease.Record) string {
	h := &rec.Heartbeat
	var at keyList
	for k, o := range entries(rec) {
		at.add(k, " at "+strconv.FormatInt(o.next, 10))
	}
	text := ""
	if len(at.runs) > 0 {
		text = ": " + at.String()
	}
	if h.Load != (lease.Load{}) {
		text += fmt.Sprintf("; %d in flight, lag %d", h.Load.InFlight, h.Load.Lag)
	}
	return text
}

func describeOwned(rec *lease.Record) string {
	var keys keyList
	for i := range rec.Release.Keys {
		k := &rec.Release.Keys[i]
		note := ""
		if len(k.Next) > 0 && k.Key.Partition != lease.WholeTopic {
			note = fmt.Sprintf(" at %d", k.Next[0])
		}
		keys.add(k.Key, note)
	}
	return keys.String()
}
