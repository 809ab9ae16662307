package combine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// migrationFixture is a fixture in which Marshal replaces a transactional consumer group.
type migrationFixture struct {
	*fixture
	seenMu sync.Mutex
	seen   map[int32][]int64 // the offsets that were delivered, by partition
}

func newMigrationFixture(s *fixture) *migrationFixture {
	return &migrationFixture{fixture: s, seen: map[int32][]int64{}}
}

func (s *migrationFixture) handle(_ context.Context, _ *process, batch []*marshal.Message) error {
	s.seenMu.Lock()
	defer s.seenMu.Unlock()
	s.seen[batch[0].Partition] = append(s.seen[batch[0].Partition], batch[0].Offset)
	return nil
}

func (s *migrationFixture) delivered(partition int32) []int64 {
	s.seenMu.Lock()
	defer s.seenMu.Unlock()
	return slices.Sorted(slices.Values(s.seen[partition]))
}

// leavePending commits offset next of t/0 for group g in a transaction that stays open. It returns a
// function that commits or aborts the transaction.
func (s *migrationFixture) leavePending(next int64) (end func(commit bool)) {
	const id = "predecessor"
	client, err := kgo.NewClient(kgo.SeedBrokers(s.k.Addrs()...), kgo.Dialer(s.k.DialContext), kgo.DisableClientMetrics(),
		kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute))
	must(s.t, err)
	s.t.Cleanup(client.Close)
	producer, epoch, err := client.ProducerID(bg)
	must(s.t, err)

	add := kmsg.NewPtrAddOffsetsToTxnRequest()
	add.TransactionalID, add.ProducerID, add.ProducerEpoch, add.Group = id, producer, epoch, "g"
	added, err := add.RequestWith(bg, client)
	must(s.t, err)
	must(s.t, kerr.ErrorForCode(added.ErrorCode))

	offset := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	offset.Offset = next
	commit := kmsg.NewPtrTxnOffsetCommitRequest()
	commit.TransactionalID, commit.ProducerID, commit.ProducerEpoch, commit.Group = id, producer, epoch, "g"
	commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
		Topic: "t", TopicID: s.k.Kfake().TopicInfo("t").TopicID, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{offset},
	}}
	committed, err := commit.RequestWith(bg, client)
	must(s.t, err)
	must(s.t, kerr.ErrorForCode(committed.Topics[0].Partitions[0].ErrorCode))

	return func(commit bool) {
		end := kmsg.NewPtrEndTxnRequest()
		end.TransactionalID, end.ProducerID, end.ProducerEpoch, end.Commit = id, producer, epoch, commit
		ended, err := end.RequestWith(bg, client)
		must(s.t, err)
		must(s.t, kerr.ErrorForCode(ended.ErrorCode))
	}
}

func offsetsFrom(first, end int64) (all []int64) {
	for offset := first; offset < end; offset++ {
		all = append(all, offset)
	}
	return all
}

// operator returns an Admin that is connected to the fixture's cluster.
func (s *fixture) operator() *marshal.Admin {
	cluster, err := marshal.Dial("operator", s.k.Addrs(), marshal.WithSaramaConfig(s.k.Config("operator")), marshal.WithLogger(quietLogger()))
	must(s.t, err)
	s.t.Cleanup(cluster.Terminate)
	return cluster.Admin()
}

func TestAPartitionWaitsForAnOffsetCommitInAnOpenTransaction(t *testing.T) {
	const pending = "a transaction that commits this offset has not ended yet"
	for _, c := range rounds.First(3, []struct{ commits, exactlyOnce, ranBefore bool }{
		{true, false, false}, {false, true, false}, {true, true, true},
		{false, false, false}, {true, true, false}, {true, false, true}, {false, false, true},
	}) {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withFixture(t, 1, func(t *testing.T, fixture *fixture) {
				s := newMigrationFixture(fixture)
				s.co.ExactlyOnce = c.exactlyOnce
				s.put(0, 2, distinctKey)
				if c.ranBefore { // Marshal ran earlier, and the application then went back to its old consumer
					first := s.start("first", func(context.Context, *process, []*marshal.Message) error { return nil })
					require.True(t, within(time.Minute, func() bool { return s.committed(0) == 2 }))
					first.stop()
				}
				s.put(0, 9, distinctKey)
				s.leavePending(4)(true)
				end := s.leavePending(10)

				a := s.start("a", s.handle)
				time.Sleep(30 * time.Second)
				assert.ErrorContains(t, a.c.Healthy(), "t/0: "+pending)
				assert.True(t, s.logged(pending))
				offsets, err := a.m.GetPartitionOffsets("t", 0)
				must(t, err)
				assert.EqualValues(t, 4, offsets.Committed)
				why, err := s.operator().Why(bg, "g", "t", 0)
				must(t, err)
				assert.True(t, slices.ContainsFunc(why.Problems, func(p marshal.Problem) bool { return strings.Contains(p.Text, pending) }), why.Problems)

				b := s.start("b", s.handle)
				time.Sleep(5 * time.Second)
				a.stop()
				time.Sleep(10 * time.Second)
				assert.Empty(t, s.delivered(0))
				assert.EqualValues(t, 4, s.committed(0))

				end(c.commits)
				time.Sleep(5 * time.Second)
				assert.Equal(t, offsetsFrom(map[bool]int64{true: 10, false: 4}[c.commits], 11), s.delivered(0))
				assert.EqualValues(t, 11, s.committed(0))
				assert.NoError(t, b.c.Healthy())
			})
		})
	}
}

