package test

import (
	"context"
	"crypto/rand"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

var toDeadTopic = marshal.RunOptions{Concurrency: 1, MaxAttempts: 2, DeadLetterTopic: "dead"}

// onDeadLetterWrite calls f for each write to "dead". If f returns true, the broker never responds.
func (b *testEnv) onDeadLetterWrite(f func(*kmsg.ProduceRequest) bool) {
	b.Kfake().ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		b.Kfake().KeepControl()
		request := r.(*kmsg.ProduceRequest)
		return nil, nil, request.Topics[0].Topic == "dead" && f(request)
	})
}

func TestRunWritesDeadLettersOverTLSAndSASL(t *testing.T) {
	t.Parallel()
	b := newEnvWith(t, testutil.WithTopic("t", 1), testutil.WithTopic("dead", 1),
		testutil.WithTLS(), testutil.WithUser("PLAIN", "user", "password"))
	_, err := b.Produce("t", 0, testutil.Message{
		Key: []byte("k"), Value: []byte("v"), Headers: []kmsg.Header{{Key: "trace", Value: []byte("7")}}, Time: time.UnixMilli(1e12),
	}, testutil.Message{Key: []byte("k")})
	require.NoError(t, err)
	b.onDeadLetterWrite(func(r *kmsg.ProduceRequest) bool { return !assert.EqualValues(t, -1, r.Acks) })
	w := b.runWorker("a", quickCommits, toDeadTopic, func(_ context.Context, m *marshal.Message) error {
		if m.Value == nil {
			return fmt.Errorf("tombstone: %w", marshal.Permanent(errDeclined))
		}
		m.Value[0], m.Headers[0].Value[0] = 'x', 'x'
		return errDeclined
	})
	w.awaitPosition(2)
	s := w.Stats()
	assert.Equal(t, []int64{0, 1, 2}, []int64{s.Handled, s.Retried, s.DeadLettered})

	deadLetters := testenv.FetchUncommitted(t, b.consumer(w.m, marshal.ConsumerOptions{DrainTimeout: time.Millisecond}, "dead"), 2)
	got := []string{string(deadLetters[0].Key), string(deadLetters[0].Value)}
	for _, h := range deadLetters[0].Headers {
		got = append(got, fmt.Sprintf("%s=%s", h.Key, h.Value))
	}
	assert.Equal(t, []string{
		"k", "v", "trace=7", "marshal-topic=t", "marshal-partition=0", "marshal-offset=0",
		"marshal-timestamp=1000000000000", "marshal-group=g", "marshal-attempts=2", "marshal-error=declined", "marshal-partitions=1",
	}, got)
	assert.Nil(t, deadLetters[1].Value)
}

func TestRunBlocksTheKeyUntilTheDeadLetterIsWritten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a", "a", "b")
		w := b.runWorker("a", quickCommits, toDeadTopic, failFirst(errDeclined))
		assert.ErrorContains(t, w.awaitProblem("blocked until dead-letter topic dead"), "unknown topic")
		assert.True(t, w.logs.WaitFor("warning", "topic dead is not available"))

		forbidden := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "dead", Err: kerr.TopicAuthorizationFailed, Count: -1})
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		assert.ErrorIs(t, w.awaitProblem("grant Write on topic dead"), marshal.ErrAuthorization)
		w.awaitHandled(1)
		w.awaitPosition(0)

		forbidden.Remove()
		w.awaitPosition(3)
		healthy(t, w)
		assert.EqualValues(t, 1, w.Stats().Retried, "only the dead-letter write may be repeated, not the handler")
	})
}

func TestRunBlocksOnlyTheDeadLetterThatIsTooLarge(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, cycleKeys(20, 20)...)
		require.NoError(t, b.CreateTopic("dead", 1, map[string]string{"max.message.bytes": "1000"}))
		incompressible := make([]byte, 20_000)
		_, _ = rand.Read(incompressible)
		_, err := b.Produce("t", 0, testutil.Message{Value: incompressible})
		require.NoError(t, err)
		b.produceKeys(0, cycleKeys(20, 20)...)
		w := b.runWorker("a", quickCommits, toDeadTopic, func(context.Context, *marshal.Message) error { return errDeclined })
		eventually(t, "the small dead letters", func() bool { return w.Stats().DeadLettered == 40 })
		assert.ErrorContains(t, w.awaitProblem("too large"), "offset 20")
		w.awaitPosition(20)
	})
}

func TestRunSurvivesAHungDeadLetterWrite(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a")
		require.NoError(t, b.CreateTopic("dead", 1, nil))
		b.onDeadLetterWrite(func(*kmsg.ProduceRequest) bool { return true })
		options := marshal.ConsumerOptions{StallTimeout: time.Second, CommitInterval: 20 * time.Millisecond, DrainTimeout: 100 * time.Millisecond}
		w := b.runWorker("a", options, toDeadTopic, failFirst(errDeclined))
		events := listen(t, w)
		assert.NotErrorIs(t, w.awaitProblem("sending it to dead-letter topic"), marshal.ErrStalled)
		b.produceKeys(0, "b")
		w.awaitHandled(1)
		w.stop()
		events.Wait(t, marshal.DrainCut)
		assert.Zero(t, w.Stats().DeadLettered)
		assert.False(t, w.logs.Has("warning", "still running"))
	})
}

func TestRunRetriesTheDeadLetterCallback(t *testing.T) {
	simulate(t, func(t *testing.T) {
		calls := 0
		options := marshal.RunOptions{MaxAttempts: 3, OnDeadLetter: func(ctx context.Context, _ *marshal.Message, cause error) error {
			assert.Same(t, errDeclined, cause)
			assert.Equal(t, 3, marshal.Attempt(ctx))
			switch calls++; calls {
			case 1:
				return marshal.Permanent(context.Canceled)
			case 2:
				panic("boom")
			case 3:
				runtime.Goexit()
			}
			return nil
		}}
		w := runEnv(t, "a", "a").runWorker("a", quickCommits, options, failFirst(errDeclined))
		w.awaitPosition(2)
		assert.Equal(t, 4, calls)
		assert.EqualValues(t, 1, w.Stats().DeadLettered)
	})
}

func TestRunBlocksTheKeyIfADeadLetterHasNoDestination(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a", "a", "b").runWorker("a", quickCommits, marshal.RunOptions{}, failFirst(marshal.Permanent(errDeclined)))
		assert.ErrorIs(t, w.awaitProblem("neither DeadLetterTopic nor OnDeadLetter"), errDeclined)
		w.awaitHandled(1)
		w.awaitPosition(0)
		require.NoError(t, w.Seek(within(t, patience), "t", 0, 1))
		w.awaitPosition(3)
		healthy(t, w)
	})
}

func TestRunDeadLettersAMessageWhoseKeyFunctionFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := runEnv(t, "a", "panic", "a", "exit").runWorker("a", quickCommits, marshal.RunOptions{
			Key: func(m *marshal.Message) []byte {
				switch string(m.Key) {
				case "panic":
					panic("boom")
				case "exit":
					runtime.Goexit()
				}
				return m.Key
			},
			OnDeadLetter: func(_ context.Context, _ *marshal.Message, cause error) error {
				assert.ErrorContains(t, cause, "key function")
				return nil
			},
		}, failFirst(nil))
		w.awaitPosition(4)
		assert.EqualValues(t, 2, w.Stats().DeadLettered)
	})
}
