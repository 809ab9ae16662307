package snippets

import (
	"context"
	"errors"

	"github.com/kafka-marshal/marshal"
)

// A bookmark names a message that is done, as are all earlier messages of its partition.
type bookmark struct {
	offset    int64
	timestamp int64 // in Unix milliseconds
}

// bookmarkStore is your database. Each method is one transaction. It fails if the token is below the
// highest one of this group and partition, and otherwise stores the token.
type bookmarkStore interface {
	// Load returns the partition's bookmark, or nil if there is none.
	Load(ctx context.Context, claim *marshal.Claim) (*bookmark, error)
	// Save applies msg, and replaces the partition's bookmark unless b is nil.
	Save(ctx context.Context, msg *marshal.Message, b *bookmark) error
}

// consumeFromBookmarks saves each order in store until ctx ends. After a crash, it skips those that are saved.
func consumeFromBookmarks(ctx context.Context, m *marshal.Marshaler, store bookmarkStore) error {
	assigned := func(ctx context.Context, claim *marshal.Claim) error {
		b, err := store.Load(ctx, claim)
		if err != nil || b == nil || b.offset < claim.Start {
			return err
		}
		// A re-created or truncated topic reuses offsets, so skip only if the same message is still there.
		msg, err := m.Admin().Peek(ctx, claim.Topic, claim.Partition, b.offset)
		if _, gone := errors.AsType[*marshal.NotFoundError](err); gone {
			return nil
		}
		if err != nil || msg.Timestamp.UnixMilli() != b.timestamp {
			return err
		}
		return claim.Progress(ctx, b.offset+1)
	}
	handle := func(ctx context.Context, msg *marshal.Message) error {
		if marshal.IsReplay(ctx) { // it arrives out of order
			return store.Save(ctx, msg, nil)
		}
		return store.Save(ctx, msg, &bookmark{msg.Offset, msg.Timestamp.UnixMilli()})
	}
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{Hooks: &marshal.ClaimHooks{OnAssigned: assigned}})
	if err != nil {
		return err
	}
	// Keep this order. With any other, a bookmark can pass a message that has failed, and that message is lost.
	return c.Run(ctx, handle, marshal.RunOptions{Order: marshal.OrderByPartition})
}
