package seeks

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	// loopsAfter is how often OnAssigned must seek one partition in a row to count as a loop. A hook that will
	// finish can need a few rounds too, because the seeks of other workers restart it.
	loopsAfter = 10
	// maxLoopGap is the longest time between two rounds of a loop, if the claim delivers in between.
	maxLoopGap = 10 * time.Second
)

// Chain remembers the seeks of OnAssigned across the claims of one partition or topic that seeks have
// restarted. Each seek calls the hook again, so a hook that always seeks would otherwise never finish.
//
// The zero value is ready to use. The group lock guards it.
type Chain struct {
	// What hooks have done to the claim's own partitions.
	moves map[int32]move // since the claim last started to deliver
	timed bool           // one of them was moved by time, however long ago

	// What the claim's hook has done to any partition, since a call that made no seek.
	rounds map[lease.Key]round
	epoch  int64 // of the claim whose hook made the latest seek
}

type move struct {
	target  Target
	next    int64
	current bool // the partition is at next
}

type round struct {
	count int
	at    time.Time // of the latest
	left  bool      // Leave was called since
}

// Submit records that a hook is about to move one of the claim's partitions.
func (c *Chain) Submit(s *Seek) {
	if c.moves == nil {
		c.moves = map[int32]move{}
	}
	if s.Restores { // its own hook, whose first seek must always restart it
		c.moves[s.Key.Partition] = move{target: s.Target, next: s.Next}
	}
	c.timed = c.timed || s.Target.ByTime
}

// Moved records where a seek, whoever has made it, or Progress has put one of the claim's partitions.
func (c *Chain) Moved(partition int32, next int64) {
	if m, ok := c.moves[partition]; ok {
		m.current = m.next == next
		c.moves[partition] = m
	}
}

// Repeats reports whether the partition is still where a hook's earlier seek to the same target has put it.
// The end of a busy partition moves, so the offsets cannot decide that. Nor can equal times, because a hook
// may count back from the present. Ignoring a later time only delivers more messages.
func (c *Chain) Repeats(s *Seek) bool {
	m := c.moves[s.Key.Partition]
	return m.current && (m.target == s.Target || m.target.ByTime && s.Target.ByTime && m.target.Value < s.Target.Value)
}

// Timed reports whether a hook has moved the claim's partitions by time.
func (c *Chain) Timed() bool { return c.timed }

// Count records that the hook of the claim with this epoch seeks a partition. It reports whether the hook
// loops, and when it last sought that partition.
func (c *Chain) Count(k lease.Key, epoch int64, now time.Time) (loops bool, previous time.Time) {
	if c.rounds == nil {
		c.rounds = map[lease.Key]round{}
	}
	before := c.rounds[k]
	if before.left && now.Sub(before.at) > maxLoopGap {
		before = round{}
	}
	c.rounds[k], c.epoch = round{count: before.count + 1, at: now}, epoch
	return before.count >= loopsAfter, before.at
}

// Leave records that the partitions of the claim with this epoch may leave the offsets that seeks have set.
// If its hook has sought another partition, the count goes on, because two hooks can restart each other.
func (c *Chain) Leave(epoch int64) {
	c.moves = nil
	if epoch != c.epoch {
		c.rounds = nil
	}
	for k, r := range c.rounds {
		r.left = true
		c.rounds[k] = r
	}
}
