package marshal_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// brokerWithOrders starts an embedded broker whose topic "orders" has one partition and three
// messages.
func brokerWithOrders(options ...testutil.Option) *testutil.Cluster {
	broker, err := testutil.Start(append(options, testutil.WithTopic("orders", 1))...)
	if err != nil {
		log.Fatal(err)
	}
	_, err = broker.Produce("orders", 0, testutil.Text("one"), testutil.Text("two"), testutil.Text("three"))
	if err != nil {
		log.Fatal(err)
	}
	return broker
}

func discardLogs() marshal.Option {
	return marshal.WithSlog(slog.New(slog.DiscardHandler))
}

// consumeOrders joins the group "billing" and subscribes to "orders".
func consumeOrders(broker *testutil.Cluster, clientID string, options marshal.ConsumerOptions) (*marshal.Marshaler, *marshal.Consumer) {
	m, err := marshal.NewMarshaler(clientID, "billing", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	c, err := m.NewConsumer([]string{"orders"}, options)
	if err != nil {
		log.Fatal(err)
	}
	return m, c
}

// printNextMessage fetches, prints and commits one message.
func printNextMessage(c *marshal.Consumer) {
	msg, err := c.FetchMessage(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", msg.Value)
	if err := msg.Commit(); err != nil {
		log.Print(err)
	}
}

// A worker joins a group, subscribes to a topic and commits every message it has processed. This
// one runs against the embedded broker, which also works in your own tests.
func Example() {
	broker, err := testutil.Start()
	if err != nil {
		log.Fatal(err)
	}
	defer broker.Close()
	if err := broker.CreateTopic("orders", 4, nil); err != nil {
		log.Fatal(err)
	}
	if _, err := broker.Produce("orders", 2, testutil.Text("hello")); err != nil {
		log.Fatal(err)
	}

	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	for msg, err := range c.Messages(ctx) {
		if err != nil {
			log.Print(err)
			continue
		}
		fmt.Printf("partition %d offset %d: %s\n", msg.Partition, msg.Offset, msg.Value)
		if err := msg.Commit(); err != nil {
			log.Print(err)
		}
		stop() // a real worker stops on SIGTERM
	}
	// Output: partition 2 offset 0: hello
}

// Members of several groups can share one KafkaCluster.
func ExampleDialContext() {
	broker := brokerWithOrders()
	defer broker.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := marshal.DialContext(ctx, "shop", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Terminate() // also terminates its Marshalers

	for _, group := range []string{"billing", "shipping"} {
		m, err := cluster.NewMarshalerContext(ctx, "worker-1", group)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(m.ClientID(), "joined", m.GroupID())
	}
	// Output:
	// worker-1 joined billing
	// worker-1 joined shipping
}

func ExampleWithSaramaConfig_tls() {
	broker := brokerWithOrders(testutil.WithTLS())
	defer broker.Close()

	config := sarama.NewConfig()
	config.Net.TLS.Enable = true
	// Omit RootCAs to use the system's roots. For mutual TLS, also set Certificates.
	config.Net.TLS.Config = &tls.Config{RootCAs: broker.Authority().Pool()}

	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(),
		marshal.WithSaramaConfig(config), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()
	fmt.Println(m.Topics())
	// Output: [orders]
}

// SASL/PLAIN over TLS. For SCRAM, also set Net.SASL.SCRAMClientGeneratorFunc; for OAUTHBEARER, set
// Net.SASL.TokenProvider.
func ExampleWithSaramaConfig_sasl() {
	broker := brokerWithOrders(testutil.WithTLS(), testutil.WithUser("PLAIN", "billing", "secret"))
	defer broker.Close()

	config := sarama.NewConfig()
	config.Net.TLS.Enable = true
	config.Net.TLS.Config = &tls.Config{RootCAs: broker.Authority().Pool()}
	config.Net.SASL.Enable = true
	config.Net.SASL.Mechanism = sarama.SASLTypePlaintext
	config.Net.SASL.User = "billing"
	config.Net.SASL.Password = "secret"

	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(),
		marshal.WithSaramaConfig(config), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()
	fmt.Println(m.Topics())
	// Output: [orders]
}

// With a 3 s lease, a crashed worker's partitions move after 3 s instead of 10 s.
func ExampleWithLease() {
	broker := brokerWithOrders()
	defer broker.Close()

	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(),
		marshal.WithLease(3*time.Second, 500*time.Millisecond), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()
	fmt.Println(m.State().Instances[0].TTL)
	// Output: 3s
}

// An observer sees every group without joining any.
func ExampleWithAllGroups() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()
	printNextMessage(c)

	observer, err := marshal.Dial("dashboard", broker.Addrs(), marshal.WithAllGroups(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer observer.Terminate()
	for _, state := range observer.State() {
		for _, key := range state.Keys {
			fmt.Printf("%s: %s owns %s/%d\n", state.Group, key.Client, key.Topic, key.Partition)
		}
	}
	// Output:
	// one
	// billing: worker-1 owns orders/0
}

// A pool of goroutines can share the channel, because messages may be committed in any order.
func ExampleConsumer_ConsumeChannel() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	results := make(chan string)
	var pool sync.WaitGroup
	for range 4 {
		pool.Go(func() {
			for msg := range c.ConsumeChannel() {
				results <- string(msg.Value)
				if err := msg.Commit(); err != nil {
					log.Print(err)
				}
			}
		})
	}
	for range 3 {
		fmt.Println(<-results)
	}
	c.Terminate(true) // closes the channel and waits for the messages in flight
	pool.Wait()
	// Unordered output:
	// one
	// two
	// three
}

func ExampleConsumer_Batches() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	for batch, err := range c.Batches(context.Background()) {
		if err != nil {
			log.Print(err)
			continue
		}
		fmt.Printf("%d messages from %s/%d\n", len(batch.Messages), batch.Topic(), batch.Partition())
		if err := batch.Commit(); err != nil {
			log.Print(err)
		}
		break
	}
	// Output: 3 messages from orders/0
}

// One goroutine per claim processes each partition in order and can keep per-partition state.
func ExampleConsumer_Claims() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var handlers sync.WaitGroup
	for claim, err := range c.Claims(ctx) {
		if err != nil {
			log.Print(err)
			continue
		}
		handlers.Go(func() {
			fmt.Printf("%s/%d starts at offset %d\n", claim.Topic, claim.Partition, claim.Start)
			for msg, err := range claim.Messages(ctx) {
				if err != nil {
					log.Print(err)
					continue
				}
				fmt.Printf("%s\n", msg.Value)
				if err := msg.Commit(); err != nil {
					log.Print(err)
				}
				if msg.Offset == 2 {
					stop()
				}
			}
		})
	}
	handlers.Wait()
	// Output:
	// orders/0 starts at offset 0
	// one
	// two
	// three
}

// ReadMessage commits before it returns, so a message is processed at most once.
func ExampleConsumer_ReadMessage() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	msg, err := c.ReadMessage(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", msg.Value)
	fmt.Println("committed offset:", m.GetPartitionClaim("orders", 0).LastOffset)
	// Output:
	// one
	// committed offset: 1
}

// The committed offset never passes an uncommitted message.
func ExampleMessage_Commit() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	var msgs []*marshal.Message
	for range 3 {
		msg, err := c.FetchMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		msgs = append(msgs, msg)
	}
	for _, i := range []int{2, 0, 1} {
		if err := msgs[i].Commit(); err != nil {
			log.Fatal(err)
		}
		next, _ := c.Position("orders", 0)
		fmt.Printf("after message %d the offset is %d\n", i, next)
	}
	// Output:
	// after message 2 the offset is 0
	// after message 0 the offset is 1
	// after message 1 the offset is 3
}

