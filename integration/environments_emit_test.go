//go:build integration && environments

package integration

import (
	"fmt"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func plainEmit(r *trial) { r.copyWithEachCodec() }

// throttledProducer returns the configuration of a client that may write so many bytes per second.
func (r *trial) throttledProducer(id string, bytesPerSecond float64) *sarama.Config {
	config := sarama.NewConfig()
	config.ClientID = id + "-" + r.run
	client := []sarama.QuotaEntityComponent{{EntityType: sarama.QuotaEntityClientID, MatchType: sarama.QuotaMatchExact, Name: config.ClientID}}
	require.NoError(r.t, r.admin.AlterClientQuotas(client, sarama.ClientQuotasOp{Key: "producer_byte_rate", Value: bytesPerSecond}, false))
	return config
}

// longTransaction checks a message whose outputs take longer to write than an ordinary transaction may
// last. Messages with small outputs follow it.
func longTransaction(r *trial) {
	const large, small = 120, 60
	config, out := r.throttledProducer("long", 500_000), r.topic("out", 4, nil)
	c := r.runOn(r.source("in", 1+small), config, marshal.ConsumerOptions{ExactlyOnce: true}, func(m *marshal.Message) error {
		if m.Offset > 0 {
			return m.Emit(marshal.Output{Topic: out, Key: m.Key})
		}
		outputs := make([]marshal.Output, large)
		for i := range outputs {
			outputs[i] = marshal.Output{Topic: out, Key: fmt.Append(nil, i), Value: make([]byte, 100_000)}
		}
		return m.Emit(outputs...)
	})
	began := time.Now()
	r.committed(out, large+small)
	figure(r.t, "12 MB from one message at 500 kB/s took %v", time.Since(began).Round(time.Second))
	r.wait("the recovery", func() bool { return c.Healthy() == nil })
}

// backlogUnderAQuota checks that no transaction runs out of time. The records of an aborted one would
// leave a gap in the offsets, while a committed one leaves only its marker.
func backlogUnderAQuota(r *trial) {
	const n, size = 6000, 10_000
	var outs []string
	for _, exactlyOnce := range []bool{false, true} {
		name := fmt.Sprint("backlog-", exactlyOnce)
		config, out := r.throttledProducer(name, 1_000_000), r.topic("out-"+name, 1, nil)
		outs = append(outs, out)
		r.runOn(r.source(name, n), config, marshal.ConsumerOptions{ExactlyOnce: exactlyOnce}, func(m *marshal.Message) error {
			return m.Emit(marshal.Output{Topic: out, Key: m.Key, Value: make([]byte, size)})
		})
	}
	for _, out := range outs {
		records := r.committed(out, n)
		for i := 1; i < n; i++ {
			assert.LessOrEqual(r.t, records[i].Offset-records[i-1].Offset, int64(2), "%s at offset %d", out, records[i].Offset)
		}
		figure(r.t, "60 MB to %s at 1 MB/s took %v", out, records[n-1].Timestamp.Sub(records[0].Timestamp).Round(time.Second))
	}
}
