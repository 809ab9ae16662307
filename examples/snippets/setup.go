package snippets

import (
	"context"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
)

// workSecurely connects with the brokers and credentials in a properties file, joins the group
// "billing", and calls consume.
func workSecurely(ctx context.Context, clientID, file string, consume func(context.Context, *marshal.Marshaler) error) error {
	cluster, err := clientconfig.Dial(ctx, clientID, file, marshal.WithTopic("__marshal-payments"))
	if err != nil {
		return err
	}
	defer cluster.Terminate() // also leaves the group

	m, err := cluster.NewMarshalerContext(ctx, clientID, "billing")
	if err != nil {
		return err
	}
	return consume(ctx, m)
}

// joinLargeGroup joins a group of thousands of workers, with a 30 s lease and a heartbeat every 6 s.
func joinLargeGroup(clientID string, brokers []string) (*marshal.Marshaler, error) {
	return marshal.NewMarshaler(clientID, "billing", brokers, marshal.WithLease(30*time.Second, 6*time.Second))
}

// subscribeByLoad gives each worker about the same load, instead of the same number of partitions.
func subscribeByLoad(m *marshal.Marshaler) (*marshal.Consumer, error) {
	return m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{BalanceByLoad: true})
}

// subscribeForJoin gives partition N of both topics to the same worker.
func subscribeForJoin(m *marshal.Marshaler) (*marshal.Consumer, error) {
	return m.NewConsumer([]string{"orders", "payments"}, marshal.ConsumerOptions{CoPartition: true})
}

// subscribeToNewOrders makes a new group skip the messages that are already in the topic.
// A group that has offsets resumes at them.
func subscribeToNewOrders(m *marshal.Marshaler) (*marshal.Consumer, error) {
	return m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{StartOffset: marshal.StartLatest})
}
