package deadletters

import (
	"context"
	"time"

	"github.com/IBM/sarama"
)

// Survey records what one replay or discard finds while it selects dead letters. The marshal command
// prints it beside the result. Both come from the same read, so their figures agree even while the
// group writes more dead letters.
type Survey struct {
	Waiting int      // all that were read, selected or not
	Errors  *Summary // if it is set, it receives those that a replay selects, or that a discard takes

	// Unreadable counts the expired messages of a replay whose owners could not use the dead letters.
	Unreadable int
	// HistoryStart is the time before which a replay leaves dead letters out.
	HistoryStart time.Time

	plan *Plan
}

type surveyKey struct{}

// WithSurvey returns a context under which Backlog.Plan, Backlog.Discards and Request.Explain fill in s.
// That has no effect on what they select.
func WithSurvey(ctx context.Context, s *Survey) context.Context {
	return context.WithValue(ctx, surveyKey{}, s)
}

// surveyOf returns the Survey of ctx, or one that nobody reads.
func surveyOf(ctx context.Context) *Survey {
	if s, ok := ctx.Value(surveyKey{}).(*Survey); ok {
		return s
	}
	return &Survey{}
}

func (s *Survey) add(w Waiting, selected bool) {
	s.Waiting++
	if selected && s.Errors != nil {
		s.Errors.Add(w.Error, w.Record.Timestamp, w.Source)
	}
}

// Verdict says whether the message of a dead letter is superseded. The zero value means unknown.
type Verdict struct {
	Known      bool
	Superseded bool
	By         int64 // the offset of the first message that supersedes it
	Expired    bool  // it is unknown because retention has removed the message
	Moved      bool  // or because its topic has gained partitions
}

// Verdicts holds a Verdict for each dead letter that was compared with its source partition.
type Verdicts map[recordID]Verdict

type recordID struct {
	topic     string
	partition int32
	offset    int64
}

// Of returns the verdict on a record of the dead-letter topic.
func (v Verdicts) Of(record *sarama.ConsumerMessage) Verdict {
	return v[recordID{record.Topic, record.Partition, record.Offset}]
}

// Verdicts returns what Plan.Compare has established, even if it did not finish.
func (s *Survey) Verdicts() Verdicts {
	v := Verdicts{}
	if s.plan == nil {
		return v
	}
	for i := range s.plan.entries {
		if e := &s.plan.entries[i]; e.compared || e.superseded() {
			v[recordID{e.Letter.Topic, e.Letter.Partition, e.Letter.Offset}] = Verdict{
				Known: !e.doubtful(), Superseded: e.superseded(), By: e.supersededBy, Expired: e.doubtful() && e.expired, Moved: e.doubtful() && !e.expired,
			}
		}
	}
	return v
}
