package clientconfig

import (
	"strings"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// writeAbortedThenCommitted writes two transactions of one message each to topic t.
func writeAbortedThenCommitted(t *testing.T, broker *testutil.Cluster) {
	c := broker.Config("producer")
	c.Version, c.Net.MaxOpenRequests = sarama.V2_8_0_0, 1
	c.Producer.Idempotent, c.Producer.RequiredAcks = true, sarama.WaitForAll
	c.Producer.Transaction.ID, c.Producer.Return.Successes = "id", true
	p, err := sarama.NewSyncProducer(broker.Addrs(), c)
	require.NoError(t, err)
	defer p.Close()
	transact := func(value string, end func() error) {
		require.NoError(t, p.BeginTxn())
		_, _, err := p.SendMessage(&sarama.ProducerMessage{Topic: "t", Value: sarama.StringEncoder(value)})
		require.NoError(t, err)
		require.NoError(t, end())
	}
	transact("aborted", p.AbortTxn)
	transact("committed", p.CommitTxn)
}

func TestIsolationLevelPropertyAppliesToConsumerAndReader(t *testing.T) {
	broker := testutil.NewCluster(t, testutil.WithTopic("t", 1))
	writeAbortedThenCommitted(t, broker)
	for line, want := range map[string]string{
		"isolation.level=read_committed": "committed", "Isolation.Level: READ_COMMITTED ": "committed",
		"isolation.level=read_uncommitted": "aborted", "acks=all": "aborted",
	} {
		log, logs := testenv.CaptureLogs(t)
		path := tempFile(t, "bootstrap.servers="+broker.Addrs()[0]+"\n"+line)
		cluster, err := Dial(testContext(t), "test", path, marshal.WithLogger(log))
		require.NoError(t, err)
		t.Cleanup(cluster.Terminate)
		m, err := cluster.NewMarshaler("client", line)
		require.NoError(t, err)
		consumer, err := m.NewConsumer([]string{"t"}, marshal.NewConsumerOptions())
		require.NoError(t, err)
		msg, err := consumer.ReadMessage(testContext(t))
		require.NoError(t, err)
		assert.Equal(t, want, string(msg.Value), "consumer, %s", line)

		c, err := Load(path)
		require.NoError(t, err)
		copied := *c.Sarama
		r, err := marshal.NewReader(marshal.ReaderConfig{Brokers: c.Brokers, Topic: "t"}, marshal.WithSaramaConfig(&copied), marshal.WithLogger(log))
		require.NoError(t, err)
		t.Cleanup(func() { _ = r.Close() })
		msg, err = r.ReadMessage(testContext(t))
		require.NoError(t, err)
		assert.Equal(t, want, string(msg.Value), "Reader, %s", line)
		assert.False(t, logs.Has("warning", "ignoring"), logs.Lines())
	}
	assertRefused(t, "isolation.level=read-committed", "line 1: isolation.level: use read_committed or read_uncommitted")
	assertRefused(t, `isolation.level="read_committed hunter2`, "without quotes or a comment")
}

func TestIgnoredConsumerPropertiesAreNamedInOneWarning(t *testing.T) {
	log, logs := testenv.CaptureLogs(t)
	path := tempFile(t, "bootstrap.servers="+testutil.NewCluster(t).Addrs()[0]+
		"\nauto.offset.reset=latest\nspring.kafka.consumer.enable-auto-commit=true\nconsumer.isolation.level=read_committed\ngroup.id=hunter2\nsend.buffer.bytes=5")
	cluster, err := Dial(testContext(t), "test", path, marshal.WithLogger(log))
	require.NoError(t, err)
	cluster.Terminate()
	assert.Equal(t, 1, logs.Count("warning", "ignoring"))
	all := strings.Join(logs.Lines(), "\n")
	for _, name := range []string{"auto.offset.reset (use ConsumerOptions.StartOffset", "enable.auto.commit", "isolation.level", "group.id"} {
		assert.Contains(t, all, name)
	}
	assert.NotContains(t, all, "send.buffer.bytes")
	assert.NotContains(t, all, secret)
}
