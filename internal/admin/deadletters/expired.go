package deadletters

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// noteStart marks e as expired if its partition starts after it. Its owner can then use the dead letter.
func (e *entry) noteStart(start int64) {
	if e.Offset < start && e.Letter.Topic != "" && e.outcome != extension.ReplayDiffers {
		e.expired, e.outcome = true, extension.ReplayPending
	}
}

// findExpired asks once for the starts of the entries' partitions. It returns those that exist, but gave no answer.
func findExpired(ctx context.Context, client *kafka.Client, entries []*entry) (unknown map[lease.Key]bool) {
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
	unknown = map[lease.Key]bool{}
	for _, e := range entries {
		if start := starts[index[e.Key]]; start.Err == nil {
			e.noteStart(start.Offset)
		} else if !errors.Is(start.Err, kafka.ErrUnknownTopic) {
			unknown[e.Key] = true
		}
	}
	return unknown
}

// Explain returns a sentence on each kind of message that retention has removed or the rules leave out.
// outcomes are those of Items.
func (r *Request) Explain(ctx context.Context, client *kafka.Client, outcomes []extension.ReplayOutcome) (notes []string) {
	var missed []*entry
	for i, outcome := range outcomes {
		if e := r.asked[i]; e.Letter.Topic != "" && (outcome == extension.ReplayGone || outcome == extension.ReplayDiffers) {
			missed = append(missed, e)
		}
	}
	unknown := findExpired(ctx, client, missed) // an owner does not say why a message is gone
	unreadable, topics := 0, map[string]bool{}
	for _, e := range missed {
		if e.expired || unknown[e.Key] {
			unreadable++
			topics[e.Letter.Topic] = true
		}
	}
	surveyOf(ctx).Unreadable = unreadable
	if r.Expired > 0 {
		notes = append(notes, fmt.Sprintf("Messages that have expired, and come from their dead letters: %d.", r.Expired))
	}
	notes = append(notes, r.explainRules()...)
	if unreadable > 0 {
		notes = append(notes, fmt.Sprintf("Messages that seem to have expired, but were not rebuilt from their dead letters: %d. "+
			"Check that the workers have Read on topic %s, and upgrade those of release 0.15.0 or earlier. A newer worker logs the cause. "+
			"Then replay again, but preview that first: later messages of the same keys may have been handled by now.",
			unreadable, lease.Printable(strings.Join(slices.Sorted(maps.Keys(topics)), ", "))))
	}
	return notes
}
