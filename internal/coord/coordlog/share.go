package coordlog

import (
	"context"
	"sync/atomic"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// sharedIndex is what one search leaves to the next.
type sharedIndex struct {
	topicID lease.TopicID
	shard   int32
	index   *search.Index
}

type sharedKey struct{}

// WithSharing returns a context for a command that inspects a group and then joins it. The join then skips
// what the first search has ruled out, even if the shard has no index.
func WithSharing(ctx context.Context) context.Context {
	if ctx.Value(sharedKey{}) != nil {
		return ctx
	}
	return context.WithValue(ctx, sharedKey{}, new(atomic.Pointer[sharedIndex]))
}

// Share leaves the index of a finished search to the next call of NewSearch, if ctx comes from WithSharing.
// It needs a topic ID, to be sure that both read the same log.
func (r *Reader) Share(ctx context.Context, s *search.Search) {
	if slot, ok := ctx.Value(sharedKey{}).(*atomic.Pointer[sharedIndex]); ok && !r.TopicID.IsZero() {
		slot.Store(&sharedIndex{r.TopicID, r.shard, s.Index()})
	}
}

// takeShared returns what Share has left for this shard, once.
func (r *Reader) takeShared(ctx context.Context) []*search.Index {
	if slot, ok := ctx.Value(sharedKey{}).(*atomic.Pointer[sharedIndex]); ok {
		if s := slot.Swap(nil); s != nil && s.topicID == r.TopicID && s.shard == r.shard {
			return []*search.Index{s.index}
		}
	}
	return nil
}
