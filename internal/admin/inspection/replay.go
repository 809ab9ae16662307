package inspection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// firstWindow is how many offsets the search for a base covers at first.
const firstWindow = 4096

// Replay is a group's state, rebuilt by replaying the coordination topic up to some offset.
type Replay struct {
	Log     *history.Log
	Planner policy.Planner
	Newer   bool // the replay stopped at a record of a newer protocol version
	Partial bool // it lacks pauses and drains that a running member may know of

	group    string
	use      purpose
	topicID  lease.TopicID
	next     int64 // the next offset to apply
	doubted  bool  // the log may have changed under the replay
	began    int64 // the timestamp of the first record applied
	advanced map[lease.Key]advance
	late     map[lease.Key]int64 // an offset whose message is known to be older than diagnose.Patience
	oldest   map[lease.Key]oldest
	denied   map[string]time.Time // when reading a topic was last refused
	events   []lease.Event
}

// advance is the latest change of a partition's committed offset or epoch.
type advance struct{ next, timestamp int64 }

// unchangedSince returns a time since which a partition's owner and committed offset have been the
// same. They may have been for longer.
func (r *Replay) unchangedSince(k lease.Key) time.Time {
	whole := lease.Key{Topic: k.Topic, Partition: lease.WholeTopic}
	return time.UnixMilli(max(r.began, r.advanced[k].timestamp, r.advanced[whole].timestamp))
}

func (s *shard) newReplay(group string, base history.Base) *Replay {
	return &Replay{
		Log: history.NewLog(base), Partial: base.CheckpointWait() > 0,
		group: group, topicID: s.reader.TopicID, next: base.From,
		advanced: map[lease.Key]advance{}, late: map[lease.Key]int64{}, oldest: map[lease.Key]oldest{}, denied: map[string]time.Time{},
	}
}

// replayBefore starts a replay at the newest base below offset to.
func (s *shard) replayBefore(ctx context.Context, group string, to int64) (*Replay, error) {
	end := to
	for window, widened := int64(firstWindow), false; ; {
		from, seen := max(s.start, to-window), false
		window *= 4
		scan := history.NewScan(s.reader.TopicID, from)
		err := s.records(ctx, group, from, to, func(rec *lease.Record, value []byte) bool {
			scan.Add(rec, value)
			seen = seen || provesGroup(rec)
			return true
		})
		switch base, found := scan.Base(); {
		case err != nil && ctx.Err() != nil && !seen && to < end:
			return nil, fmt.Errorf("the group is in none of %d records searched, so it is misspelled or stopped long ago: %w", end-to, err)
		case err != nil:
			return nil, err
		case base.Partial && !widened && from > s.start: // look for a checkpoint, as a member does
			window, widened = to-min(from, base.From-history.CheckpointReach), true
		case found && seen:
			return s.newReplay(group, base), nil
		case from == s.start && seen:
			return nil, errors.Join(ErrNoBase, scan.Err())
		case from == s.start:
			return nil, ErrNoGroup
		case !seen:
			to = from
		}
	}
}

// replayNear is like replayBefore, but falls back on the group's oldest base.
func (s *shard) replayNear(ctx context.Context, group string, offset int64) (*Replay, error) {
	r, err := s.replayBefore(ctx, group, offset)
	if !errors.Is(err, ErrNoGroup) && !errors.Is(err, ErrNoBase) {
		return r, err
	}
	scan, seen := history.NewScan(s.reader.TopicID, s.start), false
	err = s.records(ctx, group, s.start, s.end, func(rec *lease.Record, value []byte) bool {
		scan.Add(rec, value)
		seen = seen || provesGroup(rec)
		_, found := scan.Base()
		return !found || !seen
	})
	base, found := scan.Base()
	switch {
	case err != nil:
		return nil, err
	case !seen:
		return nil, ErrNoGroup
	case !found:
		return nil, ErrNoBase
	}
	return s.newReplay(group, base), nil
}

// replayNewGroup starts a replay at the group's first record between two offsets if that is a Base,
// and otherwise returns nil. The author of a Base has already searched the older records in vain.
func (s *shard) replayNewGroup(ctx context.Context, group string, from, to int64) (r *Replay, err error) {
	scan := history.NewScan(s.reader.TopicID, from)
	err = s.records(ctx, group, from, to, func(rec *lease.Record, value []byte) bool {
		scan.Add(rec, value)
		if base, found := scan.Base(); found && rec.Kind == lease.KindBase {
			r = s.newReplay(group, base)
		}
		return !provesGroup(rec)
	})
	return r, err
}

// advance applies the records below offset to. If moved is not nil, it receives their moves.
func (s *shard) advance(ctx context.Context, r *Replay, to int64, moved func(audit.Move)) error {
	err := s.records(ctx, r.group, r.next, to, func(rec *lease.Record, value []byte) bool {
		if !r.Newer {
			r.apply(rec, value, moved)
		}
		return !r.Newer
	})
	r.next = s.reader.Position()
	r.doubted = r.doubted || errors.Is(err, coordlog.ErrLogChanged)
	return err
}

func (r *Replay) apply(rec *lease.Record, value []byte, moved func(audit.Move)) {
	var outcome history.Outcome
	if moved == nil {
		r.events, outcome = r.Log.Take(rec, value, r.events[:0])
	} else {
		r.events, outcome = audit.TakeMoves(r.Log, &r.Planner, rec, value, r.events[:0], moved)
	}
	r.doubted = r.doubted || outcome != history.Fine
	r.began = cmp.Or(r.began, rec.Timestamp)
	for i := range r.events {
		switch e := &r.events[i]; e.Kind {
		case lease.Progressed:
			if r.advanced[e.Key].next != e.Next {
				r.advanced[e.Key] = advance{e.Next, rec.Timestamp}
			}
		case lease.Granted, lease.HandedOver, lease.TakenOver, lease.Sought:
			r.advanced[e.Key] = advance{lease.NoProgress, rec.Timestamp}
		case lease.Rebased:
			clear(r.advanced)
		case lease.Newer:
			r.Newer = true
		}
	}
}

// finish advances r and looks up the heartbeat times that its snapshot lacks. Without them, a
// member that has not written since the snapshot would look dead.
func (s *shard) finish(ctx context.Context, r *Replay, to int64) error {
	if err := s.advance(ctx, r, to, nil); err != nil {
		return err
	}
	untimed := map[int64]*lease.Instance{}
	from := to
	for in := range r.Log.World().Instances() {
		if in.RenewedTime != 0 {
			continue
		}
		if in.Renewed < s.start {
			in.RenewedTime = r.began // the record is gone, so use the snapshot's time
		} else {
			untimed[in.Renewed], from = in, min(from, in.Renewed)
		}
	}
	return s.records(ctx, r.group, from, to, func(rec *lease.Record, _ []byte) bool {
		if in := untimed[rec.Offset]; in != nil {
			in.RenewedTime = rec.Timestamp
			delete(untimed, rec.Offset)
		}
		return len(untimed) > 0
	})
}
