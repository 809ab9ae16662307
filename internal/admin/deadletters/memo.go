package deadletters

import (
	"context"
	"sync"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// memo holds, by group, the dead-letter topics and marks that a query has found.
type memo struct {
	mu     sync.Mutex
	groups map[string]*extension.Replays
}

type memoKey struct{}

// WithMemo returns a context for a caller that reads a group's state and then counts its dead letters.
// The count then uses what the first query has found, and does not read the group's history again. For a
// group without a dead-letter topic, it sends no request.
func WithMemo(ctx context.Context) context.Context {
	return context.WithValue(ctx, memoKey{}, &memo{groups: map[string]*extension.Replays{}})
}

// Memorize keeps a copy of a group's current state, if ctx comes from WithMemo.
func Memorize(ctx context.Context, group string, state *extension.Replays) {
	if m, ok := ctx.Value(memoKey{}).(*memo); ok {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.groups[group] = new(*state)
	}
}

// Recall returns what Memorize has kept of a group and forgets it, or returns nil.
func Recall(ctx context.Context, group string) *extension.Replays {
	m, ok := ctx.Value(memoKey{}).(*memo)
	if !ok {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	state := m.groups[group]
	delete(m.groups, group)
	return state
}
