// Package testclaim implements the claim that marshal.NewTestClaim returns. It follows the rules of
// a real claim, but keeps its offset in memory.
package testclaim

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Claim is safe for concurrent use.
type Claim struct {
	key    lease.Key
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu   sync.Mutex
	next int64 // the committed offset
}

// NewClaim returns a claim whose context ends with sentinel.ErrReleased when it is released.
func NewClaim(key lease.Key, start int64) *Claim {
	c := &Claim{key: key, next: start}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// Context returns a context that Release cancels.
func (c *Claim) Context() context.Context { return c.ctx }

// Progress moves the committed offset forward. As on a real claim, a ctx that has ended causes an error
// but does not undo that.
func (c *Claim) Progress(ctx context.Context, next int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.advance(next); err != nil {
		return err
	}
	return ctx.Err()
}

// Release ends the claim at next, or at its committed offset if next is -1. It treats ctx as Progress does.
func (c *Claim) Release(ctx context.Context, next int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := context.Cause(c.ctx)
	if err == nil && next != lease.NoProgress {
		err = c.advance(next)
	}
	if err != nil {
		return err
	}
	err = ctx.Err() // read first, because ctx may be the claim's own
	c.cancel(sentinel.ErrReleased)
	return err
}

func (c *Claim) advance(next int64) error {
	switch {
	case c.key.Partition == lease.WholeTopic:
		return fmt.Errorf("marshal: topic %s is claimed as a whole and has no single offset; commit its messages instead", c.key.Topic)
	case c.ctx.Err() != nil:
		return context.Cause(c.ctx)
	case next < c.next:
		return fmt.Errorf("marshal: %s/%d is committed up to offset %d and cannot go back to %d; use Seek", c.key.Topic, c.key.Partition, c.next, next)
	}
	c.next = next
	return nil
}

// Messages yields one error, or nothing once the claim has ended.
func Messages[M any](c *Claim) iter.Seq2[M, error] {
	return func(yield func(M, error) bool) {
		if c.ctx.Err() == nil {
			var none M
			yield(none, errors.New("marshal: a claim from NewTestClaim has no messages; use NewTestMessage, or the broker of testutil.NewCluster"))
		}
	}
}
