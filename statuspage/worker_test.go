package statuspage

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// startWorker runs a handler on the topic "pay" until the test ends. Its dead letters go to "pay.dlq".
func startWorker(t *testing.T, broker *testutil.Cluster, client, group string, handle marshal.Handler, options ...marshal.Option) *marshal.Marshaler {
	m, c := startConsumer(t, broker, client, group, options...)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		if err := c.Run(t.Context(), handle, marshal.RunOptions{DeadLetterTopic: "pay.dlq"}); err != nil {
			t.Log(err) // some tests cut the worker off
		}
	})
	return m
}

// startLoop runs a channel loop of the group "billing" until its worker is terminated.
func startLoop(t *testing.T, broker *testutil.Cluster, client string, receive func(*marshal.Message), options ...marshal.Option) *marshal.Marshaler {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	m, c := startConsumer(t, broker, client, "billing", options...)
	running.Go(func() {
		for msg := range c.ConsumeChannel() {
			receive(msg)
		}
	})
	return m
}

// hanging is the body of a loop that hangs until the test ends.
func hanging(t *testing.T) func(*marshal.Message) {
	return func(*marshal.Message) { <-t.Context().Done() }
}

// committingAfter is the body of a loop that takes d for each message.
func committingAfter(d time.Duration) func(*marshal.Message) {
	return func(m *marshal.Message) {
		time.Sleep(d)
		m.Commit()
	}
}

// committingEvery is the body of a loop whose messages are committed in batches.
func committingEvery(t *testing.T, period time.Duration) func(*marshal.Message) {
	batch := make(chan *marshal.Message, 1000)
	repeat(t, period, func() {
		for range len(batch) {
			(<-batch).Commit()
		}
	})
	return func(m *marshal.Message) { batch <- m }
}

// produceEvery writes one message in each period, to the partitions of "pay" in turn.
func produceEvery(t *testing.T, broker *testutil.Cluster, period time.Duration) {
	var n int32
	repeat(t, period, func() {
		_, err := broker.Fill("pay", n%4, 1, 10)
		assert.NoError(t, err)
		n++
	})
}

// repeat calls do once in each period, until the test ends.
func repeat(t *testing.T, period time.Duration, do func()) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for tick := time.Tick(period); ; do() {
			select {
			case <-tick:
			case <-t.Context().Done():
				return
			}
		}
	})
}

func startConsumer(t *testing.T, broker *testutil.Cluster, client, group string, options ...marshal.Option) (*marshal.Marshaler, *marshal.Consumer) {
	options = append([]marshal.Option{marshal.WithSaramaConfig(broker.Config(client)), marshal.WithLogger(testutil.Logger(t))}, options...)
	m, err := marshal.NewMarshaler(client, group, broker.Addrs(), options...)
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{"pay"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	return m, c
}

// startBroker starts a broker with the topics of startWorker. Each of the four partitions of "pay" has n messages.
func startBroker(t *testing.T, n int) *testutil.Cluster {
	broker := testutil.NewCluster(t, testutil.WithTopic("pay", 4), testutil.WithTopic("pay.dlq", 2))
	for p := range int32(4) {
		_, err := broker.Fill("pay", p, n, 10)
		require.NoError(t, err)
	}
	return broker
}

// dialAdmin connects as the client "page".
func dialAdmin(t *testing.T, broker *testutil.Cluster) *marshal.Admin {
	cluster, err := marshal.Dial("page", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("page")), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(cluster.Terminate)
	return cluster.Admin()
}

func returning(err error) marshal.Handler {
	return func(context.Context, *marshal.Message) error { return err }
}

var errHandler = errors.New("the handler has failed")
