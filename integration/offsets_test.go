//go:build integration

package integration

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// delivered returns the offsets of a partition that were delivered under a fencing token greater than
// the given one, in the order of their claims and deliveries. It also returns the greatest token that
// it found.
func (s *fixture) delivered(p testutil.Place, after int64) (offsets []int64, token int64) {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	var deliveries []testutil.Handout
	for _, l := range logs {
		for _, h := range l.Handouts {
			if h.Place == p && h.Token > after {
				deliveries = append(deliveries, h)
			}
		}
	}
	// The logs are ordered by name, which says nothing about which worker owned the partition first.
	slices.SortStableFunc(deliveries, func(a, b testutil.Handout) int { return cmp.Compare(a.Token, b.Token) })
	for _, h := range deliveries {
		offsets, token = append(offsets, offsetRange(h.First, h.Last+1)...), h.Token
	}
	return offsets, token
}

// firstDeliveryAt returns when a partition first delivered a message under a fencing token greater than
// the given one.
func (s *fixture) firstDeliveryAt(p testutil.Place, after int64) time.Duration {
	s.t.Helper()
	logs, err := testutil.ReadHandoutLogs(s.dir)
	require.NoError(s.t, err)
	first := int64(math.MaxInt64)
	for _, l := range logs {
		for _, h := range l.Handouts {
			if h.Place == p && h.Token > after {
				first = min(first, h.After)
			}
		}
	}
	return time.Duration(first)
}

func offsetRange(first, end int64) []int64 {
	var all []int64
	for o := first; o < end; o++ {
		all = append(all, o)
	}
	return all
}

// One of three workers calls Seek and SeekTime on every partition, including those that other processes own.
func TestSeekMovesEveryPartitionOfARunningGroup(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	s := newFixture(t, ttl(3*time.Second))
	const partitions, n = 4, 300
	topic := s.topic("t", partitions, nil)
	s.fill(topic, partitions, n)
	s.start(s.worker("a", []string{topic}))
	s.start(s.worker("b", []string{topic}))
	operator := s.join(s.worker("operator", []string{topic}, func(w *workers.Worker) { w.Options.Weight = 1 }))
	s.awaitBalanced(3, partitions)
	s.awaitCommitted()
	tokens := map[testutil.Place]int64{}
	var took []time.Duration
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		_, tokens[place] = s.delivered(place, 0)
		begun := testutil.Now()
		require.NoError(t, operator.Consumer.Seek(s.within(patience), topic, p, int64(100+p)))
		s.wait("the first message after a seek", func() bool { got, _ := s.delivered(place, tokens[place]); return len(got) > 0 })
		took = append(took, s.firstDeliveryAt(place, tokens[place])-time.Duration(begun))
	}
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		s.wait("all messages from the Seek offset", func() bool { got, _ := s.delivered(place, tokens[place]); return len(got) >= n-100-int(p) })
		got, _ := s.delivered(place, tokens[place])
		require.Equal(t, offsetRange(int64(100+p), n), got, "%v", place)
		_, tokens[place] = s.delivered(place, 0)
	}
	figure(t, "Seek to the first message at the owner, in this process or another: %s", summarize(took))

	s.sleep(50 * time.Millisecond) // separates the timestamps of the old and the new messages
	since := time.Now()
	s.sleep(50 * time.Millisecond)
	s.fill(topic, partitions, 10)
	s.awaitCommitted()
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		s.wait("the new messages", func() bool {
			_, now := s.delivered(place, 0)
			got, _ := s.delivered(place, tokens[place]-1)
			return now >= tokens[place] && len(got) >= 10
		})
		_, tokens[place] = s.delivered(place, 0)
	}
	require.NoError(t, operator.Consumer.SeekTime(s.within(patience), topic, since))
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		s.wait("the new messages to be redelivered", func() bool { got, _ := s.delivered(place, tokens[place]); return len(got) >= 10 })
		got, _ := s.delivered(place, tokens[place])
		require.Equal(t, offsetRange(n, n+10), got, "%v", place)
	}
	s.finish()
}

