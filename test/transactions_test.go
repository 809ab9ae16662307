package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests check what consumers see of transactions at both isolation levels, and that the committed
// offset advances past the records that they do not see.

// transaction is an open Kafka transaction.
type transaction struct {
	t testing.TB
	p *kgo.Client
}

// begin opens a transaction with a new producer.
func (b *testEnv) begin(id string) *transaction {
	b.t.Helper()
	p := b.Kgo(kgo.ClientID("transactor-"+id), kgo.TransactionalID(id), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
	require.NoError(b.t, p.BeginTransaction())
	return &transaction{b.t, p}
}

// write writes each value as a separate batch.
func (x *transaction) write(topic string, partition int32, values ...string) {
	x.t.Helper()
	for _, v := range values {
		record := &kgo.Record{Topic: topic, Partition: partition, Value: []byte(v)}
		require.NoError(x.t, x.p.ProduceSync(within(x.t, patience), record).FirstErr())
	}
}

func (x *transaction) commit() { x.t.Helper(); x.end(kgo.TryCommit) }
func (x *transaction) abort()  { x.t.Helper(); x.end(kgo.TryAbort) }

func (x *transaction) end(how kgo.TransactionEndTry) {
	x.t.Helper()
	defer x.p.Close()
	require.NoError(x.t, x.p.EndTransaction(within(x.t, patience), how))
}

// values reads and commits n messages, and returns their values.
func values(t testing.TB, c *marshal.Consumer, n int) (vs []string) {
	t.Helper()
	ctx := within(t, patience)
	for len(vs) < n {
		m, err := c.FetchMessage(ctx)
		require.NoError(t, err, "%v so far", vs)
		require.NoError(t, m.Commit())
		vs = append(vs, string(m.Value))
	}
	return vs
}

func isolationOptions(level sarama.IsolationLevel, whole bool) marshal.ConsumerOptions {
	return marshal.ConsumerOptions{IsolationLevel: level, ClaimEntireTopic: whole, CommitInterval: 20 * time.Millisecond, MaxWait: 50 * time.Millisecond}
}

// end waits until a consumer has reached the end of partition 0, according to both its Position and the
// offset committed to Kafka.
func (b *testEnv) end(c *marshal.Consumer, group, topic string) {
	b.t.Helper()
	_, end, err := b.Offsets(topic, 0)
	require.NoError(b.t, err)
	eventually(b.t, "Position to pass the last transaction marker", func() bool { at, _ := c.Position(topic, 0); return at == end })
	eventually(b.t, "no lag", func() bool { return c.Lag() == 0 })
	eventually(b.t, "the end offset to be committed to Kafka", func() bool { at, _, _ := b.Committed(group, topic, 0); return at == end })
}

func TestIsolationLevelDecidesWhichInterleavedTransactionsAreDelivered(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		one, two, three := b.begin("one"), b.begin("two"), b.begin("three")
		one.write("t", 0, "one a")
		two.write("t", 0, "two a")
		_, err := b.Produce("t", 0, testutil.Text("plain a"))
		require.NoError(t, err)
		one.write("t", 0, "one b")
		two.write("t", 0, "two b")
		two.abort()
		one.commit()
		three.write("t", 0, "three a") // stays open
		_, err = b.Produce("t", 0, testutil.Text("plain b"))
		require.NoError(t, err)

		committed := b.consumer(b.marshaler("a"), isolationOptions(sarama.ReadCommitted, whole), "t")
		assert.Equal(t, []string{"one a", "plain a", "one b"}, values(t, committed, 3))
		m, err := marshal.NewMarshaler("b", "other", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		t.Cleanup(m.Terminate)
		all := b.consumer(m, isolationOptions(sarama.ReadUncommitted, whole), "t")
		assert.Equal(t, []string{"one a", "two a", "plain a", "one b", "two b", "three a", "plain b"}, values(t, all, 7))
		b.end(all, "other", "t")

		eventually(t, "Position to pass the transaction markers", func() bool { at, _ := committed.Position("t", 0); return at == 7 })
		_, err = committed.FetchMessage(within(t, 150*time.Millisecond))
		require.Error(t, err, "nothing after the last stable offset may be delivered while the transaction is open")
		assert.Zero(t, committed.Lag(), "lag must not count records after the last stable offset")
		three.abort()
		assert.Equal(t, []string{"plain b"}, values(t, committed, 1))
		b.end(committed, testGroup, "t")
		b.end(all, "other", "t")
	})
}

