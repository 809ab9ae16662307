package marshal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/seeks"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// This file keeps a seek from OnAssigned from restarting its claim for ever; see seeks.Chain.

var errHookLoops = errors.New("each seek starts a new claim and calls the hook again; seek only its own partition, and to the same offset each time")

// soughtClaim returns the claim that a seek of k restarts, or nil. The caller holds the group's lock.
func (m *Marshaler) soughtClaim(k lease.Key) *claim {
	return cmp.Or(covering(m.claims, k), covering(m.ended, k))
}

// withoutRepeats returns the seeks that are left to do if the caller is OnAssigned, and otherwise all. c may be nil.
func (c *Consumer) withoutRepeats(ctx context.Context, batch []*seeks.Seek) []*seeks.Seek {
	if c == nil {
		return batch
	}
	if _, inHook := c.lifecycle.AssignedKey(ctx); !inHook {
		return batch
	}
	c.m.group.mu.Lock()
	defer c.m.group.mu.Unlock()
	var own []*seeks.Seek
	narrow := false
	for _, s := range batch {
		if cl := c.m.soughtClaim(s.Key); cl != nil && c.lifecycle.Assigning(ctx, s.Key) {
			repeats := cl.chain.Repeats(s)
			if !repeats {
				own = append(own, s)
			}
			// SeekTime restarts every claim of the topic. If all their hooks did that in turn, it would never end.
			narrow = narrow || repeats || s.Target.ByTime && cl.chain.Timed()
		}
	}
	if narrow {
		return own
	}
	return batch
}

// noteHookSeeks records the seeks that OnAssigned is about to submit, and reports a hook that loops. c may be nil.
func (c *Consumer) noteHookSeeks(ctx context.Context, batch []*seeks.Seek) {
	if c == nil {
		return
	}
	key, inHook := c.lifecycle.AssignedKey(ctx)
	if !inHook {
		// A goroutine that the hook has started with another context cannot be told from the rest of the
		// application. Its seeks are never ignored, but they count towards a loop.
		i := slices.IndexFunc(batch, func(s *seeks.Seek) bool { return s.Restores })
		if i < 0 {
			return
		}
		key = batch[i].Key
	}
	c.m.group.mu.Lock()
	defer c.m.group.mu.Unlock()
	caller, now := c.m.soughtClaim(key), time.Now()
	if caller == nil {
		return
	}
	for _, s := range batch {
		if cl := c.m.soughtClaim(s.Key); cl != nil && inHook {
			cl.chain.Submit(s)
		}
		if loops, previous := caller.chain.Count(s.Key, caller.epoch, now); loops {
			what := fmt.Sprintf("OnAssigned of %s keeps seeking %s", problems.KeyName(caller.key), problems.KeyName(s.Key))
			e := c.trouble(previous, what, errHookLoops)
			e.Topic, e.Partition = caller.key.Topic, caller.key.Partition
			c.reportProblem("OnAssigned seeks", min(2*now.Sub(previous), problems.RemindEvery), e)
		}
	}
}

// noteProgress lets OnAssigned seek back to where it was before it called Progress.
func (c *claim) noteProgress(p *partition, next int64) {
	c.m.group.mu.Lock()
	defer c.m.group.mu.Unlock()
	c.chain.Moved(p.id, next)
}
