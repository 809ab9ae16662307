package statuspage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

const (
	lettersInterval = 3 * time.Second
	lettersRest     = 15               // a count is repeated no sooner than this many times its own duration
	lettersRetry    = 30 * time.Second // after an incomplete count; brokers log each request that they deny
)

// lettersView is a count of a group's waiting dead letters. It has no errors, which can quote messages.
type lettersView struct {
	Time      int64  `json:"time"` // of the count
	HasTopic  bool   `json:"hasTopic"`
	Count     int    `json:"count"`
	AtLeast   bool   `json:"atLeast"`
	Replaying int    `json:"replaying"`
	Oldest    int64  `json:"oldest"` // when it was written
	Partition string `json:"partition"`
	Offset    int64  `json:"offset,string"`
	Command   string `json:"command"`
	Failure   string `json:"failure,omitempty"` // why the count is incomplete, or why there is no newer one

	Expiry  string       `json:"expiry,omitempty"`  // how Kafka can delete them, unless Warning says so
	Warning *problemView `json:"warning,omitempty"` // the page shows it among the group's problems
}

// letterCounter limits how much of the time a dead-letter topic is being read.
type letterCounter struct {
	last       lettersView
	due        time.Time
	retentions map[string]knownRetention // by topic
}

// knownRetention is the last answer about a topic. A failure does not replace a success.
type knownRetention struct {
	marshal.Retention
	err error
	due time.Time
}

func (c *letterCounter) read(ctx context.Context, src source, group string) lettersView {
	if start := time.Now(); !start.Before(c.due) {
		v, tally := countLetters(ctx, src, group)
		took := time.Since(start)
		e := tally.Expiry(ctx, time.Now(), func(ctx context.Context, topic string) (deadletters.Retention, error) {
			return c.retention(ctx, src, topic)
		})
		if e != nil && e.Warning {
			v.Warning = &problemView{Code: diagnose.DeadLettersExpiring.String(), Severity: "warning", Text: e.Text, Advice: deadletters.ExpiringAdvice, Command: e.Command}
		} else if e != nil {
			v.Expiry = e.Text
		}
		c.record(v, took)
	}
	return c.last
}

// retention asks about a topic at most once in lettersRetry.
func (c *letterCounter) retention(ctx context.Context, src source, topic string) (deadletters.Retention, error) {
	known, asked := c.retentions[topic]
	if !time.Now().Before(known.due) {
		if r, err := src.Retention(ctx, topic); err == nil || !asked {
			known.Retention, known.err = r, err
		}
		if known.due = time.Now().Add(lettersRetry); c.retentions == nil {
			c.retentions = map[string]knownRetention{}
		}
		c.retentions[topic] = known
	}
	return deadletters.Retention(known.Retention), known.err
}

// record keeps a count, unless it is incomplete and says less than the last one.
func (c *letterCounter) record(v lettersView, took time.Duration) {
	now, last := time.Now(), c.last
	v.Time = now.UnixMilli()
	switch informative := last.HasTopic && (last.Count > 0 || !last.AtLeast); {
	case !v.AtLeast:
		c.last, c.due = v, now.Add(lettersRest*took)
	case informative && (v.Count == 0 || !last.AtLeast && v.Count <= last.Count):
		c.last.Failure = cmp.Or(v.Failure, "it ran out of time")
		// The rest grows with the duration of the failure, so the count returns soon after a short outage.
		c.due = now.Add(min(now.Sub(time.UnixMilli(last.Time)), lettersRetry))
	default:
		c.last, c.due = v, now.Add(lettersRetry)
	}
}

// countLetters reports a failure in the view, because the rest of the page does not depend on the count.
func countLetters(ctx context.Context, src source, group string) (lettersView, deadletters.Tally) {
	var failure error // Count drops it if the time is up
	fetched := false
	ctx = reader.OnProgress(ctx, func() { fetched = true })
	tally, err := deadletters.Count(ctx, func(ctx context.Context, tally *deadletters.Tally) error {
		for l, err := range src.DeadLetters(ctx, group, marshal.DeadLetterFilter{}) {
			if err != nil {
				failure = err
				return err
			}
			tally.Add(&l.Record, deadletter.Origin{Topic: l.Topic, Partition: l.Partition, Offset: l.Offset}, l.Replaying)
		}
		return nil
	})
	if errors.Is(err, deadletters.ErrNoTopic) {
		return lettersView{}, tally
	}
	v := lettersView{
		HasTopic: true, Count: tally.Count, AtLeast: tally.Partial || err != nil, Replaying: tally.Replaying,
		Command: "marshal deadletters" + explain.Flag("group", group),
	}
	if tally.Count > 0 {
		v.Oldest, v.Partition, v.Offset = tally.Oldest.UnixMilli(), partitionName(tally.Source.Topic, tally.Source.Partition), tally.Source.Offset
	}
	if failure != nil {
		v.Failure = describeFailure(failure, fetched || tally.Count > 0)
	}
	return v, tally
}

var withoutDeadline = strings.NewReplacer(context.DeadlineExceeded.Error()+" ", "", " ("+context.DeadlineExceeded.Error()+")", "")

// describeFailure says what has ended a count, or nothing if there was merely too much to read. Admin
// retries until the time is up, and then reports both that and the error that it has retried.
func describeFailure(err error, fetched bool) string {
	switch {
	case !onlyTimedOut(err):
		return withoutDeadline.Replace(errorText(err))
	case fetched:
		return ""
	}
	return fmt.Sprintf("Kafka did not respond within %v", deadletters.TallyLimit)
}

// onlyTimedOut reports whether the deadline is the only cause of err. errors.Is would also accept an error
// that has another cause as well.
func onlyTimedOut(err error) bool {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return !slices.ContainsFunc(joined.Unwrap(), func(cause error) bool { return !onlyTimedOut(cause) })
	}
	if cause := errors.Unwrap(err); cause != nil {
		return onlyTimedOut(cause)
	}
	// The deadline closes a connection on which a request is waiting.
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, net.ErrClosed)
}
