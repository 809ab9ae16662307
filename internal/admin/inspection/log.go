package inspection

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Log is a coordination topic to be audited record by record, from its start.
type Log struct {
	Client    *kafka.Client
	Topic     string
	NewReader func(shard int32) *coordlog.Reader
}

// Audited is one message with its analysis, or a batch that cannot be decoded. It is valid only
// during the call that receives it.
type Audited struct {
	Shard    int32
	Message  *coordlog.Entry
	Analysis *audit.Entry
	Skipped  *records.Error // if it is set, Message and Analysis are not
}

// Audit passes the messages of a group, or of all groups if group is empty, to yield until that
// returns false. It reads one shard after another, each to the end that it has at the time.
func (l Log) Audit(ctx context.Context, group string, yield func(Audited) bool) error {
	l.Client.ConfirmLeadersPromptly(ctx, l.Topic) // a replaced leader serves an old log
	r := &logReader{log: l, group: group}
	if err := r.read(ctx, yield); !r.stopped {
		return err
	}
	return nil
}

// logReader is the state of one call of Audit.
type logReader struct {
	log     Log
	group   string        // empty for all groups
	topicID lease.TopicID // the topic's current ID
	stopped bool          // the caller has stopped iterating
}

// shardRange is the range of offsets to read from a shard.
type shardRange struct{ shard, start, end int64 }

func (r *logReader) read(ctx context.Context, yield func(Audited) bool) error {
	all, err := r.shardRanges(ctx)
	if err != nil {
		return err
	}
	for _, s := range all {
		if err := r.shard(ctx, s, yield); err != nil || r.stopped {
			return err
		}
	}
	return nil
}

// shardRanges requests the start and end offsets of the shards.
func (r *logReader) shardRanges(ctx context.Context) ([]shardRange, error) {
	var ids []int32
	if r.group != "" {
		ids = []int32{lease.ShardOf(r.group)}
	} else {
		for s := range int32(lease.Shards) {
			ids = append(ids, s)
		}
	}
	var qs []kafka.OffsetQuery
	for _, s := range ids {
		qs = append(qs, kafka.OffsetQuery{Topic: r.log.Topic, Partition: s, At: sarama.OffsetOldest},
			kafka.OffsetQuery{Topic: r.log.Topic, Partition: s, At: sarama.OffsetNewest})
	}
	all := make([]shardRange, len(ids))
	reader := r.log.NewReader(ids[0])
	err := reader.Retry(ctx, func() error {
		topic, err := reader.Metadata(ctx)
		r.topicID = topic.ID
		return err
	})
	// Ask twice: a shard that looks empty is not fetched, so nothing else would correct a low end.
	for round := 0; round < 2 && err == nil; round++ {
		pending := slices.Clone(qs)
		err = reader.Retry(ctx, func() (err error) {
			var failed []kafka.OffsetQuery
			for i, a := range r.log.Client.Offsets(ctx, pending) {
				q := pending[i]
				s := &all[slices.Index(ids, q.Partition)]
				switch {
				case a.Err != nil || a.Offset < 0:
					failed, err = append(failed, q), cmp.Or(a.Err, kafka.ErrIncomplete)
				case q.At == sarama.OffsetOldest:
					s.shard, s.start = int64(q.Partition), a.Offset
				default:
					s.end = max(s.end, a.Offset)
				}
			}
			pending = failed
			return err
		})
	}
	return all, err
}

// each passes the messages in s to f, in order, until f returns false. remaining is how many offsets the
// caller may read afterwards, for the reports of progress.
func (r *logReader) each(ctx context.Context, reader *coordlog.Reader, s shardRange, remaining int64, f func(*coordlog.Entry) bool) error {
	reader.SeekTo(s.start)
	for more := true; more && !r.stopped && reader.Position() < s.end; {
		err := reader.Step(ctx, s.end, s.end-reader.Position()+remaining, func(e *coordlog.Entry) {
			if more && (r.group == "" || string(e.Key) == r.group) {
				more = f(e)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// survey corrects the bounds of s and finds where each group's replay of the coordination topic can
// begin. Nothing has been yielded yet, so it starts over if the log's start turns out to be higher.
func (r *logReader) survey(ctx context.Context, reader *coordlog.Reader, s *shardRange) (*baseFinder, error) {
	for {
		finder := &baseFinder{own: r.topicID, start: s.start, scans: map[string]*history.Scan{}, bases: map[string]*history.Base{}}
		err := reader.ConfirmEnd(ctx, max(s.start, s.end))
		if err == nil {
			s.end = reader.Position()
			err = r.each(ctx, reader, *s, s.end-s.start, finder.visit)
		}
		moved, ok := errors.AsType[*coordlog.StartMovedError](err)
		if !ok {
			return finder, err
		}
		s.start = moved.Start
	}
}

// shard reads one shard twice: to find where a replay can begin, and to replay it.
func (r *logReader) shard(ctx context.Context, s shardRange, yield func(Audited) bool) error {
	if s.start >= s.end && r.group == "" {
		return nil
	}
	reader := r.log.NewReader(int32(s.shard))
	reader.TopicID = r.topicID
	defer reader.Close()
	finder, err := r.survey(ctx, reader, &s)
	if err != nil {
		return err
	}
	reader.OnSkip = func(bad *records.Error) {
		if !r.stopped && bad.Offset < s.end {
			r.stopped = !yield(Audited{Shard: int32(s.shard), Skipped: bad})
		}
	}
	audits := map[string]*audit.Audit{}
	var reading coordlog.Decoder
	return r.each(ctx, reader, s, 0, func(e *coordlog.Entry) bool {
		group := string(e.Key)
		reading.Decode(e)
		a := audits[group]
		if a == nil {
			a = audit.New(finder.base(group))
			audits[group] = a
		}
		got := a.Take(audit.Message{Record: &reading.Record, Value: e.Value, Original: coordlog.WrittenByOriginal(e.Value)})
		r.stopped = !yield(Audited{Shard: int32(s.shard), Message: e, Analysis: got})
		return !r.stopped
	})
}
