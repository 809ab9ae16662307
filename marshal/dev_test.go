package main

import (
	"bufio"
	"encoding/json"
	"io"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// startDev runs marshal dev until the test ends. It returns the address and the line that lists the topics.
func startDev(t *testing.T, args ...string) (addr, topics string) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	output, stdout := io.Pipe()
	wg.Go(func() {
		defer stdout.Close()
		assert.Zero(t, run(t.Context(), append([]string{"dev", "-addr", "127.0.0.1:0"}, args...), stdout, t.Output()))
	})
	lines := bufio.NewScanner(output)
	require.True(t, lines.Scan())
	addr = regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(lines.Text())
	require.True(t, lines.Scan())
	return addr, lines.Text()
}

func TestDevProducesToEveryPartitionUntilStopped(t *testing.T) {
	t.Parallel()
	addr, _ := startDev(t)
	code, _, errs := runCommand(t, "dev", "-addr", addr)
	assert.Equal(t, 1, code)
	assert.Contains(t, errs, addr+" is already in use")
	code, _, errs = runCommand(t, "state", "-brokers", addr)
	assert.Zero(t, code, errs)

	m, err := marshal.NewMarshaler("w1", "billing", []string{addr}, marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer m.Terminate()
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	limit := timeoutContext(t)
	for seen := map[int32]bool{}; len(seen) < devPartitions; {
		msg, err := c.FetchMessage(limit)
		require.NoError(t, err)
		assert.True(t, json.Valid(msg.Value), "%s", msg.Value)
		seen[msg.Partition] = true
		require.NoError(t, msg.Commit())
	}
}

func TestDevCreatesTopicsNamedByTopicFlag(t *testing.T) {
	t.Parallel()
	addr, line := startDev(t, "-topic", "clicks,clicks.dlq:1,orders:2")
	assert.Equal(t, "Topics, as name:partitions: clicks:6, clicks.dlq:1, invoices:6, orders:2, orders.dlq:1", line)
	client, err := sarama.NewClient([]string{addr}, nil)
	require.NoError(t, err)
	defer client.Close()
	for topic, want := range map[string]int{"clicks": 6, "clicks.dlq": 1, "invoices": 6, "orders": 2, "orders.dlq": 1} {
		partitions, err := client.Partitions(topic)
		require.NoError(t, err, topic)
		assert.Len(t, partitions, want, topic)
	}
	assert.Eventually(t, func() bool {
		end, err := client.GetOffset("orders", 0, sarama.OffsetNewest)
		return err == nil && end >= 2
	}, patience, 20*time.Millisecond, "the third sample message goes to partition 0 again")
}

func TestDevParsesTopicFlag(t *testing.T) {
	const builtin = "invoices:6, orders:6, orders.dlq:1"
	for list, want := range map[string]string{
		"a":                 "a:6, " + builtin,
		"a:1000":            "a:1000, " + builtin,
		" 'a:010'; b\r\n":   "a:10, b:6, " + builtin,
		"a,a:2,a,a:2":       "a:2, " + builtin,
		"2024:1":            "2024:1, " + builtin,
		"orders,orders.dlq": builtin,
		builtin:             builtin,
		"orders.dlq:3":      "invoices:6, orders:6, orders.dlq:3",
	} {
		topics := builtinTopics()
		require.NoError(t, topics.add(list), list)
		assert.Equal(t, want, topics.String(), list)
	}
}

func TestDevRefusesBadTopics(t *testing.T) {
	const badName, badCount = "use name or name:partitions", "must be a number from 1 to 1000"
	for list, want := range map[string]string{
		"":                       "-topic needs a value",
		",":                      "names no topic",
		":3":                     badName,
		"..":                     badName,
		"a/3":                    badName, // other commands read this as a partition
		"a=3":                    badName,
		strings.Repeat("a", 250): badName,
		"a:":                     badCount,
		"a:0":                    badCount,
		"a:-1":                   badCount,
		"a:3:1":                  badCount,
		"a:1001":                 badCount,
		"a:4294967297":           badCount,
		"a:995,b":                "more than 1000 partitions in all",
		"a,3":                    "3 could be a partition count or a name",
		"a:2,a:3":                "with 2 and with 3 partitions",
		"orders_dlq":             "collides with topic orders.dlq",
		"a.b,a_b":                "collides with topic a.b",
		"__marshal:1":            "the coordination topic is always created",
		"__consumer_offsets":     "Kafka's internal topics",
	} {
		code, _, errs := runCommand(t, "dev", "-addr", "127.0.0.1:0", "-topic", list)
		assert.Equal(t, 2, code, list)
		assert.Contains(t, errs, want, list)
	}
}

func TestDevBrokerDropsOldMessages(t *testing.T) {
	t.Parallel()
	listener, err := listen("127.0.0.1:0")
	require.NoError(t, err)
	broker, err := startDevBroker(listener, builtinTopics())
	require.NoError(t, err)
	defer broker.Close()
	const size = 64 << 10
	_, err = broker.Fill(devTopic, 0, 3*devRetentionBytes/size, size)
	require.NoError(t, err)
	assert.Eventually(t, func() bool {
		first, next, err := broker.Offsets(devTopic, 0)
		return err == nil && (next-first)*size <= devRetentionBytes
	}, patience, 50*time.Millisecond)
}