// Kafka's own tool rewinds the offsets of a stopped group, and the group resumes there.
func TestOffsetResetOnAStoppedGroupIsApplied(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	const partitions, n, back = 4, 200, 50
	topic := s.topic("t", partitions, nil)
	s.fill(topic, partitions, n)
	s.start(s.worker("a", []string{topic}))
	s.start(s.worker("b", []string{topic}))
	s.awaitBalanced(2, partitions)
	s.finish()
	tokens := map[testutil.Place]int64{}
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		_, tokens[place] = s.delivered(place, 0)
	}
	if s.embeddedCluster == nil {
		kafkaScript(t, "reset-offsets", s.group, "--topic", topic, "--to-offset", fmt.Sprint(back))
	} else {
		var cs []kafka.Committed
		for p := range int32(partitions) {
			cs = append(cs, kafka.Committed{Topic: topic, Partition: p, Offset: back})
		}
		require.NoError(t, s.client.CommitOffsets(s.within(patience), s.group, cs))
	}
	s.start(s.worker("a2", []string{topic}, withClientID("a")))
	s.start(s.worker("c", []string{topic}))
	for p := range int32(partitions) {
		place := testutil.Place{Topic: topic, Partition: p}
		s.wait("all messages from the reset offset", func() bool { got, _ := s.delivered(place, tokens[place]); return len(got) >= n-back })
		got, _ := s.delivered(place, tokens[place])
		require.Equal(t, offsetRange(back, n), got, "%v", place)
	}
	s.awaitBalanced(2, partitions)
	s.finish()
	figure(t, "reset to %d of %d by Kafka's tool while stopped: each partition resumed there, logged %d times", back, n, s.countLogged("set from outside"))
	assert.GreaterOrEqual(t, s.countLogged("set from outside"), partitions)
}

// Flush writes the committed offsets both to Kafka and to the coordination topic.
func TestFlushSavesOffsetsInKafkaAndTheWorldState(t *testing.T) {
	requireBrokers(t, oneBroker|embedded)
	s := newFixture(t)
	const partitions, n = 4, 500
	topic := s.topic("t", partitions, nil)
	m := s.join(s.worker("a", []string{topic}, func(w *workers.Worker) { w.Options.CommitInterval = time.Minute }))
	s.start(s.worker("b", []string{topic}, func(w *workers.Worker) { w.Options.MaximumClaims = 1 }))
	s.awaitView("worker a to own three partitions", func(v view) bool { return v.holds["a"] == 3 })
	var took []time.Duration
	for round := range 10 {
		s.fill(topic, partitions, n/10)
		s.wait("worker a to finish its messages", func() bool {
			v := s.groupView()
			for p := range int32(partitions) {
				place := testutil.Place{Topic: topic, Partition: p}
				if got, _ := s.delivered(place, 0); v.owner[place] == "a" && len(got) < (round+1)*n/10 {
					return false
				}
			}
			return m.Consumer.Lag() == 0
		})
		begun := time.Now()
		require.NoError(t, m.Consumer.Flush(s.within(patience)))
		took = append(took, time.Since(begun))
		v := s.groupView()
		for p := range int32(partitions) {
			place := testutil.Place{Topic: topic, Partition: p}
			if v.owner[place] != "a" {
				continue
			}
			cs := []kafka.Committed{{Topic: topic, Partition: p}}
			require.NoError(t, s.client.FetchOffsets(s.within(patience), s.group, cs))
			assert.EqualValues(t, (round+1)*n/10, cs[0].Offset, "%v in Kafka", place)
			s.awaitView("the watcher to see the flushed offset", func(v view) bool { return v.next[place] == int64((round+1)*n/10) })
		}
	}
	figure(t, "Flush of three partitions: %s", summarize(took))
	s.finish()
	s.checkDeliveries()
}

