package kafka

import (
	"hash/fnv"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
)

func TestIgnoredSaramaProducerSettingsAreListed(t *testing.T) {
	assert.Empty(t, IgnoredSettings(nil))
	c := sarama.NewConfig()
	assert.Empty(t, IgnoredSettings(c))

	p := &c.Producer
	p.Compression, p.CompressionLevel = sarama.CompressionZSTD, 9
	p.RequiredAcks, p.Idempotent, p.Partitioner = sarama.WaitForAll, true, sarama.NewMurmur2Partitioner
	p.Return.Successes, p.Return.Errors = true, false
	assert.Empty(t, IgnoredSettings(c))

	for _, p.Partitioner = range []sarama.PartitionerConstructor{sarama.NewRoundRobinPartitioner, sarama.NewCustomHashPartitioner(fnv.New32)} {
		assert.Contains(t, strings.Join(IgnoredSettings(c), ""), "Producer.Partitioner (set RunOptions.Partitioner")
	}

	p.RequiredAcks, p.MaxMessageBytes, p.Timeout = sarama.NoResponse, 1, time.Second
	p.TopicMaxMessageBytes = map[string]int{"orders": 1}
	p.Flush.Frequency, p.Retry.Max, p.Retry.MaxBufferLength, p.Retry.MaxBufferBytes = time.Second, 9, 1, 1
	p.Transaction.ID, p.Transaction.Timeout, p.Transaction.Retry.Max = "id", time.Second, 1
	p.Interceptors = make([]sarama.ProducerInterceptor, 1)
	var names []string
	for _, text := range IgnoredSettings(c) {
		names = append(names, strings.TrimPrefix(strings.Fields(text)[0], "Producer."))
	}
	assert.Equal(t, strings.Fields(`Partitioner RequiredAcks MaxMessageBytes TopicMaxMessageBytes Timeout Flush Retry Retry.MaxBufferLength Retry.MaxBufferBytes
		Transaction.ID Transaction.Timeout Transaction.Retry Interceptors`), names)
}
