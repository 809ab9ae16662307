package statuspage

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// startWorker runs a handler on the topic "pay" until the test ends. Its dead letters go to "pay.dlq".
func startWorker(t *testing.T, broker *testutil.Cluster, client, group string, handle marshal.Handler, options ...marshal.Option) *marshal.Marshaler {
	options = append(options, marshal.WithSaramaConfig(broker.Config(client)), marshal.WithLogger(testutil.Logger(t)))
	m, err := marshal.NewMarshaler(client, group, broker.Addrs(), options...)
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	c, err := m.NewConsumer([]string{"pay"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		if err := c.Run(t.Context(), handle, marshal.RunOptions{DeadLetterTopic: "pay.dlq"}); err != nil {
			t.Log(err) // some tests cut the worker off
		}
	})
	return m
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
