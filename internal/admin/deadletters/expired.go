package deadletters

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// WhyDoubtful says why it is unknown whether some messages are superseded.
const WhyDoubtful = "Such a message has expired from its topic, and a later one of the same key may have expired too."

// noteStart marks e as expired if its partition starts after it. Its owner can then use the dead letter.
func (e *entry) noteStart(start int64) {
	if e.Offset < start && e.Letter.Topic != "" && e.outcome != extension.ReplayDiffers {
		e.expired, e.outcome = true, extension.ReplayPending
	}
}

// findExpired asks once for the starts of the entries' partitions. It passes over those that fail.
func findExpired(ctx context.Context, client *kafka.Client, entries []*entry) {
	var queries []kafka.OffsetQuery
	index := map[lease.Key]int{}
	for _, e := range entries {
		if _, asked := index[e.Key]; !asked {
			index[e.Key] = len(queries)
			queries = append(queries, kafka.OffsetQuery{Topic: e.Key.Topic, Partition: e.Key.Partition, At: reader.FirstOffset})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, client.RequestTimeout())
	defer cancel()
	starts := client.Offsets(ctx, queries)
	for _, e := range entries {
		if start := starts[index[e.Key]]; start.Err == nil {
			e.noteStart(start.Offset)
		}
	}
}

// Explain returns a sentence on each kind of message that retention has removed. outcomes are those of Items.
func (r *Request) Explain(ctx context.Context, client *kafka.Client, outcomes []extension.ReplayOutcome) (notes []string) {
	s := surveyOf(ctx)
	s.Doubtful = r.doubtful
	var gone []*entry
	for i, outcome := range outcomes {
		if e := r.asked[i]; outcome == extension.ReplayGone {
			gone = append(gone, e)
		} else if e.expired && (outcome == extension.ReplayPending || outcome.Done()) {
			s.Expired++
		}
	}
	findExpired(ctx, client, gone) // an owner does not say why a message is gone
	topics := map[string]bool{}
	for _, e := range gone {
		if e.expired {
			s.Unreadable++
			topics[e.Letter.Topic] = true
		}
	}
	if s.Expired > 0 {
		notes = append(notes, fmt.Sprintf("Messages that have expired, and come from their dead letters: %d.", s.Expired))
	}
	if s.Doubtful > 0 {
		notes = append(notes, fmt.Sprintf("Possibly superseded: %d. %s", s.Doubtful, WhyDoubtful))
	}
	if s.Unreadable > 0 {
		notes = append(notes, fmt.Sprintf("Messages that have expired, and were not rebuilt from their dead letters: %d. Grant the workers Read on topic %s, "+
			"upgrade those of release 0.15.0 or earlier, and replay again. A newer worker logs why it could not read a dead letter.",
			s.Unreadable, problems.Printable(strings.Join(slices.Sorted(maps.Keys(topics)), ", "))))
	}
	return notes
}
