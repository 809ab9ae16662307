package main

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

const orders = 9

func newBroker(t *testing.T) *testutil.Cluster {
	broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
	_, err := broker.Produce("orders", 0, testenv.JSONOrders(orders)...)
	require.NoError(t, err)
	return broker
}

func join(t *testing.T, broker *testutil.Cluster, id string) (*marshal.Marshaler, *testenv.Logs) {
	log, seen := testenv.CaptureLogs(t)
	m, err := marshal.NewMarshaler(id, "billing", broker.Addrs(), marshal.WithSaramaConfig(broker.Config(id)), marshal.WithLogger(log))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	return m, seen
}

// remaining returns the offsets that the next worker gets.
func remaining(t *testing.T, broker *testutil.Cluster) (offsets []int64) {
	m, _ := join(t, broker, "next")
	testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
		return consume(ctx, m, func(msg *marshal.Message) error {
			offsets = append(offsets, msg.Offset)
			return nil
		})
	})
	return offsets
}

func TestTheNextWorkerResumesAtAMessageThatFailed(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker, failure := newBroker(t), errors.New("the store is unavailable")
		m, seen := join(t, broker, "a")
		require.ErrorIs(t, consume(t.Context(), m, func(msg *marshal.Message) error {
			if msg.Offset == 4 {
				return failure
			}
			return nil
		}), failure)
		assert.True(t, seen.Has("info", "orders/0 next"), "the state is printed")
		assert.Equal(t, testenv.UpTo(orders)[4:], remaining(t, broker))
	})
}

func TestTheLoopGoesOnAfterASeekHasCancelledItsWork(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		m, _ := join(t, broker, "a")
		testenv.CheckLoopOutlastsASeek(t, broker, "billing", "orders", m.Seek, func(ctx context.Context, work func(context.Context, int64) error) error {
			return consume(ctx, m, func(msg *marshal.Message) error { return work(msg.Context(), msg.Offset) })
		})
	})
}

func TestASignalLetsTheCurrentMessageFinish(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		m, _ := join(t, broker, "a")
		ctx, signal := context.WithCancel(t.Context())
		defer signal()
		require.NoError(t, consume(ctx, m, func(msg *marshal.Message) error {
			if msg.Offset == 4 {
				signal()
				time.Sleep(time.Second)
			}
			return nil
		}))
		assert.Empty(t, m.State().Instances, "it has left the group")
		assert.Equal(t, testenv.UpTo(orders)[5:], remaining(t, broker))
	})
}

// varying matches what differs between two runs: client and instance IDs, hosts and numbers.
var varying = regexp.MustCompile(`\w+ \([0-9a-f]+\)( on \S+:)?|\d+`)

func TestPrintStateSamplesInTheManualMatchRealOutput(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		m, seen := join(t, newBroker(t), "a")
		c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
		require.NoError(t, err)
		require.NoError(t, c.Commit(<-c.ConsumeChannel()))
		require.NoError(t, c.Flush(t.Context()))
		m.PrintState()
		<-c.ConsumeChannel() // this message is never committed
		time.Sleep(5 * time.Second)
		m.PrintState()
		printed := strings.Split(varying.ReplaceAllString(strings.Join(seen.Messages(), "\n"), "_"), "\n")

		for _, page := range []string{"../../README.md", "../../docs/consuming.md"} {
			text, err := os.ReadFile(page)
			require.NoError(t, err)
			shown := regexp.MustCompile(`(?m)^marshal: .*`).FindAllString(varying.ReplaceAllString(string(text), "_"), -1)
			assert.NotEmpty(t, shown, page)
			assert.Subset(t, printed, shown, page)
		}
	})
}
