package sim

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

var kindNames = [...]string{
	lease.Foreign: "foreign", lease.KindJoin: "Join", lease.KindHeartbeat: "Heartbeat", lease.KindClaim: "Claim", lease.KindRelease: "Release",
	lease.KindLeave: "Leave", lease.KindEvict: "Evict", lease.KindDirective: "Directive", lease.KindSnapshot: "Snapshot", lease.KindBase: "Base",
	lease.KindProbe: "Probe", lease.KindNewer: "newer",
}

// recordDetail formats the fields of a record that are useful in a trace.
func recordDetail(rec *lease.Record) string {
	var b strings.Builder
	if rec.Seq > 0 {
		fmt.Fprintf(&b, " s%d", rec.Seq)
	}
	switch rec.Kind {
	case lease.KindJoin:
		fmt.Fprintf(&b, " %s ttl %s", rec.Join.Client, rec.Join.TTL)
		for _, in := range rec.Join.Interests {
			b.WriteString(" {")
			for _, t := range in.Topics {
				fmt.Fprintf(&b, "%s:%d ", t.Topic, t.Partitions)
			}
			fmt.Fprintf(&b, "whole=%t max=%d weight=%d greedy=%t options=%d}", in.Whole, in.Max, in.Weight, in.Greedy, in.Options)
		}
		for _, k := range rec.Join.Pinned {
			fmt.Fprintf(&b, " pinned %s", keyString(k))
		}
	case lease.KindHeartbeat:
		for _, t := range rec.Heartbeat.Topics {
			fmt.Fprintf(&b, " %s[", t.Topic)
			for i, p := range t.Partitions {
				fmt.Fprintf(&b, "%d:e%d>%d ", p, t.Epochs[i], t.Next[i])
			}
			b.WriteString("]")
		}
		if rec.Heartbeat.Announces {
			b.WriteString(" announces")
		}
		fmt.Fprintf(&b, " p%d", rec.Heartbeat.P)
	case lease.KindClaim:
		for _, k := range rec.Claim.Keys {
			b.WriteString(" " + keyString(k))
		}
	case lease.KindRelease, lease.KindLeave:
		for i := range rec.Release.Keys {
			k := &rec.Release.Keys[i]
			fmt.Fprintf(&b, " %s e%d %v", keyString(k.Key), k.Epoch, k.Next)
		}
		if !rec.Release.Successor.IsZero() {
			fmt.Fprintf(&b, " to %s", rec.Release.Successor.String()[:4])
		}
		if rec.Release.Unfit {
			b.WriteString(" unfit")
		}
		if rec.Leave.Keep && rec.Kind == lease.KindLeave {
			fmt.Fprintf(&b, " keep %s", rec.Leave.Grace)
		}
	case lease.KindEvict:
		for _, t := range rec.Evict.Targets {
			fmt.Fprintf(&b, " %s renewed %d", t.Instance.String()[:4], t.Renewed)
		}
		if rec.Evict.Takeover {
			b.WriteString(" takeover")
		}
	case lease.KindDirective:
		if c, ok := extension.ParseControl(rec); ok {
			return fmt.Sprintf(" s%d %s %s:%d", rec.Seq, c.Verb(), cmp.Or(c.Client, keyString(c.Key)), c.Offset)
		}
		b.WriteString(" " + directiveDetail(&rec.Directive))
	case lease.KindSnapshot:
		fmt.Fprintf(&b, " upto %d %d/%d", rec.Snapshot.Upto, rec.Snapshot.Index+1, rec.Snapshot.Count)
	case lease.KindBase:
		fmt.Fprintf(&b, " seen %d", rec.Base.Seen)
	case lease.KindProbe:
		fmt.Fprintf(&b, " wants base %t", rec.Probe.WantsBase)
	}
	return b.String()
}

// directiveNames has the directives that are neither a Seek nor part of an operator's command.
var directiveNames = map[lease.DirectiveKind]string{
	lease.Consuming: "consuming", lease.StraysSeen: "strays seen", lease.StraysGone: "strays gone",
	extension.ReportConditions: "reports conditions", extension.ReportCrashes: "reports crashes", extension.ReportInterruptions: "reports interruptions",
	extension.RequestReplay: "requests a replay", extension.ReportReplay: "reports a replay",
	extension.LettersDone: "dead letters done", extension.LetterTopic: "dead-letter topic",
}

// directiveDetail formats a directive that is not an operator's command.
func directiveDetail(d *lease.Directive) string {
	switch d.Kind {
	case extension.Acknowledge:
		return fmt.Sprintf("acknowledges %d", d.Next)
	case lease.Seek:
		name := "seek"
		if extension.IsRestoringSeek(d) {
			name = "restoring seek"
		}
		return fmt.Sprintf("%s %s to %d e%d", name, keyString(d.Key), d.Next, d.Epoch)
	}
	name := cmp.Or(directiveNames[d.Kind], fmt.Sprintf("kind %d", d.Kind))
	if d.Key.Topic == "" {
		return name
	}
	return name + " " + keyString(d.Key)
}

// tracePlan writes to the trace the partition moves that an assignment requires, and the counts of
// moves made and allowed so far.
func (s *simulation) tracePlan(plan *policy.Plan) {
	if !s.tracing() {
		return
	}
	var moves strings.Builder
	for _, mv := range plan.Moves() {
		fmt.Fprintf(&moves, " %s %s>%s", keyString(mv.Key), s.names[mv.From], s.names[mv.To])
	}
	s.tracef("  assignment after %d of %d allowed moves:%s", s.live.Moves, s.live.MovesBound, moves.String())
}
