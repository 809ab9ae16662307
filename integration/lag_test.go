//go:build integration

package integration

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

func TestStatsCountTheMessagesBehindAnOpenTransaction(t *testing.T) {
	runInParallel(t)
	s := newFixture(t)
	topic := s.topic("t", 2, nil)
	m := s.marshaler("a")
	defer m.Terminate()
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{IsolationLevel: sarama.ReadCommitted, LagInterval: time.Second})
	require.NoError(t, err)
	go func() {
		for msg := range c.ConsumeChannel() {
			_ = msg.Commit() // a failure would show in the lag
		}
	}()
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.addrs...), kgo.TransactionalID("lag-"+s.run), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer producer.Close()
	awaitLag := func(lag int64) {
		s.wait(fmt.Sprint("a lag of ", lag), func() bool {
			all := c.Stats().Partitions
			return len(all) == 2 && !slices.ContainsFunc(all, func(p marshal.PartitionStats) bool {
				return p.Lag != lag || p.Unfinished != lag || (p.LagTime > 0) != (lag > 0)
			})
		})
	}
	for _, outcome := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		c.Pause(topic, 1)
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: topic}, &kgo.Record{Topic: topic, Partition: 1}).FirstErr())
		s.fill(topic, 2, 100)
		awaitLag(101)
		readable, err := c.ReadLag(t.Context())
		require.NoError(t, err)
		assert.Zero(t, readable)
		assert.NoError(t, c.Healthy())

		require.NoError(t, producer.EndTransaction(t.Context(), outcome))
		c.Resume(topic, 1)
		s.wait("the transaction's markers", func() bool {
			return !slices.ContainsFunc(c.Stats().Partitions, func(p marshal.PartitionStats) bool { return p.End%102 != 0 })
		})
		awaitLag(0)
	}
}
