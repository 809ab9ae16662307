// Package inspection rebuilds a group's state by replaying the coordination topic, without joining
// the group or writing anything. A replay in this package never concerns dead letters. It starts at
// a snapshot near the offset of interest, so its cost does not depend on how much older history the
// topic retains.
//
// Start with inspector.go. log.go instead audits every record from the start, for KafkaCluster.Log,
// and usage.go looks for other programs' records before the topic is expanded.
package inspection

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Reasons why a group cannot be replayed.
var (
	ErrNoGroup = errors.New("the group has no records")
	ErrNoBase  = errors.New("the group's history was truncated and no snapshot is left; running members write one every ten minutes")
	ErrExpired = errors.New("retention has removed the group's history for that time")
)

const (
	maxCached = 16
	// maxCatchUp is how far a cached replay may be behind. Beyond it, a snapshot is closer.
	maxCatchUp = 100_000
)

// Inspector reads groups. It keeps its latest replays, so that a caller that polls reads each
// record once. It is safe for concurrent use.
type Inspector struct {
	NewReader func(shard int32) *coordlog.Reader

	gaps     gaps
	listings [lease.Shards]atomic.Pointer[listing]

	coordinatorTimedOut atomic.Pointer[time.Time] // see coordinatorRest

	mu     sync.Mutex
	cached []*Replay // least recently used first
}

// take removes a replay that can be continued to offset from the cache, and returns it. It returns
// nil if there is none.
func (in *Inspector) take(s *shard, group string, offset int64, use purpose) *Replay {
	in.mu.Lock()
	defer in.mu.Unlock()
	i := slices.IndexFunc(in.cached, func(r *Replay) bool { return r.group == group && r.use == use })
	if i < 0 {
		return nil
	}
	r := in.cached[i]
	if r.topicID != s.reader.TopicID || r.next < max(s.start, offset-maxCatchUp) || r.next > offset {
		return nil
	}
	in.cached = slices.Delete(in.cached, i, i+1)
	return r
}

func (in *Inspector) put(r *Replay, use purpose) {
	if r.Newer || r.Partial || r.doubted { // a later snapshot may be a better base
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	r.use = use
	in.cached = append(slices.DeleteFunc(in.cached, func(o *Replay) bool { return o.group == r.group && o.use == use }), r)
	if len(in.cached) > maxCached {
		in.cached = slices.Delete(in.cached, 0, 1)
	}
}

// purpose separates the cached replays of a group, which advance independently.
type purpose uint8

const (
	forState purpose = iota
	forHistory
)

// Latest replays a group to the end of its shard. The replay is valid during the call of use.
func (in *Inspector) Latest(ctx context.Context, group string, use func(*Replay)) error {
	return in.read(ctx, lease.ShardOf(group), func(s *shard) (err error) {
		r := in.take(s, group, s.end, forState)
		if r == nil {
			if r, err = s.replayBefore(ctx, group, s.end); err != nil {
				return err
			}
		}
		defer in.put(r, forState) // after a timeout too, so that the next call gets further
		if err := s.finish(ctx, r, s.end); err != nil {
			return err
		}
		s.reader.Close() // use may need a connection
		use(r)
		return nil
	})
}

// At is like Latest, but applies only the records that were written up to a time.
func (in *Inspector) At(ctx context.Context, group string, at time.Time, use func(*Replay)) error {
	return in.read(ctx, lease.ShardOf(group), func(s *shard) error {
		to, err := s.offsetAt(ctx, at.Add(time.Millisecond))
		if err != nil {
			return err
		}
		r, err := s.replayNear(ctx, group, to)
		if err != nil {
			return err
		}
		if r.next > to {
			return ErrExpired
		}
		if err := s.finish(ctx, r, to); err != nil {
			return err
		}
		s.reader.Close() // use may need a connection
		use(r)
		return nil
	})
}

// Range selects part of a group's records.
type Range struct {
	From  int64
	Since time.Time // replaces From if it is set
	To    int64     // exclusive; 0 means the end of the shard
}

// Moves passes the changes of ownership in a range to each, in order. It returns the offset after
// the range, and whether some of the range could not be replayed.
func (in *Inspector) Moves(ctx context.Context, group string, span Range, each func(audit.Move)) (next int64, partial bool, err error) {
	passed := int64(0) // a second attempt must not repeat the moves below this offset
	err = in.read(ctx, lease.ShardOf(group), func(s *shard) (err error) {
		from := span.From
		if !span.Since.IsZero() {
			if from, err = s.offsetAt(ctx, span.Since); err != nil {
				return err
			}
		}
		if partial = from > s.end; partial { // the offset is from before the topic was re-created
			from = s.start
		}
		var r *Replay
		if next = min(span.To, s.end); span.To == 0 {
			next, r = s.end, in.take(s, group, from, forHistory)
		}
		if r == nil && from > s.start {
			if r, err = s.replayNewGroup(ctx, group, from, next); err != nil {
				return err
			}
			if r != nil {
				from = r.next
			}
		}
		if r == nil {
			if r, err = s.replayNear(ctx, group, from); err != nil {
				return err
			}
		}
		partial = partial || r.next > from
		if err := s.advance(ctx, r, max(from, passed), nil); err != nil {
			return err
		}
		if err := s.advance(ctx, r, next, func(m audit.Move) { passed = m.Offset + 1; each(m) }); err != nil {
			return err
		}
		if partial = partial || r.Newer; span.To == 0 {
			in.put(r, forHistory)
		}
		return nil
	})
	return next, partial, err
}
