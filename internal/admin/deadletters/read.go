// Package deadletters is Admin's view of a dead-letter topic. It reads the topic (read.go), groups
// dead letters by error (summary.go), and chooses which dead letters to replay (plan.go) or discard
// (discard.go). survey.go records what such a choice has seen. harm.go has the rule that leaves some out of a
// replay. expired.go explains the replay of messages that retention has removed, and retention.go says when
// the dead letters themselves expire. generation.go notices the re-creation of a topic without an ID. write.go writes
// the dead letter of a message to skip, and internal/run/deadletter defines its format.
package deadletters

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// ErrNoTopic means that a group has no known dead-letter topic.
var ErrNoTopic = errors.New("no worker has published a dead-letter topic")

// Waiting is a dead letter that has not been replayed or discarded.
type Waiting struct {
	deadletter.Info
	Record *sarama.ConsumerMessage // may be copied, but not kept
	Letter extension.Letter
}

// Marks is a group's record of the dead letters that are done. *extension.Replays implements it.
type Marks interface {
	NextWaiting(extension.Letter) int64
	LatestGeneration(topic string) (extension.Generation, map[int32]extension.Letter)
	Position() int64
}

// minSkip is the number of marked offsets from which Read starts a new fetch to pass over them.
const minSkip = 1000

// Backlog is the dead letters of one group, up to a fixed end.
type Backlog struct {
	Client    *kafka.Client
	Group     string
	Spans     []reader.Span // whole partitions of its dead-letter topics, which other groups may share
	Newest    string        // the one of those topics that the workers have published last
	Marks     Marks
	Requested extension.LetterIndex

	HistoryStart  time.Time // the group may have forgotten its replays and discards from before then
	OmitForgotten bool      // Plan leaves out the dead letters that are older than that
}

// Read passes the waiting dead letters to visit, partition by partition, until it returns false.
func (b *Backlog) Read(ctx context.Context, visit func(Waiting) bool) error {
	more := true
	for _, span := range b.Spans {
		letter := extension.Letter{Topic: span.Topic, TopicID: span.TopicID, Partition: span.Partition}
		previous := int64(-1) // the offset of the group's last dead letter
		// Without a topic ID, only a record's timestamp shows whether the marks apply.
		letter.Offset, letter.Timestamp = span.From, math.MaxInt64
		for resume := b.Marks.NextWaiting(letter); resume < span.To; {
			if resume > span.From {
				span.From, previous = resume, resume-1
			}
			resume = span.To
			err := reader.Scan(ctx, b.Client, span, func(m *sarama.ConsumerMessage) bool {
				info, ok := deadletter.Parse(m.Headers)
				if !ok || info.Group != b.Group {
					return true
				}
				letter.Offset, letter.Timestamp, letter.Gap = m.Offset, max(m.Timestamp.UnixMilli(), -1), m.Offset-previous-1
				previous = m.Offset
				next := b.Marks.NextWaiting(letter)
				if next-m.Offset >= minSkip {
					resume = next
					return false
				}
				more = next > m.Offset || visit(Waiting{info, m, letter})
				return more
			})
			if err != nil || !more {
				return err
			}
		}
	}
	return nil
}

// Filter selects dead letters. Its fields are those of the public DeadLetterFilter.
type Filter struct {
	DeadLetterTopic string // decides what is read; Match ignores it
	Topic           string
	Partitions      []int32
	Key             []byte
	Error           string
	Since, Until    time.Time
	Offsets         []int64
}

// Match reports whether w meets every condition that is set.
func (f Filter) Match(w Waiting) bool {
	written := w.Record.Timestamp
	return (f.Topic == "" || f.Topic == w.Source.Topic) &&
		(len(f.Partitions) == 0 || slices.Contains(f.Partitions, w.Source.Partition) || slices.Contains(f.Partitions, lease.WholeTopic)) &&
		(len(f.Offsets) == 0 || slices.Contains(f.Offsets, w.Source.Offset)) &&
		(f.Key == nil || w.Record.Key != nil && bytes.Equal(f.Key, w.Record.Key)) &&
		(f.Since.IsZero() || !written.Before(f.Since)) && (f.Until.IsZero() || written.Before(f.Until)) &&
		matchesError(w.Error, f.Error)
}

// matchesError reports whether an error contains a pattern, as it is stored or as a Summary shows it.
func matchesError(text, pattern string) bool {
	return containsPattern(text, pattern) || containsPattern(deadletter.Readable(text), pattern) || isRow(text, pattern)
}

// isRow reports whether pattern has the form ^...$, and is all of an error, with * for any of its variable parts.
func isRow(text, pattern string) bool {
	pattern, ok := strings.CutPrefix(pattern, "^")
	if !ok {
		return false
	}
	text, parts := deadletter.Divide(text)
	end := 0
	for _, p := range parts {
		rest, same := strings.CutPrefix(pattern, text[end:p[1]])
		if !same {
			if rest, ok = strings.CutPrefix(pattern, text[end:p[0]]+wildcard); !ok {
				return false
			}
		}
		pattern, end = rest, p[1]
	}
	return pattern == text[end:]+"$"
}

// containsPattern is like strings.Contains, but each * in pattern stands for any text.
func containsPattern(text, pattern string) bool {
	for part := range strings.SplitSeq(pattern, wildcard) {
		var found bool
		if _, text, found = strings.Cut(text, part); !found {
			return false
		}
	}
	return true
}
