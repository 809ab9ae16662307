package test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// readUntilError is kafka-go's usual loop, which ignores a message that comes with an error.
func readUntilError(ctx context.Context, c *marshal.Consumer) (offsets []int64, err error) {
	for {
		msg, err := c.ReadMessage(ctx)
		if err != nil {
			return offsets, err
		}
		offsets = append(offsets, msg.Offset)
	}
}

// distantConsumer returns a member and its consumer of topic t, on a link with the given round-trip
// time. It waits until the consumer has started partition 0.
func (b *testEnv) distantConsumer(t *testing.T, roundTrip time.Duration) (*marshal.Marshaler, *marshal.Consumer) {
	config := b.NewLink(testenv.Gigabit, roundTrip).Config("a")
	m := b.marshaler("a", marshal.WithSaramaConfig(config), marshal.WithLease(0, 0))
	c := b.consumer(m, marshal.ConsumerOptions{}, "t")
	eventually(t, "the partition to start", func() bool { _, started := c.Position("t", 0); return started })
	return m, c
}

func TestReadMessageLosesNothingAtADeadline(t *testing.T) {
	const messages = 100
	for _, tt := range []struct{ roundTrip, deadline time.Duration }{
		{2 * time.Millisecond, time.Millisecond},
		{2 * time.Millisecond, 13 * time.Millisecond},
		{20 * time.Millisecond, 110 * time.Millisecond},
		{200 * time.Millisecond, 5 * time.Second}, // a confirmation can take four round trips, which must fit in a second
	} {
		simulateSubtest(t, tt.deadline.String(), func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 1, nil))
			_, c := b.distantConsumer(t, tt.roundTrip)
			var producer sync.WaitGroup
			defer producer.Wait()
			producer.Go(func() {
				for range messages {
					time.Sleep(12 * time.Millisecond)
					_, err := b.Produce("t", 0, testutil.Text("order"))
					assert.NoError(t, err)
				}
			})

			var got []int64
			for committed := int64(0); committed < messages; committed, _ = c.Position("t", 0) {
				offsets, err := readUntilError(within(t, tt.deadline), c)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				got = append(got, offsets...)
			}
			assert.Equal(t, upTo(messages), got)
		})
	}
}

func TestReadMessageLosesNothingAtAShutdown(t *testing.T) {
	for name, stop := range map[string]func(context.CancelFunc, *marshal.Marshaler){
		"cancel":    func(cancel context.CancelFunc, _ *marshal.Marshaler) { cancel() },
		"Terminate": func(_ context.CancelFunc, m *marshal.Marshaler) { m.Terminate() },
		"both":      func(cancel context.CancelFunc, m *marshal.Marshaler) { cancel(); m.Terminate() },
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 100)
			m, c := b.distantConsumer(t, 20*time.Millisecond)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			time.AfterFunc(505*time.Millisecond, func() { stop(cancel, m) })
			got, _ := readUntilError(ctx, c)
			require.NotEmpty(t, got)
			m.Terminate()

			next, err := b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
			require.NoError(t, err)
			assert.Equal(t, upTo(next.Offset), got)
		})
	}
}

func TestReadMessageReturnsOneSecondAfterItsDeadlineInAnOutage(t *testing.T) {
	const deadline = 100 * time.Millisecond
	for name, terminateAfter := range map[string]time.Duration{
		"running":                       0,
		"Terminate before the deadline": deadline / 2,
		"Terminate after the deadline":  2 * deadline,
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			b.CreateFilled("t", 10)
			m, c := b.distantConsumer(t, 2*time.Millisecond)
			_, err := c.ReadMessage(within(t, patience))
			require.NoError(t, err)
			defer b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze}).Remove()
			if terminateAfter > 0 {
				time.AfterFunc(terminateAfter, m.Terminate)
			}

			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(deadline, cancel)
			began := time.Now()
			msg, err := c.ReadMessage(ctx)
			assert.Equal(t, deadline+time.Second, time.Since(began))
			assert.ErrorIs(t, err, context.Canceled, "expected the error of the caller's context")
			assert.NotErrorIs(t, err, context.DeadlineExceeded)
			require.NotNil(t, msg)
			assert.EqualValues(t, 1, msg.Offset)
		})
	}
}

func TestReadMessageConsumesNoMessageIfTheContextHasEnded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		_, c := b.distantConsumer(t, 2*time.Millisecond)
		_, err := c.ReadMessage(within(t, patience)) // the other messages are now buffered
		require.NoError(t, err)

		began := time.Now()
		msg, err := c.ReadMessage(within(t, 0))
		assert.Zero(t, time.Since(began))
		assert.Equal(t, context.DeadlineExceeded, err)
		assert.Nil(t, msg)

		msg, err = c.ReadMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 1, msg.Offset)
	})
}