func TestReadCommittedReachesTheEndOfAllAbortedTransactions(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		for i := range 3 {
			x := b.begin(fmt.Sprint(i))
			x.write("t", 0, "never", "seen")
			x.abort()
		}
		c := b.consumer(b.marshaler("a"), isolationOptions(sarama.ReadCommitted, whole), "t")
		b.end(c, testGroup, "t")
		x := b.begin("last")
		x.write("t", 0, "seen")
		x.commit()
		assert.Equal(t, []string{"seen"}, values(t, c, 1))
		b.end(c, testGroup, "t")
	})
}

func TestReadCommittedTracksTransactionsAcrossFetches(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		var want []string
		for round := range 6 { // three transactions at a time interleave their batches, and each small fetch returns only some of them
			var xs []*transaction
			for i := range 3 {
				xs = append(xs, b.begin(fmt.Sprint(i)))
			}
			for i := range 9 {
				v := fmt.Sprintf("%d/%d %0300d", round, i, 0)
				xs[i%3].write("t", 0, v)
				if (i%3+round)%2 == 0 {
					want = append(want, v)
				}
			}
			for i, x := range xs {
				if (i+round)%2 == 0 {
					x.commit()
				} else {
					x.abort()
				}
			}
		}
		o := isolationOptions(sarama.ReadCommitted, false)
		o.MaxBytes, o.MaxBufferedBytes = 1<<10, 1<<10
		c := b.consumer(b.marshaler("a"), o, "t")
		assert.Equal(t, want, values(t, c, len(want)))
		b.end(c, testGroup, "t")
	})
}

func TestReadCommittedStartsInsideAnAbortedTransaction(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		x, y := b.begin("x"), b.begin("y")
		x.write("t", 0, "x 0", "x 1")
		y.write("t", 0, "y 2")
		x.write("t", 0, "x 3")
		x.abort()
		y.write("t", 0, "y 5")
		y.commit()
		m := b.marshaler("a")
		b.SetOffset("t", 0, 1)
		c := b.consumer(m, isolationOptions(sarama.ReadCommitted, false), "t")
		assert.Equal(t, []string{"y 2", "y 5"}, values(t, c, 2))
		b.end(c, testGroup, "t")
	})
}

func TestReadCommittedInTheSaramaConfigurationAppliesToEveryWayOfReading(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "manual")
		for _, topic := range []string{"t", "manual"} {
			aborted := b.begin("a")
			aborted.write(topic, 0, "aborted")
			aborted.abort()
			committed := b.begin("c")
			committed.write(topic, 0, "committed")
			committed.commit()
		}
		config := b.Config("a")
		config.Consumer.IsolationLevel = sarama.ReadCommitted
		m := b.marshaler("a", marshal.WithSaramaConfig(config))
		assert.Equal(t, []string{"committed"}, values(t, b.consumer(m, marshal.ConsumerOptions{}, "t"), 1))

		claim, err := m.Claim(within(t, patience), "manual", 0)
		require.NoError(t, err)
		for msg, err := range claim.Messages(within(t, patience)) {
			require.NoError(t, err)
			assert.Equal(t, "committed", string(msg.Value))
			require.NoError(t, msg.Commit())
			break
		}

		r, err := marshal.NewReader(marshal.ReaderConfig{Brokers: b.Addrs(), Topic: "t"}, marshal.WithSaramaConfig(config))
		require.NoError(t, err)
		defer r.Close()
		msg, err := r.ReadMessage(within(t, patience))
		require.NoError(t, err)
		assert.Equal(t, "committed", string(msg.Value))
	})
}
