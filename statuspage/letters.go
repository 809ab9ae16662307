package statuspage

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

const (
	lettersInterval = 3 * time.Second
	lettersRest     = 15               // a count is repeated no sooner than this many times its own duration
	lettersRetry    = 30 * time.Second // after an incomplete count; brokers log each request that they deny
)

// lettersView is a count of a group's waiting dead letters. It has no errors, which can quote messages.
type lettersView struct {
	HasTopic  bool   `json:"hasTopic"`
	Count     int    `json:"count"`
	AtLeast   bool   `json:"atLeast"`
	Replaying int    `json:"replaying"`
	Oldest    int64  `json:"oldest"` // when it was written
	Partition string `json:"partition"`
	Offset    int64  `json:"offset,string"`
	Command   string `json:"command"`
	Failure   string `json:"failure,omitempty"` // why the count is incomplete
}

// letterCounter limits how much of the time a dead-letter topic is being read.
type letterCounter struct {
	last lettersView
	due  time.Time
}

func (c *letterCounter) read(ctx context.Context, src source, group string) lettersView {
	if start := time.Now(); !start.Before(c.due) {
		c.last = countLetters(ctx, src, group)
		if c.due = time.Now().Add(lettersRest * time.Since(start)); c.last.AtLeast {
			c.due = time.Now().Add(lettersRetry)
		}
	}
	return c.last
}

// countLetters reports a failure in the view, because the rest of the page does not depend on the count.
func countLetters(ctx context.Context, src source, group string) lettersView {
	tally, err := deadletters.Count(ctx, func(ctx context.Context, tally *deadletters.Tally) error {
		for l, err := range src.DeadLetters(ctx, group, marshal.DeadLetterFilter{}) {
			if err != nil {
				return err
			}
			tally.Add(l.Record.Timestamp, deadletter.Origin{Topic: l.Topic, Partition: l.Partition, Offset: l.Offset}, l.Replaying)
		}
		return nil
	})
	if errors.Is(err, deadletters.ErrNoTopic) {
		return lettersView{}
	}
	v := lettersView{
		HasTopic: true, Count: tally.Count, AtLeast: tally.Partial || err != nil, Replaying: tally.Replaying,
		Command: "marshal deadletters" + diagnose.Flag("group", group),
	}
	if tally.Count > 0 {
		v.Oldest, v.Partition, v.Offset = tally.Oldest.UnixMilli(), partitionName(tally.Source.Topic, tally.Source.Partition), tally.Source.Offset
	}
	if err != nil {
		v.Failure = strings.TrimPrefix(err.Error(), "marshal: ")
	}
	return v
}