// While the group is stopped, the log start offset of each partition moves past the committed offset.
func TestOnOutOfRangeAppliesAfterDeleteRecords(t *testing.T) {
	runInParallel(t)
	const partitions, n, more, cut = 2, 100, 400, 300
	for name, c := range map[string]struct {
		policy marshal.OutOfRange
		begins int64
	}{"earliest": {marshal.ResetToEarliest, cut}, "latest": {marshal.ResetToLatest, n + more}, "fail": {marshal.FailOutOfRange, -1}} {
		t.Run(name, func(t *testing.T) {
			runInParallel(t)
			s := newFixture(t, ttl(2*time.Second))
			topic := s.topic("t", partitions, nil)
			s.fill(topic, partitions, n)
			s.start(s.worker("a", []string{topic}))
			s.awaitBalanced(1, partitions)
			s.finish()
			s.fill(topic, partitions, more)
			require.NoError(t, s.admin.DeleteRecords(topic, map[int32]int64{0: cut, 1: cut}))
			tokens := map[int32]int64{}
			for p := range int32(partitions) {
				_, tokens[p] = s.delivered(testutil.Place{Topic: topic, Partition: p}, 0)
			}
			s.start(s.worker("b", []string{topic}, func(w *workers.Worker) { w.Options.OnOutOfRange = c.policy }))
			s.awaitBalanced(1, partitions)
			if c.begins < 0 {
				s.wait("both partitions to fail", func() bool { return s.countLogged("partition failed") >= 2 })
				for p := range int32(partitions) {
					got, _ := s.delivered(testutil.Place{Topic: topic, Partition: p}, tokens[p])
					assert.Empty(t, got)
				}
				return
			}
			if c.policy == marshal.ResetToLatest {
				s.wait("both partitions to resume at the end", func() bool { return s.countLogged("no longer in the log") >= partitions })
			}
			s.fill(topic, partitions, 10)
			for p := range int32(partitions) {
				place := testutil.Place{Topic: topic, Partition: p}
				s.wait("all messages from the reset offset", func() bool { got, _ := s.delivered(place, tokens[p]); return len(got) >= int(n+more+10-c.begins) })
				got, _ := s.delivered(place, tokens[p])
				assert.Equal(t, offsetRange(c.begins, n+more+10), got, "%v", place)
			}
			s.finish()
		})
	}
}

// One producer commits and aborts transactions, one after the other.
func TestReadCommittedSkipsAbortedTransactions(t *testing.T) {
	runInParallel(t)
	s := newFixture(t, ttl(3*time.Second))
	const partitions, transactions = 2, 20
	topic := s.topic("t", partitions, nil)
	committed := func(w *workers.Worker) { w.Options.IsolationLevel = sarama.ReadCommitted }
	s.start(s.worker("a", []string{topic}, committed))
	s.start(s.worker("b", []string{topic}, committed, func(w *workers.Worker) { w.Read = workers.Batches }))
	s.awaitBalanced(2, partitions)
	cfg := sarama.NewConfig()
	cfg.Version = sarama.V2_8_0_0
	cfg.Producer.Idempotent, cfg.Producer.RequiredAcks, cfg.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	cfg.Producer.Transaction.ID, cfg.Producer.Return.Successes = "transaction-"+s.run, true
	cfg.Producer.Retry.Max, cfg.Producer.Transaction.Retry.Max = 50, 100
	cfg.Producer.Partitioner = sarama.NewManualPartitioner
	producer, err := sarama.NewSyncProducer(s.addrs, cfg)
	require.NoError(t, err)
	defer producer.Close()
	aborted := 0
	for i := range transactions {
		abort := i%3 == 1
		require.NoError(t, producer.BeginTxn())
		for p := range int32(partitions) {
			for range 5 {
				_, at, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: p, Value: sarama.StringEncoder(fmt.Sprint(i))})
				require.NoError(t, err)
				if !abort {
					s.wrote(testutil.Place{Topic: topic, Partition: p}, at, at+1)
				}
			}
		}
		if abort {
			aborted++
			require.NoError(t, producer.AbortTxn())
		} else {
			require.NoError(t, producer.CommitTxn())
		}
	}
	s.finish()
	v := s.checkDeliveries() // reports any aborted message, because it is not recorded as produced
	assert.Zero(t, v.Duplicates)
	figure(t, "%d transactions, %d aborted: %d messages delivered, none of an aborted one", transactions, aborted, v.Delivered)
}
