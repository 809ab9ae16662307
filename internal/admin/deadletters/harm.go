package deadletters

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// A dead letter whose replay may do harm stays waiting. That is so if its message is a state that a later one has or
// may have replaced, and if the group may have forgotten that it was dealt with. This file has the evidence for both.

// These say why it is unknown whether some messages are superseded.
const (
	WhyExpired = "Such a message has expired from its topic, and a later one of the same key may have expired too."
	WhyMoved   = "The topic of such a message has gained partitions, so a later one of the same key may be in another partition."
)

// settingsLimit keeps a broker that cannot describe a topic from using up the time of the whole command.
const settingsLimit = 10 * time.Second

// HistoryStart returns the time before which a group may have forgotten its replays and discards, or the zero time.
// It allows for the error of the workers' clocks, and ignores a start that lies in the future.
func HistoryStart(w *lease.World, now time.Time) time.Time {
	start := time.UnixMilli(lease.TokenBaseTime(w.TokenBase())).Add(-history.OldEnough).Truncate(time.Second).UTC()
	if start.After(now) {
		return time.Time{}
	}
	return start
}

// isForgotten reports whether nobody knows if w was dealt with, because it is older than the group's history.
func (b *Backlog) isForgotten(w Waiting) bool {
	return w.Letter.Timestamp > 0 && w.Record.Timestamp.Before(b.HistoryStart) && !b.Requested.Pending(w.Letter)
}

// superseded reports whether e is known to have a later message of its key.
func (e *entry) superseded() bool { return e.supersededBy > 0 }

// doubtful reports whether a message that supersedes e may be where the comparison cannot see it.
func (e *entry) doubtful() bool {
	return (e.expired || e.moved) && e.keyHash != 0 && !e.superseded() && e.outcome == extension.ReplayPending
}

// CompareCompacted is Compare for the messages of compacted topics, which it marks as states.
func (p *Plan) CompareCompacted(ctx context.Context, client *kafka.Client, readCommitted bool) error {
	for topic, entries := range p.byTopic() {
		compacted, err := p.isCompacted(ctx, client, topic)
		if compacted {
			for _, e := range entries {
				e.compacted = true
			}
			p.Compared, err = true, p.compareTopic(ctx, client, readCommitted, entries)
		}
		if err != nil {
			return fmt.Errorf("cannot check whether a replay would overwrite newer messages of topic %s; -force (ReplayOptions.Force) replays without the check: %w",
				lease.Printable(topic), err)
		}
	}
	return nil
}

// isCompacted reports whether a topic's settings say that its messages are states. If the brokers refuse to
// tell, it notes that and returns false.
func (p *Plan) isCompacted(ctx context.Context, client *kafka.Client, topic string) (bool, error) {
	defer reader.ReportProgress(ctx)
	var settings map[string]string
	_, err := reader.Describe(ctx, client, topic)
	if err == nil {
		attempt, cancel := context.WithTimeout(ctx, settingsLimit)
		defer cancel()
		settings, err = client.TopicSettings(attempt, topic)
	}
	_, refused := errors.AsType[*kafka.BrokerError](err)
	switch {
	case errors.Is(err, kafka.ErrUnknownTopic):
		return false, nil
	case refused && !kafka.Retriable(err), errors.Is(err, kafka.ErrUnsupportedVersion):
		p.unchecked, p.whyUnchecked = append(p.unchecked, topic), err
		return false, nil
	}
	return ParseRetention(settings).Compacted, err
}

// explainRules returns a sentence on each reason for doubt, and on the topics that could not be checked.
func (r *Request) explainRules() (notes []string) {
	if n := r.Doubtful - r.moved; n > 0 {
		notes = append(notes, fmt.Sprintf("Possibly superseded: %d. %s", n, WhyExpired))
	}
	if r.moved > 0 {
		notes = append(notes, fmt.Sprintf("Possibly superseded: %d. %s", r.moved, WhyMoved))
	}
	p := r.plan
	if p.Forgotten > 0 {
		notes = append(notes, fmt.Sprintf("Older than the group's history: %d. The coordination topic has no record of the group from before %s, "+
			"so these dead letters may have been replayed or discarded already.", p.Forgotten, p.historyStart.Format(time.RFC3339)))
	}
	if len(p.unchecked) > 0 {
		notes = append(notes, fmt.Sprintf("Could not check whether %s is compacted, so no superseded message is left out: %v",
			lease.Printable(strings.Join(slices.Sorted(slices.Values(p.unchecked)), " or ")), p.whyUnchecked))
	}
	return notes
}
