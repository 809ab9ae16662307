package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/neterr"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil"
)

const aboutDev = `
Runs an in-memory Kafka broker, so that you can try Marshal without installing Kafka. It creates
the topic "orders" with 6 partitions and writes 10 sample messages per second to it.
It also creates "orders.dlq", for dead letters, and "invoices", for outputs. Workers log a harmless
warning about the broker's single replica.

-topic creates further topics, which start empty, or sets the partition count of those three:

  marshal dev -topic payments:12 -topic payments.dlq:1

The broker has no authentication and keeps the newest 4 MiB of each data partition. All data is
lost when it stops. Stop it with Ctrl-C or SIGTERM.

Exit code 0: stopped by a signal, 1: the broker could not start or failed, 2: usage error.
`

const (
	devTopic          = "orders"
	devPartitions     = 6
	devMaxPartitions  = 1000 // in all topics of -topic; with devRetentionBytes, it bounds the memory
	devInterval       = 100 * time.Millisecond
	devRetentionBytes = 4 << 20
)

func dev(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	f := newFlags("dev", aboutDev, stdout, stderr)
	addr := f.String("addr", "localhost:9092", "`host:port` to listen on; port 0 picks a free port")
	list := f.String("topic", "", fmt.Sprintf("a further topic, as `name[:partitions]`; repeat the flag or use commas for several;\n"+
		"a new topic has %d partitions by default, and the limit is %d in all", devPartitions, devMaxPartitions))
	if err := parse(f, args); err != nil {
		return err
	}
	topics := builtinTopics()
	if isSet(f, "topic") {
		if err := topics.add(*list); err != nil {
			return err
		}
	}
	listener, err := listen(*addr)
	if err != nil {
		return err
	}
	defer listener.Close()
	broker, err := startDevBroker(listener, topics)
	if err != nil {
		return err
	}
	defer broker.Close()
	fmt.Fprintf(stdout, "Listening on %s. Writing sample messages to topic %s (%d partitions). Press Ctrl-C to stop.\n"+
		"Topics, as name:partitions: %s\n", listener.Addr(), devTopic, topics[devTopic], topics)
	return produceOrders(ctx, broker, topics[devTopic])
}

// listen opens the broker's port. A missing host means localhost.
func listen(addr string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if _, portErr := strconv.ParseUint(port, 10, 16); err != nil || portErr != nil {
		return nil, usagef("-addr %s: use host:port, as in localhost:9092", addr)
	}
	if net.ParseIP(host).IsUnspecified() {
		return nil, usagef("-addr %s: the broker advertises this address to clients, so it must name one host", addr)
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(cmp.Or(host, "localhost"), port))
	if neterr.InUse(err) {
		return nil, fmt.Errorf("%s is already in use; stop the program that listens there, or choose another port with -addr", addr)
	}
	return listener, err
}

// startDevBroker replaces testutil's listener, which is only needed to inject faults.
func startDevBroker(listener net.Listener, topics devTopics) (*testutil.Cluster, error) {
	return startBoundedBroker(topics, testutil.WithKfake(kfake.ListenFn(func(_, _ string) (net.Listener, error) { return listener, nil })))
}

// startBoundedBroker starts an embedded broker whose retention settings bound its memory.
func startBoundedBroker(topics devTopics, option testutil.Option) (*testutil.Cluster, error) {
	options := []testutil.Option{option, testutil.WithKfake(
		kfake.BrokerConfigs(map[string]string{
			"log.retention.ms":       "-1", // a dead letter waits until somebody has dealt with it
			"log.retention.bytes":    strconv.Itoa(devRetentionBytes),
			"log.segment.bytes":      strconv.Itoa(1 << 20), // memory is freed a segment at a time
			"log.cleaner.backoff.ms": "1000",
		}),
	)}
	for name, partitions := range topics {
		options = append(options, testutil.WithTopic(name, partitions))
	}
	broker, err := testutil.Start(options...)
	if err != nil {
		return nil, err
	}
	// Creating the coordination topic here lets marshal state work before the first worker starts.
	// It also starts the broker's retention timer, which needs a topic with a retention setting.
	err = broker.CreateTopic(marshal.MarshalTopic, lease.Shards, map[string]string{
		"message.timestamp.type": "LogAppendTime",
		"retention.bytes":        strconv.Itoa(64 << 20),
	})
	if err != nil {
		broker.Close()
		return nil, err
	}
	return broker, nil
}

// produceOrders writes sample messages to the partitions in turn until ctx ends.
func produceOrders(ctx context.Context, broker *testutil.Cluster, partitions int32) error {
	ticker := time.NewTicker(devInterval)
	defer ticker.Stop()
	for id := int64(0); ; id++ {
		order := testutil.Message{
			Key:   fmt.Appendf(nil, "order-%d", id),
			Value: fmt.Appendf(nil, `{"id":%d,"quantity":%d}`, id, 1+id%5),
		}
		if _, err := broker.Produce(devTopic, int32(id%int64(partitions)), order); err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}
