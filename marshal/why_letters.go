package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
)

// waitingLetters is what marshal why and marshal groups say about dead letters. They block nothing, so they
// are no problem until they are about to expire.
type waitingLetters struct {
	Count     int                 `json:"count"`
	AtLeast   bool                `json:"at_least"`
	Replaying int                 `json:"replaying"`
	Oldest    *oldestLetter       `json:"oldest,omitempty"`
	Command   string              `json:"command,omitempty"`
	Error     string              `json:"error,omitempty"`
	Expiry    *deadletters.Expiry `json:"expiry,omitempty"` // only from marshal why

	tally deadletters.Tally
}

type oldestLetter struct {
	Time      time.Time `json:"time"`
	Topic     string    `json:"topic"`
	Partition int32     `json:"partition"`
	Offset    int64     `json:"offset"`
}

// countLetters counts the waiting dead letters of a group, a topic or a partition. It returns nil if the
// group has no known dead-letter topic.
func (t *tool) countLetters(ctx context.Context, admin *marshal.Admin, group, topic string, partition int32) *waitingLetters {
	tally, err := deadletters.Count(ctx, func(ctx context.Context, tally *deadletters.Tally) error {
		for l, err := range admin.DeadLetters(ctx, group, marshal.DeadLetterFilter{}) {
			if err != nil {
				return err
			}
			if (topic == "" || l.Topic == topic) && (partition < 0 || l.Partition == partition) {
				tally.Add(&l.Record, originOf(l), l.Replaying)
			}
		}
		return nil
	})
	if errors.Is(err, deadletters.ErrNoTopic) {
		return nil
	}
	w := &waitingLetters{Count: tally.Count, AtLeast: tally.Partial || err != nil, Replaying: tally.Replaying, tally: tally}
	if err != nil {
		w.Error = adminError(err).Error()
	}
	if w.Count > 0 {
		w.Oldest = &oldestLetter{tally.Oldest, tally.Source.Topic, tally.Source.Partition, tally.Source.Offset}
	}
	if w.Count > 0 || tally.Partial {
		filter := deadletters.Filter{Topic: topic}
		if partition >= 0 {
			filter.Partitions = []int32{partition}
		}
		w.Command = "marshal deadletters" + explain.Flag("group", group) + filterAsFlags(filter) + t.connectionFlags()
	}
	return w
}

// findExpiry says when the counted dead letters can expire. It returns nil if they cannot, or if that is unknown.
func (t *tool) findExpiry(ctx context.Context, admin *marshal.Admin, tally *deadletters.Tally, now time.Time) *deadletters.Expiry {
	e := tally.Expiry(ctx, now, func(ctx context.Context, topic string) (deadletters.Retention, error) {
		r, err := admin.Retention(ctx, topic)
		return deadletters.Retention(r), err
	})
	if e != nil {
		e.Command += t.kafkaToolFlags()
	}
	return e
}

// addExpiry completes w, which may be nil, and returns the problems with its warning, if it has one.
func (t *tool) addExpiry(ctx context.Context, admin *marshal.Admin, w *waitingLetters, problems []marshal.Problem, now time.Time) []marshal.Problem {
	if w == nil {
		return problems
	}
	if w.Expiry = t.findExpiry(ctx, admin, &w.tally, now); w.Expiry == nil || !w.Expiry.Warning {
		return problems
	}
	return append(problems, marshal.Problem{
		Code: diagnose.DeadLettersExpiring.String(), Severity: "warning", Partition: -1, Offset: -1,
		Text: w.Expiry.Text, Advice: deadletters.ExpiringAdvice, Command: w.Expiry.Command,
	})
}

// print prints nothing if w is nil.
func (w *waitingLetters) print(out io.Writer, now time.Time) error {
	if w == nil {
		return nil
	}
	var line string
	switch {
	case w.Count == 0 && w.Error != "":
		line = "not counted: " + w.Error
	case w.Count == 0 && w.AtLeast:
		line = fmt.Sprintf("none found so far, but counting stopped after %v. To count them all:", deadletters.TallyLimit)
	case w.Count == 0:
		line = "none waiting."
	default:
		line = w.describe(now) + "\n  See their errors, then replay them after a fix, or discard them:"
	}
	lines := []string{"", "Dead letters: " + line}
	if w.Command != "" {
		lines = append(lines, "    "+w.Command)
	}
	return printLines(out, lines)
}

func (w *waitingLetters) describe(now time.Time) string {
	text, oldest := fmt.Sprint(w.Count, " waiting"), "the oldest"
	if w.AtLeast {
		text, oldest = "at least "+text, "the oldest found"
	}
	if w.Replaying > 0 {
		text += fmt.Sprintf(" (a replay is under way for %d)", w.Replaying)
	}
	text += fmt.Sprintf("; %s is %s offset %d, written %s.", oldest, keyName(w.Oldest.Topic, w.Oldest.Partition), w.Oldest.Offset, ago(now, w.Oldest.Time))
	if w.Error != "" {
		text += "\n  The others could not be counted: " + w.Error
	}
	if w.Expiry != nil && !w.Expiry.Warning { // a warning is among the problems
		text += "\n  " + w.Expiry.Text
	}
	return text
}
