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
)

// waitingLetters is what marshal why and marshal groups say about dead letters. They are no problem, because they block nothing.
type waitingLetters struct {
	Count     int           `json:"count"`
	AtLeast   bool          `json:"at_least"`
	Replaying int           `json:"replaying"`
	Oldest    *oldestLetter `json:"oldest,omitempty"`
	Command   string        `json:"command,omitempty"`
	Error     string        `json:"error,omitempty"`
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
				tally.Add(l.Record.Timestamp, originOf(l), l.Replaying)
			}
		}
		return nil
	})
	if errors.Is(err, deadletters.ErrNoTopic) {
		return nil
	}
	w := &waitingLetters{Count: tally.Count, AtLeast: tally.Partial || err != nil, Replaying: tally.Replaying}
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
		w.Command = "marshal deadletters" + diagnose.Flag("group", group) + filterAsFlags(filter) + t.connectionFlags()
	}
	return w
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
	return text
}