func ExampleConsumer_CommitMessages() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	ctx := context.Background()
	msg, err := c.FetchMessage(ctx)
	if err != nil {
		log.Fatal(err)
	}
	if err := c.CommitMessages(ctx, msg); err != nil {
		log.Fatal(err)
	}
	// A crash from here on does not redeliver the message.
	fmt.Println("committed offset:", m.GetPartitionClaim("orders", 0).LastOffset)
	// Output: committed offset: 1
}

func ExampleConsumer_ReadLag() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	printNextMessage(c)
	lag, err := c.ReadLag(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("lag:", lag)
	// Output:
	// one
	// lag: 2
}

// Seek works while the group is running, whichever worker owns the partition.
func ExampleConsumer_Seek() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	printNextMessage(c)
	printNextMessage(c)
	if err := c.Seek(context.Background(), "orders", 0, sarama.OffsetOldest); err != nil {
		log.Fatal(err)
	}
	printNextMessage(c)
	// Output:
	// one
	// two
	// one
}

func ExampleConsumer_Pause() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{})
	defer m.Terminate()

	c.Pause("orders")
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	_, err := c.FetchMessage(ctx)
	fmt.Println(err)

	c.Resume("orders")
	printNextMessage(c)
	// Output:
	// context deadline exceeded
	// one
}

