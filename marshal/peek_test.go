package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// transact writes a message to partition 0 of a topic in a transaction, and then commits or aborts the transaction.
func (f *fleet) transact(topic string, commit bool, headers ...kgo.RecordHeader) {
	f.t.Helper()
	producer := f.transactor()
	defer producer.Close()
	require.NoError(f.t, producer.BeginTransaction())
	require.NoError(f.t, producer.ProduceSync(timeoutContext(f.t), &kgo.Record{Topic: topic, Value: []byte("transactional"), Headers: headers}).FirstErr())
	require.NoError(f.t, producer.EndTransaction(timeoutContext(f.t), kgo.TransactionEndTry(commit)))
}

// transactor returns a transactional producer, which the caller must close.
func (f *fleet) transactor() *kgo.Client {
	f.t.Helper()
	producer, err := kgo.NewClient(kgo.SeedBrokers(f.Addrs()...), kgo.Dialer(f.DialContext), kgo.TransactionalID("transactor"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(f.t, err)
	return producer
}

func TestPeekEscapesForTerminalsAndIsExactInJSON(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithTopic(marshal.MarshalTopic, 32))
		value := []byte("{\"a\":\"é\\\"}\n\x1b[2J\u009b\u202e\xff")
		_, err := f.Produce("orders", 3, testutil.Message{
			Value: value, Time: time.UnixMilli(1_700_000_000_123),
			Headers: []kmsg.Header{{Key: "trace\u009b\xfe", Value: []byte{0}}, {Key: "e", Value: []byte{}}, {Key: "e"}},
		}, testutil.Text("next"))
		require.NoError(t, err)

		assert.Equal(t, `orders/3 offset 20
timestamp: 2023-11-14T22:13:20.123Z
key (null)
header trace\u009b\xfe (1 byte): \x00
header e (empty)
header e (null)
value (22 bytes): {"a":"é\\"}\n\x1b[2J\u009b\u202e\xff
`, f.succeeds("peek -topic orders -partition 3 -offset 20"))

		out := f.succeeds("peek -topic orders -partition 3 -offset 20 -json")
		assert.NotContains(t, out, "\u009b")
		var record recordJSON
		require.NoError(t, json.Unmarshal([]byte(out), &record))
		assert.Equal(t, recordJSON{
			Topic: "orders", Partition: 3, Offset: 20, Timestamp: 1_700_000_000_123, Value: value,
			Headers: []headerJSON{{"trace\u009b\ufffd", []byte("trace\u009b\xfe"), []byte{0}}, {Key: "e", Value: []byte{}}, {Key: "e"}},
		}, record)
	})
}

func TestPeekSaysWhyThereIsNoMessage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithTopic(marshal.MarshalTopic, 32))
		f.transact("orders", false)
		_, err := f.Produce("orders", 0, testutil.Text("after the marker"))
		require.NoError(t, err)
		require.NoError(t, f.DeleteRecords("orders", 1, 5))
		require.NoError(t, f.DeleteRecords("orders", 2, -1))
		for _, c := range []struct {
			flags string
			code  int
			want  string
		}{
			{"orders -partition 0 -offset 20", 0, "transactional"},
			{"orders -partition 0 -offset 21", 1, "no offset 21 in orders/0: it was compacted or aborted, or is a transaction marker"},
			{"orders -partition 1 -offset 4", 1, "no offset 4 in orders/1, which has offsets 5 to 19"},
			{"orders -partition 1 -offset 20", 1, "which has offsets 5 to 19"},
			{"orders -partition 2 -offset 0", 1, "orders/2, which is empty"},
			{"orders -partition 6 -offset 0", 1, "partitions 0 to 5"},
			{"oders -partition 0 -offset 0", 1, `did you mean "orders"?`},
			{"orders!0 -partition 0 -offset 0", 1, "no topic orders!0"},
			{"orders -partition 0", 2, "-offset is required"},
			{"orders -partition 4294967296 -offset 0", 2, "-partition"},
			{"orders -partition 0 -offset 0 -json -o table", 2, "cannot be combined"},
		} {
			code, out, errs := f.command(strings.Fields("peek -topic " + c.flags)...)
			assert.Equal(t, c.code, code, c.flags)
			assert.Contains(t, out+errs, c.want, c.flags)
		}
	})
}

func TestPeekPrintsNoneForAMissingTimestamp(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, printMessage(&out, &sarama.ConsumerMessage{Topic: "t"}))
	assert.Contains(t, out.String(), "timestamp: none\n")
	assert.EqualValues(t, -1, newRecordJSON(&sarama.ConsumerMessage{}).Timestamp)
}
