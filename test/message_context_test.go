package test

import (
	"bytes"
	"context"
	"io"
	"regexp"
	"runtime/pprof"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// The profile marks a goroutine as leaked if nothing else refers to its channel. Waking it is then fatal. The
// profile ignores channels on the fake clock, so this test uses the real one.
func TestMessageContextEndsAfterTheGoroutineLeakProfile(t *testing.T) {
	for name, commit := range map[string]bool{"committed": true, "uncommitted": false} {
		t.Run(name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithTopic("t", 1))
			b.produceKeys(0, "a")
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "t")
			msg := testenv.FetchUncommitted(t, c, 1)[0]
			if commit {
				require.NoError(t, msg.Commit())
			}
			var waiter sync.WaitGroup
			waiter.Go(func() { <-msg.Context().Done() })
			profileLeaksOnceWaiting(t, "TestMessageContextEndsAfterTheGoroutineLeakProfile")
			assert.True(t, c.Terminate(true))
			waiter.Wait()
		})
	}
}

func TestHandlerContextEndsAfterTheGoroutineLeakProfile(t *testing.T) {
	for _, timeout := range []time.Duration{0, time.Hour} {
		t.Run(timeout.String(), func(t *testing.T) {
			b := newEnvWith(t, testutil.WithTopic("t", 1))
			b.produceKeys(0, "a")
			causes := make(chan error, 1)
			w := b.runWorker("a", marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, marshal.RunOptions{Timeout: timeout},
				func(ctx context.Context, _ *marshal.Message) error {
					<-ctx.Done()
					causes <- context.Cause(ctx)
					return ctx.Err()
				})
			profileLeaksOnceWaiting(t, "TestHandlerContextEndsAfterTheGoroutineLeakProfile")
			w.stop()
			assert.ErrorIs(t, awaitValue(t, causes, "the handler's end"), marshal.ErrClaimLost)
		})
	}
}

// profileLeaksOnceWaiting takes the goroutineleak profile when a function literal of a subtest waits on a channel.
func profileLeaksOnceWaiting(t *testing.T, test string) {
	waiting := regexp.MustCompile(`\[chan receive.*\n.*` + test + `\.func\d+\.\d`)
	require.Eventually(t, func() bool {
		var stacks bytes.Buffer
		return pprof.Lookup("goroutine").WriteTo(&stacks, 2) == nil && waiting.Match(stacks.Bytes())
	}, patience, 10*time.Millisecond)
	require.NoError(t, pprof.Lookup("goroutineleak").WriteTo(io.Discard, 1))
}

func TestContextsAndCommitsOfAClaimEndWhenItsOnRevokedReturns(t *testing.T) {
	for name, release := range map[string]bool{"released": true, "kept": false} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnvWith(t, testutil.WithTopic("t", 2))
			b.produceKeys(0, "a", "b")
			b.produceKeys(1, "a", "b")
			script, o := scriptHooks(t, marshal.ConsumerOptions{})
			m := b.marshaler("a")
			c := b.consumer(m, o, "t")
			script.pass("OnAssigned")
			script.pass("OnAssigned")
			held := map[int32][]*marshal.Message{}
			for _, msg := range testenv.FetchUncommitted(t, c, 4) {
				held[msg.Partition] = append(held[msg.Partition], msg)
			}

			confirmed := terminating(c, release)
			for _, hook := range []*hookCall{script.expect("OnRevoked"), script.expect("OnRevoked")} {
				flushed, late := held[hook.Partition][0], held[hook.Partition][1]
				assert.NoError(t, flushed.Context().Err())
				assert.NoError(t, flushed.Commit())
				hook.result <- nil
				time.Sleep(100 * time.Millisecond)
				require.Error(t, late.Context().Err())
				assert.Equal(t, context.Cause(late.Context()), late.Commit())
			}
			assert.True(t, awaitValue(t, confirmed, "Terminate"))
			for p := range int32(2) {
				assert.EqualValues(t, 1, partitionState(m, "t", p).Next)
			}
		})
	}
}
