package inspection

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

const (
	parallelShards    = 8 // each holds a fetch response, and the records that its search keeps
	maxGroupsPerShard = 4096

	sampleBytes  = 12 << 20 // of keys and values, after which SomeGroups starts no further window
	sampleWindow = 1024     // the fewest offsets in one
)

// A listing holds the names of a shard's groups.
type listing struct {
	last    map[string]int64 // the offset of each group's last record
	next    int64            // the first offset that has not been read
	readAt  time.Time
	checked bool      // it does not rely on indexes
	since   time.Time // if it is set, groups that stopped earlier did not fit
}

// add processes a message, whatever its key.
func (l *listing) add(s *shard, e *coordlog.Entry) {
	if search.ProvesGroup(s.decode(e)) && l.note(s, string(e.Key), e.Offset) {
		l.since = time.UnixMilli(e.Timestamp)
	}
}

// note records an offset of a group. It reports whether the least recently active group had to make room.
func (l *listing) note(s *shard, name string, offset int64) (evicted bool) {
	if last, listed := l.last[name]; listed || s.holds(name) {
		l.last[name] = max(last, offset)
	}
	if evicted = len(l.last) > maxGroupsPerShard; evicted {
		l.trim(slices.Min(slices.Collect(maps.Values(l.last))) + 1)
	}
	return evicted
}

// trim forgets the groups that have no record from an offset on.
func (l *listing) trim(start int64) {
	maps.DeleteFunc(l.last, func(_ string, last int64) bool { return last < start })
}

// holds reports whether a group of that name would write to the shard.
func (s *shard) holds(name string) bool {
	return name != "" && len(name) <= lease.MaxLabel && utf8.ValidString(name) && lease.ShardOf(name) == s.id
}

// Groups returns the sorted names of all groups, and caches their states. With check, it ignores indexes.
// If a shard has too many groups, those that stopped before since may be missing. With an error, it returns
// the groups of the shards that it has finished.
func (in *Inspector) Groups(ctx context.Context, check bool) (names []string, since time.Time, err error) {
	var mu sync.Mutex
	err = in.eachShard(coordlog.LogProgress(ctx, in.Log), func(ctx context.Context, s *shard, _ func()) error {
		return s.list(ctx, check, func(l *listing) {
			mu.Lock()
			defer mu.Unlock()
			if names = slices.AppendSeq(names, maps.Keys(l.last)); l.since.After(since) {
				since = l.since
			}
		})
	})
	slices.Sort(names)
	return names, since, err
}

// list calls use with the shard's listing, after searching for all groups if that is necessary.
func (s *shard) list(ctx context.Context, check bool, use func(*listing)) error {
	cached := false
	err := s.catchUp(ctx, func(c *cache) {
		if cached = c.list != nil && (c.list.checked || !check); cached {
			use(c.list)
		}
	})
	if err != nil || cached {
		return err
	}
	l, groups, err := s.findAll(ctx, check)
	if err != nil {
		return err
	}
	use(l)
	return s.cache.locked(ctx, func() error {
		s.cache.list = l
		for _, g := range groups {
			s.cache.keep(g)
		}
		return nil
	})
}

// findAll lists the shard's groups, and replays the most recently active ones.
func (s *shard) findAll(ctx context.Context, check bool) (l *listing, groups []*group, err error) {
	o := search.Options{End: s.end, Purpose: search.ToShow, Wants: s.holds, MaxGroups: maxGroupsPerShard}
	if check {
		o.Purpose = search.ToCheck
	}
	found := s.newSearch(o)
	defer s.cache.learn(found)
	l = &listing{last: map[string]int64{}, next: s.end, checked: check}
	err = s.reader.Search(ctx, found, func(t *search.Trail) error {
		if !t.IsGroup() || t.Last() == nil {
			return nil
		}
		if l.last[t.Name()] = t.Last().Offset; len(groups) >= maxCached/2 {
			return nil
		}
		g, err := s.replayTrail(ctx, t, s.end, nil)
		groups = append(groups, g)
		return err
	})
	if l.readAt = time.Now(); found.Overflowed() {
		l.since = s.time
	}
	return l, groups, err
}

// SomeGroups returns the groups that a limited read finds, to suggest names. It reads each shard backwards
// until it meets an index. If many shards are busy, it may find only the running groups.
func (in *Inspector) SomeGroups(ctx context.Context) (names []string) {
	var mu sync.Mutex
	var spent atomic.Int64
	_ = in.eachShard(ctx, func(ctx context.Context, s *shard, yield func()) error { // a partial list still helps
		l, err := s.sample(ctx, &spent, yield)
		l.trim(s.start)
		if err == nil {
			s.cache.sample.Store(l)
		}
		mu.Lock()
		defer mu.Unlock()
		names = slices.AppendSeq(names, maps.Keys(l.last))
		return err
	})
	return names
}

// sample is SomeGroups for one shard. It does not read again what an earlier sample or search has covered.
func (s *shard) sample(ctx context.Context, spent *atomic.Int64, yield func()) (*listing, error) {
	l, floor := &listing{last: map[string]int64{}, next: s.end}, s.start
	if old := s.cache.sample.Load(); old != nil {
		l.last, floor = maps.Clone(old.last), max(floor, old.next)
	}
	use := func(x *search.Index) {
		if x == nil {
			return
		}
		for name, last := range x.Groups() {
			l.note(s, name, last)
		}
		if x.From <= floor {
			floor = max(floor, x.To)
		}
	}
	use(s.cache.index.Load())
	for to := s.end; to > floor && (to == s.end || spent.Load() < sampleBytes); yield() {
		window := lease.Span{From: max(floor, to-sampleWindow-(s.end-to)/4), To: to}
		err := s.reader.ReadSpan(ctx, window, to-floor, func(e *coordlog.Entry) {
			spent.Add(int64(len(e.Key) + len(e.Value)))
			l.add(s, e)
			use(search.IndexOf(&s.decoder.Record, s.reader.TopicID))
		})
		if err != nil {
			return l, err
		}
		to = window.From
	}
	return l, nil
}

// eachShard reads all shards, a few at a time, until one fails. use can call yield to let the others
// have a turn.
func (in *Inspector) eachShard(ctx context.Context, use func(ctx context.Context, s *shard, yield func()) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	turns, errs := make(chan struct{}, parallelShards), make(chan error, lease.Shards)
	var wg sync.WaitGroup
	for id := range int32(lease.Shards) {
		wg.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			err := in.read(ctx, id, func(s *shard) (err error) {
				defer func() { // the status page cannot guard this goroutine, and must not crash a worker
					if cause := recover(); cause != nil {
						err = fmt.Errorf("panic: %v", cause)
					}
				}()
				return use(ctx, s, func() {
					s.reader.Close()
					<-turns
					turns <- struct{}{}
				})
			})
			if err != nil {
				errs <- err
				cancel()
			}
		})
	}
	wg.Wait()
	close(errs)
	return <-errs
}
