package inspection

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	minGap  = 1024 // offsets; reading a shorter range is cheaper than a request that skips it
	maxGaps = 256
	// unsettled is how many offsets at the end of a shard are never part of a gap, because an unclean
	// leader election can replace them.
	unsettled = 4096
	// keepUnused limits reliance on earlier reads, because a topic without an ID can be re-created
	// unnoticed.
	keepUnused = 10 * time.Minute
)

// A gap is a range of offsets without a record of some group.
type gap struct {
	gapKey
	from, to int64 // to is exclusive
	usedAt   time.Time
}

type gapKey struct {
	topicID lease.TopicID
	group   string
}

// gaps remembers the longest gaps, so that the search for a new, stopped or misspelled group reads
// the records of other groups once, and resumes after a timeout.
type gaps struct {
	mu  sync.Mutex
	all []gap // the longest first; those of one key do not touch
}

func (g *gaps) add(found gap) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.all = slices.DeleteFunc(g.all, func(o gap) bool {
		touches := o.gapKey == found.gapKey && o.from <= found.to && found.from <= o.to
		if touches {
			found.from, found.to = min(found.from, o.from), max(found.to, o.to)
		}
		return touches
	})
	g.all = append(g.all, found)
	slices.SortFunc(g.all, func(a, b gap) int { return cmp.Compare(b.to-b.from, a.to-a.from) })
	g.all = g.all[:min(len(g.all), maxGaps)]
}

// skip returns the first offset from offset on that is in no gap. end is the end of the shard.
func (g *gaps) skip(key gapKey, offset, end int64, now time.Time) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	shrunk := slices.ContainsFunc(g.all, func(o gap) bool { return o.gapKey == key && o.to > end })
	g.all = slices.DeleteFunc(g.all, func(o gap) bool { return shrunk && o.gapKey == key || now.Sub(o.usedAt) > keepUnused })
	for i := range g.all {
		if o := &g.all[i]; o.gapKey == key && o.from <= offset && offset < o.to {
			o.usedAt = now
			return o.to
		}
	}
	return offset
}
