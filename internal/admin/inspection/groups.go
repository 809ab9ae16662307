package inspection

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	parallelShards    = 8 // each holds a fetch response
	maxGroupsPerShard = 4096
)

// Groups returns the sorted names of the groups in at least the last depth offsets of each shard. If
// that leaves records out, since is the time from which all were read.
func (in *Inspector) Groups(ctx context.Context, depth int64) (names []string, since time.Time, err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var mu sync.Mutex
	var wg sync.WaitGroup
	for first := range int32(parallelShards) {
		wg.Go(func() {
			for id := first; id < lease.Shards && ctx.Err() == nil; id += parallelShards {
				found, err := in.groupsOf(ctx, id, depth)
				if err != nil {
					fail(err)
				}
				mu.Lock()
				if names = slices.AppendSeq(names, maps.Keys(found.newest)); found.since.After(since) {
					since = found.since
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(names)
	return names, since, context.Cause(ctx)
}

// A listing holds the groups in a range of a shard. It does not change once it is shared.
type listing struct {
	topicID  lease.TopicID
	from, to int64
	since    time.Time        // the timestamp at from; zero if the shard has no older records
	newest   map[string]int64 // the offset of each group's newest record
	readAt   time.Time
}

// groupsOf lists a shard, continuing the previous listing if that reaches back far enough.
func (in *Inspector) groupsOf(ctx context.Context, id int32, depth int64) (l listing, err error) {
	err = in.read(ctx, id, func(s *shard) error {
		from := max(s.start, s.end-depth)
		l = listing{topicID: s.reader.TopicID, from: from, to: from, newest: map[string]int64{}}
		if o := in.listings[id].Load(); o != nil && o.topicID == l.topicID && time.Since(o.readAt) <= keepUnused &&
			o.from <= from && from <= o.to && o.to <= s.end {
			l.from, l.to, l.newest = o.from, o.to, maps.Clone(o.newest)
			maps.DeleteFunc(l.newest, func(_ string, offset int64) bool { return offset < s.start })
			if l.from > s.start {
				l.since = o.since
			}
		}
		return l.extend(ctx, s, id)
	})
	if len(l.newest) > maxGroupsPerShard {
		in.listings[id].Store(nil)
		return l, fmt.Errorf("partition %d holds more than %d groups", id, maxGroupsPerShard)
	}
	if err == nil {
		in.listings[id].Store(new(l))
	}
	return l, err
}

// extend reads to the end of the shard.
func (l *listing) extend(ctx context.Context, s *shard, id int32) error {
	s.reader.SeekTo(l.to)
	l.to, l.readAt = s.end, time.Now()
	return s.reader.ReadTo(ctx, s.end, func(e *coordlog.Entry) {
		if l.since.IsZero() && l.from > s.start {
			l.since = time.UnixMilli(e.Timestamp)
		}
		if len(e.Key) == 0 || len(e.Key) > lease.MaxLabel || len(l.newest) > maxGroupsPerShard {
			return
		}
		name := string(e.Key)
		if _, known := l.newest[name]; known || utf8.Valid(e.Key) && provesGroup(s.decode(e)) && lease.ShardOf(name) == id {
			l.newest[name] = e.Offset
		}
	})
}