// With ClaimEntireTopic, one worker owns all partitions of a topic.
func ExampleConsumer_TopicClaims() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{ClaimEntireTopic: true})
	defer m.Terminate()

	for topics := range c.TopicClaims() {
		if topics["orders"] {
			fmt.Println("this worker owns orders")
			break
		}
	}
	// Output: this worker owns orders
}

// Terminate(false) reserves the partitions for the next process with the same client ID, so a
// restart moves nothing. It does not wait for messages in flight: finish those first, or use Run
// with KeepPartitions, which does.
func ExampleConsumer_Terminate() {
	broker := brokerWithOrders()
	defer broker.Close()
	options := marshal.ConsumerOptions{RestartGrace: time.Minute}
	m, c := consumeOrders(broker, "worker-1", options)
	printNextMessage(c)

	fmt.Println("reserved:", c.Terminate(false))
	m.Terminate()

	// After the restart:
	m, c = consumeOrders(broker, "worker-1", options)
	defer m.Terminate()
	printNextMessage(c)
	// Output:
	// one
	// reserved: true
	// two
}

// A manual claim locks one partition. It is never rebalanced.
func ExampleMarshaler_Claim() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, err := marshal.NewMarshaler("backfill", "billing", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()

	ctx := context.Background()
	claim, err := m.Claim(ctx, "orders", 0) // a *ClaimedError if another worker owns it
	if err != nil {
		log.Fatal(err)
	}
	for msg, err := range claim.Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s\n", msg.Value)
		if msg.Offset == 1 {
			break
		}
	}
	if err := claim.Release(ctx, 2); err != nil {
		log.Fatal(err)
	}
	fmt.Println("the next owner starts at", m.GetLastPartitionClaim("orders", 0).LastOffset)
	// Output:
	// one
	// two
	// the next owner starts at 2
}

func ExampleMarshaler_Events() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}

	events := m.Events(context.Background()) // subscribe first, to see the first claim
	if _, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{}); err != nil {
		log.Fatal(err)
	}
	for e := range events {
		switch e.Kind {
		case marshal.ClaimStarted:
			fmt.Println(e.Kind, e.Topic, e.Partition)
			m.Terminate() // the loop ends after the remaining events
		case marshal.ClaimReleased, marshal.ClaimLost:
			fmt.Println(e.Kind, e.Topic, e.Partition)
		}
	}
	// Output:
	// ClaimStarted orders 0
	// ClaimReleased orders 0
}

func ExampleMarshaler_LivenessHandler() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, _ := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{StallTimeout: time.Minute})
	defer m.Terminate()

	mux := http.NewServeMux()
	mux.Handle("/live", m.LivenessHandler())
	mux.Handle("/ready", m.ReadinessHandler())

	response := httptest.NewRecorder()
	mux.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/live", nil))
	fmt.Println(response.Code)
	// Output: 200
}

func ExampleConsumerOptions_topicPattern() {
	broker := brokerWithOrders()
	defer broker.Close()
	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()

	c, err := m.NewConsumer(nil, marshal.ConsumerOptions{TopicPattern: regexp.MustCompile(`^orders(\.|$)`)})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(c.Topics())
	// Output: [orders]
}