// The test injects the error for one partition, because the embedded broker would report every
// partition of the group as unstable. Kafka does not.
func TestAnOffsetInAnOpenTransactionDelaysOnlyItsOwnPartition(t *testing.T) {
	for _, whole := range []bool{false, true} {
		withFixture(t, 2, func(t *testing.T, fixture *fixture) {
			s := newMigrationFixture(fixture)
			s.co.ClaimEntireTopic = whole
			s.put(0, 5, distinctKey)
			s.put(1, 5, distinctKey)
			s.leavePending(3)(true)
			pending := s.k.Kfake().Fault(kfake.Fault{
				Keys: []kmsg.Key{kmsg.OffsetFetch}, Topic: "t", Partitions: []int32{0}, Err: kerr.UnstableOffsetCommit, Count: -1,
			})
			s.start("a", s.handle)
			time.Sleep(5 * time.Second)
			assert.Empty(t, s.delivered(0))
			assert.Equal(t, offsetsFrom(0, 5), s.delivered(1))
			assert.EqualValues(t, 5, s.committed(1))
			pending.Remove()
			time.Sleep(time.Second)
			assert.Equal(t, offsetsFrom(3, 5), s.delivered(0))
		})
	}
}

func TestAnOffsetInAnOpenTransactionLeavesAStandbyWorkerHealthy(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, fixture *fixture) {
		s := newMigrationFixture(fixture)
		s.put(0, 11, distinctKey)
		end := s.leavePending(10)
		old, err := kgo.NewClient(kgo.SeedBrokers(s.k.Addrs()...), kgo.Dialer(s.k.DialContext), kgo.DisableClientMetrics(),
			kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit())
		must(t, err)
		time.Sleep(10 * time.Second)
		a := s.start("a", s.handle)
		time.Sleep(30 * time.Second)
		assert.True(t, s.logged("standing by"))
		assert.False(t, s.logged("cannot start"))
		assert.NoError(t, a.c.Healthy())

		old.Close()
		time.Sleep(5 * time.Second)
		end(true)
		time.Sleep(5 * time.Second)
		assert.Equal(t, []int64{10}, s.delivered(0))
	})
}

func TestAnOffsetInAnOpenTransactionDelaysNoTakeoverOrSeek(t *testing.T) {
	t.Run("takeover", func(t *testing.T) {
		withFixture(t, 1, func(t *testing.T, fixture *fixture) {
			s := newMigrationFixture(fixture)
			s.put(0, 2, distinctKey)
			a := s.start("a", s.handle)
			time.Sleep(5 * time.Second)
			s.start("b", s.handle)
			time.Sleep(5 * time.Second)
			s.leavePending(3)
			crash(a)
			s.put(0, 2, distinctKey)
			time.Sleep(20 * time.Second)
			assert.Equal(t, offsetsFrom(0, 4), s.delivered(0))
		})
	})
	t.Run("seek", func(t *testing.T) {
		withFixture(t, 1, func(t *testing.T, fixture *fixture) {
			s := newMigrationFixture(fixture)
			s.put(0, 11, distinctKey)
			s.leavePending(4)(true)
			s.leavePending(10)
			a := s.start("a", s.handle)
			time.Sleep(5 * time.Second)
			must(t, consumerSeek(bg, a, 7))
			time.Sleep(5 * time.Second)
			assert.Equal(t, offsetsFrom(7, 11), s.delivered(0))
		})
	})
}

func TestAGroupResumesOnABrokerWithoutStableOffsetFetches(t *testing.T) {
	bubble(t, func(t *testing.T) {
		k := testutil.NewCluster(t, testutil.WithTopic("t", 1), testutil.WithKafkaVersion("2.4"))
		s := newMigrationFixture(&fixture{t: t, k: k, began: time.Now()})
		for _, id := range []string{"a", "b"} {
			s.put(0, 2, distinctKey)
			p := s.start(id, s.handle)
			time.Sleep(5 * time.Second)
			p.stop()
		}
		assert.Equal(t, offsetsFrom(0, 4), s.delivered(0))
	})
}
