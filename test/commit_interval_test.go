package test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

const slowHeartbeat = 6 * time.Second

// pacedWorker has a slow heartbeat, and consumes the only partition of topic t.
type pacedWorker struct {
	*testEnv
	m *marshal.Marshaler
	c *marshal.Consumer
}

func newPacedWorker(t *testing.T, o marshal.ConsumerOptions) pacedWorker {
	b := newEnv(t)
	b.CreateFilled("t", 1)
	m := b.marshaler("a", marshal.WithLease(5*slowHeartbeat, slowHeartbeat))
	o.WatchInterval, o.MaxWait = time.Hour, 5*time.Second
	return pacedWorker{b, m, b.consumer(m, o, "t")}
}

// settle waits until the partition has started.
func (pacedWorker) settle() { time.Sleep(2 * time.Second) }

// recorded returns the partition's committed offset in the coordination topic.
func (w pacedWorker) recorded() int64 { return committedOffsetOf(partitionState(w.m, "t", 0), 0) }

// heartbeats produces two messages a second for d, and returns how many heartbeats were written meanwhile.
func (w pacedWorker) heartbeats(d time.Duration) (n int) {
	before := w.m.State().Offset
	for range 2 * d / time.Second {
		w.ProduceNumbered("t", 1, 0, 1)
		time.Sleep(time.Second / 2)
	}
	for _, r := range w.log(w.readOnlyCluster(), testGroup) {
		if r.Offset > before && r.Kind == "heartbeat" {
			n++
		}
	}
	return n
}

func TestCommitIntervalLimitsOffsetWritesInEveryConsumingAPI(t *testing.T) {
	run := func(failing int64) func(context.Context, *marshal.Consumer) {
		return func(ctx context.Context, c *marshal.Consumer) {
			_ = c.Run(ctx, func(_ context.Context, m *marshal.Message) error {
				if m.Offset == failing {
					return errors.New("refused")
				}
				return nil
			}, marshal.RunOptions{Order: marshal.OrderNone})
		}
	}
	for name, consume := range map[string]func(context.Context, *marshal.Consumer){
		"Run":             run(-1),
		"finished ranges": run(0),
		"ConsumeChannel": func(_ context.Context, c *marshal.Consumer) {
			for m := range c.ConsumeChannel() {
				_ = m.Commit()
			}
		},
		"Claims": func(ctx context.Context, c *marshal.Consumer) {
			for claim, err := range c.Claims(ctx) {
				if err != nil {
					return
				}
				for m, err := range claim.Messages(ctx) {
					if err != nil || m.Commit() != nil {
						return
					}
				}
			}
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: 5 * time.Second})
			go consume(t.Context(), w.c)
			w.settle()
			assert.InDelta(t, 4, w.heartbeats(20*time.Second), 1)
		})
	}
}

func TestTheShortestCommitIntervalOfAMarshalerApplies(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: time.Minute})
		collect(t, w.c)
		w.CreateFilled("u", 1)
		other := w.consumer(w.m, marshal.ConsumerOptions{CommitInterval: 1500 * time.Millisecond, WatchInterval: time.Hour}, "u")
		w.settle()
		assert.InDelta(t, 12, w.heartbeats(18*time.Second), 1)
		require.NoError(t, other.Close(within(t, patience)))
		assert.InDelta(t, 3, w.heartbeats(3*slowHeartbeat), 1)
	})
}

func TestHeartbeatsCarryOffsetsDuringALongCommitInterval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: time.Minute})
		collect(t, w.c)
		w.settle()
		admin := w.admin()
		for next := int64(2); next < 30; next++ {
			w.ProduceNumbered("t", 1, 0, 1)
			time.Sleep(time.Second)
			require.GreaterOrEqual(t, w.recorded(), next-7)
			d, err := admin.Why(within(t, patience), testGroup, "t", 0)
			require.NoError(t, err)
			require.Empty(t, d.Problems)
		}
	})
}

func TestALongCommitIntervalDoesNotDelayFlushSeekCloseOrHandover(t *testing.T) {
	for name, write := range map[string]func(context.Context, pacedWorker, *marshal.Message) error{
		"Flush":          func(ctx context.Context, w pacedWorker, _ *marshal.Message) error { return w.c.Flush(ctx) },
		"CommitMessages": func(ctx context.Context, w pacedWorker, m *marshal.Message) error { return w.c.CommitMessages(ctx, m) },
		"Seek":           func(ctx context.Context, w pacedWorker, _ *marshal.Message) error { return w.c.Seek(ctx, "t", 0, 2) },
		"Close":          func(ctx context.Context, w pacedWorker, _ *marshal.Message) error { return w.c.Close(ctx) },
		"restart": func(_ context.Context, w pacedWorker, _ *marshal.Message) error {
			w.c.Terminate(false)
			return nil
		},
		"handover": func(ctx context.Context, w pacedWorker, _ *marshal.Message) error {
			w.consumer(w.marshaler("b"), marshal.ConsumerOptions{}, "t")
			_, err := w.admin().Drain(ctx, testGroup, "a", marshal.ControlOptions{})
			eventually(w.t, "the handover", func() bool { return ownerOf(w.m, "t", 0) == "b" })
			return err
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: time.Minute})
			w.settle()
			w.ProduceNumbered("t", 1, 1, 1)
			held := testenv.FetchUncommitted(t, w.c, 2)
			require.NoError(t, w.c.CommitMessages(within(t, patience), held[0])) // restarts the heartbeat interval
			require.NoError(t, held[1].Commit())
			time.Sleep(2 * time.Second)
			require.EqualValues(t, 1, w.recorded())

			began := time.Now()
			require.NoError(t, write(within(t, patience), w, held[1]))
			assert.EqualValues(t, 2, w.recorded())
			assert.Less(t, time.Since(began), time.Second)
		})
	}
}

func TestALongCommitIntervalDelaysNoStallCheck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: time.Minute, StallTimeout: time.Second})
		w.settle()
		testenv.FetchUncommitted(t, w.c, 1)
		time.Sleep(2100 * time.Millisecond)
		assert.Positive(t, partitionState(w.m, "t", 0).Stalled)
	})
}

func TestALongCommitIntervalDelaysNoTransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		w := newPacedWorker(t, marshal.ConsumerOptions{CommitInterval: time.Minute, ExactlyOnce: true})
		require.NoError(t, w.CreateTopic("out", 1, nil))
		emit := func(_ context.Context, m *marshal.Message) error { return m.Emit(marshal.Output{Topic: "out"}) }
		go func() { _ = w.c.Run(t.Context(), emit, marshal.RunOptions{}) }()
		w.settle()
		assert.InDelta(t, 20, w.heartbeats(10*time.Second), 1, "want one heartbeat for each transaction")
		next, _ := w.c.Position("t", 0)
		assert.EqualValues(t, 21, next)
		time.Sleep(slowHeartbeat + time.Second)
		assert.Equal(t, next, w.recorded())
	})
}
