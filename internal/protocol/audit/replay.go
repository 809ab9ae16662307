package audit

import (
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// describeReplay describes a directive of a dead-letter replay.
func describeReplay(d *lease.Directive, member string) string {
	switch d.Kind {
	case extension.LetterTopic:
		return fmt.Sprintf("%s publishes the dead-letter topic %q", member, d.Key.Topic)
	case extension.LettersDone:
		if discard, ok := extension.ParseDiscard(d); ok {
			return describeDiscard(&discard, member)
		}
		return fmt.Sprintf("%s records again which dead letters of %s have been replayed or discarded", member, keyName(d.Key))
	case extension.ReportReplay:
		return fmt.Sprintf("%s reports replay outcomes for %s: %d", member, keyName(d.Key), len(extension.ParseReplayReport(d)))
	}
	q, ok := extension.ParseReplayRequest(d)
	if !ok {
		return member + " writes a malformed replay request"
	}
	what := fmt.Sprintf("offset %d", q.Entries[0].Offset)
	if n := len(q.Entries); n > 1 {
		what = fmt.Sprintf("%d messages from %s to %d", n, what, q.Entries[n-1].Offset)
	}
	verb := "replays"
	if q.IsCancellation() {
		verb = "cancels the replay of"
	}
	return fmt.Sprintf("%s %s %s of %s%s, through %s", q.By, verb, what, keyName(q.Key), reasonOf(extension.Control{Reason: q.Reason}), member)
}

func describeDiscard(d *extension.Discard, member string) string {
	last := d.Ranges[len(d.Ranges)-1].To - 1
	what := fmt.Sprintf("%d dead letters up to offset %d", d.Count, last)
	if d.Count == 1 {
		what = fmt.Sprintf("the dead letter at offset %d", last)
	}
	return fmt.Sprintf("%s discards %s of %s%s, through %s", d.By, what, keyName(d.Key), reasonOf(extension.Control{Reason: d.Reason}), member)
}

// addDiscard adds a Change for the record if it is an accepted discard.
func (a *Audit) addDiscard(rec *lease.Record) {
	if rec.Kind != lease.KindDirective || a.log.Extension().Replays().LatestDiscard() != rec.Offset {
		return
	}
	if d, ok := extension.ParseDiscard(&rec.Directive); ok {
		a.entry.Changes = append(a.entry.Changes, Change{
			Kind: "discard", Topic: d.Key.Topic, Partition: d.Key.Partition, By: d.By, Reason: d.Reason, Offset: lease.NoProgress,
		})
	}
}
