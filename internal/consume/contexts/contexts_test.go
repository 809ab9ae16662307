package contexts

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

var errSkipped, errLost = errors.New("skipped"), errors.New("lost")

func TestSkipEndsOneContextAndTheClaimEndsAll(t *testing.T) {
	var s Set
	_, end := s.Init()
	contextsOf := func(offset int64) []context.Context {
		derived, cancel := context.WithCancel(s.Of(offset))
		t.Cleanup(cancel)
		return []context.Context{s.Of(offset), derived}
	}
	expect := func(want error, contexts ...context.Context) {
		t.Helper()
		for _, ctx := range contexts {
			assert.Equal(t, want, context.Cause(ctx))
			assert.Equal(t, want != nil, errors.Is(ctx.Err(), context.Canceled))
			assert.Equal(t, want != nil, isClosed(ctx.Done()))
		}
	}
	skipped, other := contextsOf(1), contextsOf(2)
	expect(nil, skipped...)
	s.Skip(1, errSkipped)
	expect(errSkipped, append(skipped, contextsOf(1)...)...)
	expect(nil, other...)
	end(errLost)
	s.Skip(2, errSkipped)
	expect(errSkipped, skipped...)
	expect(errLost, append(other, contextsOf(3)...)...)
}

func TestSetKeepsOnlyTheChannelsThatAreInUse(t *testing.T) {
	var s Set
	_, end := s.Init()
	kept := s.Of(0).Done()
	var waiter sync.WaitGroup
	waiter.Go(func() { <-s.Of(1).Done() })
	for offset := range int64(20_000) {
		_, cancel := context.WithCancel(s.Of(2 + offset))
		cancel()
		if offset%1000 == 0 {
			runtime.GC()
		}
	}
	s.mu.Lock()
	assert.Less(t, len(s.channels), 5000)
	assert.Empty(t, s.callbacks)
	s.mu.Unlock()
	end(errLost)
	assert.Equal(t, kept, s.Of(0).Done())
	assert.True(t, isClosed(kept))
	waiter.Wait()
}
