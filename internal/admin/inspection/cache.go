package inspection

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

const (
	// maxCached limits the groups in a shard's cache. A listing fills only half of it, so that the queries
	// which follow do not evict what they are about to need.
	maxCached = 512
	// maxCatchUp is how many offsets a cached group may be behind. Beyond it, a snapshot is closer.
	maxCatchUp = 100_000
	// keepUnused limits reliance on earlier reads of a topic without an ID, which can be re-created unnoticed.
	keepUnused = 10 * time.Minute
)

// logID tells a coordination topic from a re-created one, and from that of another cluster.
type logID struct {
	cluster string
	topic   lease.TopicID
}

// cache holds what has been read of one shard. All of its groups advance in one pass over the new records.
// Searches run without its lock, so that a long one delays no other group.
type cache struct {
	log      logID
	openedAt time.Time // guarded by Inspector.mu
	end      int64     // see endOf; guarded by Inspector.mu
	index    atomic.Pointer[search.Index]
	sample   atomic.Pointer[listing] // see SomeGroups

	lock   chan struct{} // guards the rest; unlike a mutex, it can be awaited with a context
	groups map[string]*group
	list   *listing // nil unless Groups has been called
}

// cacheOf returns the cache of a shard that ends at end, or a new one if the log has changed. reached is
// the result of endOf from before that end was requested.
func (in *Inspector) cacheOf(id int32, log logID, reached, end int64) *cache {
	in.mu.Lock()
	defer in.mu.Unlock()
	c := in.caches[id]
	if c == nil || c.log != log || end < reached || log.topic.IsZero() && time.Since(c.openedAt) > keepUnused {
		c = &cache{log: log, lock: make(chan struct{}, 1), groups: map[string]*group{}}
		in.caches[id] = c
	}
	c.openedAt, c.end = time.Now(), max(c.end, end)
	return c
}

// endOf returns the highest offset at which a shard has been seen to end.
func (in *Inspector) endOf(id int32) int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	if c := in.caches[id]; c != nil {
		return c.end
	}
	return 0
}

func (in *Inspector) forget(id int32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.caches[id] = nil
}

// learn keeps the index of a search that has ended, unless the cached one covers more.
func (c *cache) learn(s *search.Search) {
	if x, old := s.Index(), c.index.Load(); old == nil || x.To-x.From >= old.To-old.From {
		c.index.Store(x)
	}
}

// locked calls use with the lock held.
func (c *cache) locked(ctx context.Context, use func() error) error {
	select {
	case c.lock <- struct{}{}:
		defer func() { <-c.lock }()
		return use()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keep adds a group, and evicts the least recently used one if there are too many.
func (c *cache) keep(g *group) {
	if g.usedAt, c.groups[g.name] = time.Now(), g; len(c.groups) > maxCached {
		oldest := slices.MinFunc(slices.Collect(maps.Values(c.groups)), func(a, b *group) int { return a.usedAt.Compare(b.usedAt) })
		delete(c.groups, oldest.name)
	}
}

// holesOf returns what is known to hold no message of a group.
func (c *cache) holesOf(name string) holes {
	if g := c.groups[name]; g != nil && !g.doubted() {
		return g.allHoles()
	} else if g == nil && c.list != nil {
		if last, listed := c.list.last[name]; listed {
			return holes{}.with(last+1, c.list.next)
		}
	}
	return nil
}

// prune drops what retention has overtaken and what is cheaper to search for again. It returns the first
// offset that the rest needs.
func (c *cache) prune(start, end int64) (from int64) {
	from, oldest := end, max(start, end-maxCatchUp)
	// A search for all groups reads the last minutes, however many records they hold.
	if l := c.list; l != nil && (l.next >= oldest || l.next >= start && time.Since(l.readAt) < history.UsualBaseAge) {
		l.trim(start)
		from, oldest = min(from, l.next), min(oldest, l.next)
	} else {
		c.list = nil
	}
	for name, g := range c.groups {
		if g.next < oldest || g.activeAt != 0 && g.last < start {
			delete(c.groups, name)
		} else {
			from = min(from, g.next)
		}
	}
	return from
}

// catchUp advances the cache to the end of the shard, and then calls use with its lock held.
func (s *shard) catchUp(ctx context.Context, use func(*cache)) error {
	c := s.cache
	return c.locked(ctx, func() error {
		from := c.prune(s.start, s.end)
		err := s.reader.ReadSpan(ctx, lease.Span{From: from, To: s.end}, s.end-from, func(e *coordlog.Entry) {
			if c.list != nil && e.Offset >= c.list.next {
				c.list.add(s, e)
			}
			if g := c.groups[string(e.Key)]; g != nil && e.Offset >= g.next {
				g.follow(s.decode(e), e.Value)
			}
		})
		for _, g := range c.groups {
			g.next = max(g.next, s.reader.Position())
		}
		if l := c.list; l != nil {
			l.next, l.readAt = max(l.next, s.reader.Position()), time.Now()
		}
		if err == nil {
			use(c)
		}
		return err
	})
}

// latest returns a copy of a group's state at the end of the shard, and its holes.
func (s *shard) latest(ctx context.Context, name string) (r *Replay, known holes, unreadable error) {
	err := s.catchUp(ctx, func(c *cache) {
		known = c.holesOf(name)
		if g := c.groups[name]; g != nil && (g.replay != nil || g.err != nil) && !g.doubted() {
			g.usedAt = time.Now()
			r, unreadable = g.result()
		}
	})
	if err = cmp.Or(err, unreadable); err != nil || r != nil {
		return r, known, err
	}
	g, err := s.findLatest(ctx, name, known)
	if err != nil {
		return nil, nil, err
	}
	r, unreadable = g.result()
	known = g.allHoles()
	err = s.cache.locked(ctx, func() error {
		s.cache.keep(g)
		return unreadable
	})
	return r, known, err
}
