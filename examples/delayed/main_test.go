package main

import (
	"context"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

func TestMessageIsPostponedUntilItsDelayHasPassed(t *testing.T) {
	handled := 0
	handle := withDelay(10*time.Minute, func(context.Context, *marshal.Message) error {
		handled++
		return nil
	})

	early := marshal.NewTestMessage(sarama.ConsumerMessage{Timestamp: time.Now().Add(-4 * time.Minute)}, 1)
	if wait, ok := marshal.IsPostponed(handle(t.Context(), early)); !ok || wait.Round(time.Minute) != 6*time.Minute {
		t.Errorf("an early message: got a delay of %v, want 6 minutes", wait)
	}
	due := marshal.NewTestMessage(sarama.ConsumerMessage{Timestamp: time.Now().Add(-11 * time.Minute)}, 1)
	if err := handle(t.Context(), due); err != nil || handled != 1 {
		t.Errorf("a due message: got error %v after %d calls, want 1 call", err, handled)
	}
}

func TestDelayedOrdersAreNeitherEarlyNorLostWhileTheStoreFails(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		const orders, delay = 9, 2 * time.Second
		broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("orders.dlq", 1))
		_, err := broker.Produce("orders", 0, testenv.JSONOrders(orders)...)
		require.NoError(t, err)
		m, err := marshal.NewMarshaler("a", "reminders", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("a")), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()

		var store testenv.FlakyStore
		testenv.RunUntilCommitted(t, broker, "reminders", []string{"orders"}, func(ctx context.Context) error {
			return consumeDelayed(ctx, m, delay, func(_ context.Context, msg *marshal.Message) error {
				assert.GreaterOrEqual(t, time.Since(msg.Timestamp), delay)
				return store.Save(msg.Offset)
			})
		})
		assert.Equal(t, testenv.UpTo(orders), store.Saved())
		assert.Zero(t, testenv.EndOffset(t, broker, "orders.dlq"))
	})
}