// A handler can outlive its claim. This store keeps the highest token of each group and partition, and
// the messages that it has applied, in the same transaction as the data. So it rejects former owners and
// applies each message once. The highest offset alone would drop messages that finish out of order or are
// replayed. Without the timestamp, it would drop new messages at reused offsets.
func ExampleMessage_Token() {
	type fence struct { // tokens compare only within one group
		group, topic string
		partition    int32
	}
	type messageID struct {
		topic             string
		partition         int32
		offset, timestamp int64
	}
	highest, applied := map[fence]int64{}, map[messageID]bool{}
	store := func(group string, msg *marshal.Message) string {
		key := fence{group, msg.Topic, msg.Partition}
		if msg.Token() < highest[key] {
			return "rejected"
		}
		highest[key] = msg.Token()
		id := messageID{msg.Topic, msg.Partition, msg.Offset, msg.Timestamp.UnixMilli()}
		if applied[id] {
			return "already stored"
		}
		applied[id] = true
		return "stored"
	}

	broker := brokerWithOrders()
	defer broker.Close()
	ctx := context.Background()

	// The first worker gives up the partition with a message still in flight.
	m, c := consumeOrders(broker, "worker-1", marshal.ConsumerOptions{DrainTimeout: time.Millisecond})
	stale, err := c.FetchMessage(ctx)
	if err != nil {
		log.Fatal(err)
	}
	m.Terminate()

	m, c = consumeOrders(broker, "worker-2", marshal.ConsumerOptions{})
	defer m.Terminate()
	msg, err := c.FetchMessage(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("worker-2, offset", msg.Offset, store(m.GroupID(), msg))
	fmt.Println("worker-1, offset", stale.Offset, store(m.GroupID(), stale))
	if err := msg.Commit(); err != nil {
		log.Print(err)
	}
	// Output:
	// worker-2, offset 0 stored
	// worker-1, offset 0 rejected
}

func ExampleReader() {
	broker := brokerWithOrders()
	defer broker.Close()

	r, err := marshal.NewReader(marshal.ReaderConfig{Brokers: broker.Addrs(), Topic: "orders", Partition: 0})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()

	if err := r.SetOffset(1); err != nil {
		log.Fatal(err)
	}
	for msg, err := range r.Messages(context.Background()) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(msg.Offset, string(msg.Value))
		if r.Lag() == 0 {
			break
		}
	}
	// Output:
	// 1 two
	// 2 three
}

// Find the message that blocks a partition, and skip it.
func ExampleAdmin() {
	cluster, err := marshal.Dial("tool", []string{"localhost:9092"}, marshal.WithoutTopicCreation())
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Terminate()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	admin := cluster.Admin()
	diagnosis, err := admin.Why(ctx, "billing", "orders", 3)
	if err != nil {
		log.Fatal(err)
	}
	for _, p := range diagnosis.Problems {
		fmt.Println(p.Text)
		if p.Code == "blocked" {
			options := marshal.ControlOptions{Reason: "refunded manually"}
			if _, err := admin.Skip(ctx, "billing", p.Topic, p.Partition, p.Offset, options); err != nil {
				log.Fatal(err)
			}
		}
	}
}

// Workers share partitions by load, so the owner of a hot partition gets few others.
func ExampleConsumerOptions_balanceByLoad() {
	m, err := marshal.NewMarshaler("worker-1", "billing", []string{"localhost:9092"})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()

	const handlers = 16 // a worker with twice as many takes twice the load
	consumer, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{BalanceByLoad: true, Weight: handlers})
	if err != nil {
		log.Print(err)
		return
	}
	err = consumer.Run(context.Background(), func(_ context.Context, msg *marshal.Message) error {
		fmt.Println(string(msg.Value))
		return nil
	}, marshal.RunOptions{Concurrency: handlers})
	if err != nil {
		log.Print(err)
	}
}

// A customer's orders and payments reach the same worker if both topics are keyed by customer.
func ExampleConsumerOptions_coPartition() {
	broker := brokerWithOrders(testutil.WithTopic("payments", 1))
	defer broker.Close()
	m, err := marshal.NewMarshaler("worker-1", "billing", broker.Addrs(), discardLogs())
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()

	c, err := m.NewConsumer([]string{"orders", "payments"}, marshal.ConsumerOptions{CoPartition: true})
	if err != nil {
		log.Fatal(err)
	}
	printNextMessage(c)
	fmt.Println(c.GetCurrentLoad(), "partitions")
	// Output:
	// one
	// 2 partitions
}
