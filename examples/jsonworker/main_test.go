package main

import (
	"context"
	"errors"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

func TestHandlerSavesRejectsOrRetriesAnOrder(t *testing.T) {
	var saved []order
	var storeErr error
	handler := newHandler(func(_ context.Context, o order) error {
		if storeErr == nil {
			saved = append(saved, o)
		}
		return storeErr
	})
	handle := func(value string) error {
		const token = 1 // the fencing token; any positive number will do
		return handler(t.Context(), marshal.NewTestMessage(sarama.ConsumerMessage{Value: []byte(value)}, token))
	}

	if err := handle(`{"id":7,"quantity":2}`); err != nil || len(saved) != 1 || saved[0].ID != 7 {
		t.Errorf("a valid order: got error %v, and saved %v", err, saved)
	}
	for _, value := range []string{`{`, `{"id":8}`} {
		if err := handle(value); !marshal.IsPermanent(err) {
			t.Errorf("%s must become a dead letter: got error %v", value, err)
		}
	}
	storeErr = errors.New("the database is down")
	if err := handle(`{"id":9,"quantity":1}`); err == nil || marshal.IsPermanent(err) {
		t.Errorf("a valid order must be retried in an outage: got error %v", err)
	}
}

func TestOnlyMalformedOrdersAreDeadLettersWhileTheStoreFails(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("orders.dlq", 1))
		_, err := broker.Produce("orders", 0, append(testenv.JSONOrders(12), testutil.Text("{"), testutil.Text("null"))...)
		require.NoError(t, err)
		m, err := marshal.NewMarshaler("a", "billing", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("a")), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()

		var store testenv.FlakyStore
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
			return consume(ctx, m, func(_ context.Context, o order) error { return store.Save(o.ID) })
		})
		assert.Equal(t, testenv.UpTo(12), store.Saved())
		assert.EqualValues(t, 2, testenv.EndOffset(t, broker, "orders.dlq"))
	})
}
