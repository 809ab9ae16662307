package run

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlerContextEndsWhenTheCallReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var kept []context.Context
		h := startHost(t, Config[message]{Handler: func(ctx context.Context, m *message) error {
			assert.NoError(t, ctx.Err())
			if len(kept) > 0 {
				assert.Error(t, kept[len(kept)-1].Err())
			}
			if m.Offset%2 == 0 { // as database/sql does
				var cancel context.CancelFunc
				ctx, cancel = context.WithCancel(ctx)
				t.Cleanup(cancel)
			}
			if kept = append(kept, ctx); m.Offset == 7 && Attempt(ctx) == 1 {
				panic("boom")
			}
			return nil
		}})
		h.add(3000)
		settle(time.Minute)
		assert.Len(t, kept, 3001)
		for _, ctx := range kept {
			require.Error(t, ctx.Err())
			<-ctx.Done()
			assert.Equal(t, context.Canceled, context.Cause(ctx))
		}
	})
}

func TestCallContextFollowsItsParent(t *testing.T) {
	parent, cancel := context.WithCancelCause(WithAttempt(t.Context(), 3))
	c := &callContext{parent: parent}
	assert.Equal(t, 3, Attempt(c))
	assert.NoError(t, c.Err())
	assert.Nil(t, c.state.Load(), "neither Attempt nor Err may allocate a real context")
	cancel(errDeclined)
	assert.Equal(t, context.Canceled, c.Err())
	assert.Equal(t, errDeclined, context.Cause(c))
	c.end()
	assert.Equal(t, errDeclined, context.Cause(c))
	assert.Equal(t, 3, Attempt(context.WithoutCancel(c)))
	assert.NoError(t, context.Cause(context.WithoutCancel(c)))
}

func TestCallContextEndMayRaceWithItsFirstUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 1000 {
			c := &callContext{parent: t.Context()}
			var wg sync.WaitGroup
			wg.Go(func() { <-c.Done() })
			wg.Go(func() { <-c.Done() })
			wg.Go(c.end)
			wg.Wait()
			assert.Equal(t, context.Canceled, c.Err())
		}
	})
}
