package kafka

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const testTxnID = "g.txn/1"

func newTransactor(t *testing.T, k *kfake.Cluster) *Transactor {
	tx := dial(t, nil, k.ListenAddrs()...).NewTransactor(testTxnID)
	require.NoError(t, tx.Reset(within(t, time.Minute), 10*time.Minute))
	return tx
}

// transact runs a whole transaction, which writes value to t and commits offset for t/0.
func transact(ctx context.Context, tx *Transactor, value string, offset int64) error {
	if err := tx.Write(ctx, []*Record{{Topic: "t", Value: []byte(value)}}); err != nil {
		return err
	}
	if err := tx.CommitOffsets(ctx, "g", []Committed{{Topic: "t", Offset: offset}}); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

// committedValues returns the committed values of t that precede "end".
func committedValues(t *testing.T, k *kfake.Cluster) (values []string) {
	client := newKgo(t, k, kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer client.Close()
	for ctx := within(t, time.Minute); ; {
		fetches := client.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		for _, r := range fetches.Records() {
			if string(r.Value) == "end" {
				return values
			}
			values = append(values, string(r.Value[:min(len(r.Value), 10)]))
		}
	}
}

// txnRefusal returns a response that has code for the whole request, or for each of its partitions.
func txnRefusal(req kmsg.Request, code int16) kmsg.Response {
	resp := req.ResponseKind()
	switch r := resp.(type) {
	case *kmsg.FindCoordinatorResponse:
		r.ErrorCode = code
	case *kmsg.InitProducerIDResponse:
		r.ErrorCode = code
	case *kmsg.AddOffsetsToTxnResponse:
		r.ErrorCode = code
	case *kmsg.EndTxnResponse:
		r.ErrorCode = code
	case *kmsg.AddPartitionsToTxnResponse:
		r.Topics = []kmsg.AddPartitionsToTxnResponseTopic{{Topic: "t", Partitions: []kmsg.AddPartitionsToTxnResponseTopicPartition{{ErrorCode: code}}}}
	case *kmsg.TxnOffsetCommitResponse:
		r.Topics = []kmsg.TxnOffsetCommitResponseTopic{{Topic: "t", Partitions: []kmsg.TxnOffsetCommitResponseTopicPartition{{ErrorCode: code}}}}
	case *kmsg.ProduceResponse:
		p := kmsg.NewProduceResponseTopicPartition()
		p.ErrorCode = code
		r.Topics = []kmsg.ProduceResponseTopic{{Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{p}}}
	}
	return resp
}

func TestOnlyCommittedTransactionsAreVisible(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3), kfake.SeedTopics(1, "t"), kfake.SeedTopics(1, "other"))
		for key, newest := range map[kmsg.Key]int16{kmsg.Produce: 11, kmsg.EndTxn: 3, kmsg.TxnOffsetCommit: 3, kmsg.AddPartitionsToTxn: 3} {
			control(k, key, func(req kmsg.Request) kmsg.Response {
				assert.Equal(t, newest, req.GetVersion(), key.Name())
				return nil
			})
		}
		tx, ctx := newTransactor(t, k), within(t, time.Minute)
		require.NoError(t, tx.Commit(ctx), "an empty transaction")
		require.NoError(t, transact(ctx, tx, "a", 1))
		large := []byte(strings.Repeat("b", 2<<20)) // must be compressed
		require.NoError(t, tx.Write(ctx, []*Record{{Topic: "t", Value: []byte("1")}, {Topic: "t", Value: large}, {Topic: "t", Value: []byte("2")}}))
		require.NoError(t, transact(ctx, tx, "c", 2))

		require.NoError(t, tx.Write(ctx, []*Record{{Topic: "t", Value: []byte("fenced")}}))
		require.NoError(t, tx.CommitOffsets(ctx, "g", []Committed{{Topic: "t", Offset: 3}}))
		offsets := []Committed{{Topic: "t"}, {Topic: "other"}}
		require.NoError(t, tx.client.FetchStableOffsets(ctx, "g", offsets))
		require.ErrorIs(t, offsets[0].Err, ErrUnstable)
		require.NoError(t, dial(t, nil, k.ListenAddrs()...).Fence(ctx, testTxnID, time.Minute))
		require.ErrorIs(t, tx.Commit(ctx), ErrProducerFenced)
		require.NoError(t, tx.client.FetchStableOffsets(ctx, "g", offsets))
		assert.Equal(t, []Committed{{Topic: "t", Offset: 2}, {Topic: "other", Offset: -1}}, offsets)

		require.NoError(t, tx.Reset(ctx, time.Minute))
		require.NoError(t, transact(ctx, tx, "end", 4))
		assert.Equal(t, []string{"a", "1", "bbbbbbbbbb", "2", "c"}, committedValues(t, k))
	})
}

func TestUnansweredTransactionalRequestIsNotRepeated(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.Produce, kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		for name, fault := range map[string]error{"silence": nil, "disconnect": assert.AnError} {
			simulateSubtest(t, key.Name()+"/"+name, func(t *testing.T) {
				k := newCluster(t, kfake.NumBrokers(3), kfake.SeedTopics(1, "t"))
				tx := newTransactor(t, k)
				require.NoError(t, transact(t.Context(), tx, "a", 1))
				time.Sleep(5 * time.Second) // lets the connection go idle, after which a non-transactional request would be repeated
				var sent atomic.Int32
				k.ControlKey(int16(key), func(kmsg.Request) (kmsg.Response, error, bool) {
					k.KeepControl()
					sent.Add(1)
					return nil, fault, true
				})
				require.Error(t, transact(within(t, 5*time.Minute), tx, "b", 2))
				assert.False(t, tx.Ready())
				require.ErrorIs(t, tx.Commit(t.Context()), ErrNeedsReset)
				assert.EqualValues(t, 1, sent.Load())
			})
		}
	}
}

func TestTransactorRetriesOnlyTemporaryRefusals(t *testing.T) {
	for _, c := range []struct {
		key     kmsg.Key
		code    *kerr.Error
		retried bool
		advice  string
	}{
		{kmsg.InitProducerID, kerr.ConcurrentTransactions, true, ""},
		{kmsg.InitProducerID, kerr.NotCoordinator, true, ""},
		{kmsg.InitProducerID, kerr.TransactionalIDAuthorizationFailed, false, "grant Write on transactional IDs with the prefix g.txn/"},
		{kmsg.InitProducerID, kerr.InvalidTransactionTimeout, false, "transaction.max.timeout.ms"},
		{kmsg.AddPartitionsToTxn, kerr.ConcurrentTransactions, true, ""},
		{kmsg.AddPartitionsToTxn, kerr.CoordinatorNotAvailable, true, ""},
		{kmsg.AddPartitionsToTxn, kerr.OperationNotAttempted, false, ""},
		{kmsg.AddPartitionsToTxn, kerr.TopicAuthorizationFailed, false, "grant Write on topic t"},
		{kmsg.Produce, kerr.NotLeaderForPartition, true, ""},
		{kmsg.Produce, kerr.NotEnoughReplicas, true, ""},
		{kmsg.Produce, kerr.NetworkException, true, ""},
		{kmsg.Produce, kerr.ConcurrentTransactions, true, ""},
		{kmsg.Produce, kerr.CoordinatorLoadInProgress, true, ""},
		{kmsg.Produce, kerr.CoordinatorNotAvailable, true, ""},
		{kmsg.Produce, kerr.NotCoordinator, true, ""},
		{kmsg.Produce, kerr.KafkaStorageError, true, ""},
		{kmsg.Produce, kerr.FencedLeaderEpoch, true, ""},
		{kmsg.Produce, kerr.UnknownLeaderEpoch, true, ""},
		{kmsg.Produce, kerr.UnknownTopicID, true, ""},
		{kmsg.Produce, kerr.UnknownServerError, false, ""},
		{kmsg.Produce, kerr.NotEnoughReplicasAfterAppend, false, ""},
		{kmsg.Produce, kerr.RequestTimedOut, false, ""},
		{kmsg.Produce, kerr.OutOfOrderSequenceNumber, false, ""},
		{kmsg.Produce, kerr.MessageTooLarge, false, "max.message.bytes"},
		{kmsg.Produce, kerr.TransactionalIDAuthorizationFailed, false, "): grant Write on transactional IDs"},
		{kmsg.AddOffsetsToTxn, kerr.ConcurrentTransactions, true, ""},
		{kmsg.AddOffsetsToTxn, kerr.GroupAuthorizationFailed, false, "grant Read on group g"},
		{kmsg.TxnOffsetCommit, kerr.NotCoordinator, true, ""},
		{kmsg.TxnOffsetCommit, kerr.NetworkException, true, ""},
		{kmsg.TxnOffsetCommit, kerr.CoordinatorNotAvailable, false, ""},
		{kmsg.TxnOffsetCommit, kerr.OffsetMetadataTooLarge, false, "offset.metadata.max.bytes"},
		{kmsg.TxnOffsetCommit, kerr.TopicAuthorizationFailed, false, "grant Read on topic t"},
		{kmsg.EndTxn, kerr.ConcurrentTransactions, true, ""},
		{kmsg.EndTxn, kerr.NotCoordinator, false, ""},
		{kmsg.EndTxn, kerr.CoordinatorNotAvailable, false, ""},
	} {
		simulateSubtest(t, c.key.Name()+"/"+c.code.Message, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(3), kfake.SeedTopics(1, "t"))
			var sent atomic.Int32
			control(k, c.key, func(req kmsg.Request) kmsg.Response {
				if sent.Add(1) > 3 {
					return nil
				}
				return txnRefusal(req, c.code.Code)
			})
			tx, ctx := dial(t, nil, k.ListenAddrs()...).NewTransactor(testTxnID), within(t, time.Minute)
			err := tx.Reset(ctx, time.Minute)
			if err == nil {
				err = transact(ctx, tx, "a", 1)
			}
			if c.retried {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.advice)
			assert.EqualValues(t, 1, sent.Load())
			require.ErrorIs(t, tx.Commit(ctx), ErrNeedsReset)
		})
	}
}

func TestTransactionErrorIsAttributedOnlyToTheRefusedRecord(t *testing.T) {
	for name, c := range map[string]struct {
		record Record
		advice string
	}{
		"too large":     {Record{Topic: "t", Value: randomBytes(2 << 20)}, "raise the topic's max.message.bytes"},
		"missing topic": {Record{Topic: "missing"}, "create the topic missing"},
		"deleted topic": {Record{Topic: "deleted"}, "create the topic deleted"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t", "deleted"))
			tx, ctx := newTransactor(t, k), within(t, time.Minute)
			require.NoError(t, tx.writer.Check(ctx, "deleted"))
			del := kmsg.NewPtrDeleteTopicsRequest()
			del.TopicNames = []string{"deleted"}
			_, err := tx.client.sendToAny(ctx, del, 0, 5)
			require.NoError(t, err)

			records := []*Record{{Topic: "t"}, &c.record, {Topic: "t"}}
			require.ErrorContains(t, tx.Write(ctx, records), c.advice)
			require.ErrorContains(t, records[1].Err, c.advice)
			require.NoError(t, records[0].Err)
			require.NoError(t, records[2].Err)
			require.ErrorIs(t, tx.Commit(ctx), ErrNeedsReset)
			require.NoError(t, tx.Reset(ctx, time.Minute))
			require.NoError(t, transact(ctx, tx, "a", 1))
		})
	}
}

func TestTransactionErrorIsAttributedOnlyToTheUnavailablePartition(t *testing.T) {
	for _, code := range []*kerr.Error{kerr.NotLeaderForPartition, kerr.NotEnoughReplicas, kerr.NotEnoughReplicasAfterAppend, kerr.UnknownServerError} {
		simulateSubtest(t, code.Message, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t", "healthy"))
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: code, Count: -1})
			tx, records, began := newTransactor(t, k), []*Record{{Topic: "t"}, {Topic: "healthy"}}, time.Now()
			for records[0].Err == nil && time.Since(began) < time.Minute {
				time.Sleep(100 * time.Millisecond)
				require.NoError(t, tx.Reset(t.Context(), time.Minute))
				require.ErrorContains(t, tx.Write(within(t, 10*time.Second), records), "t/0")
			}
			assert.InDelta(t, partitionPatience.Seconds(), time.Since(began).Seconds(), 0.5)
			assert.ErrorIs(t, records[0].Err, sarama.KError(code.Code))
			assert.False(t, Lasting(records[0].Err))
			assert.NoError(t, records[1].Err)
		})
	}
}

func TestTransactionFollowsALeaderThatMoves(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3), kfake.SeedTopics(1, "t"))
		tx, ctx := newTransactor(t, k), within(t, time.Minute)
		for leader := range int32(3) {
			require.NoError(t, k.MoveTopicPartition("t", 0, leader))
			require.NoError(t, tx.Write(ctx, []*Record{{Topic: "t", Value: fmt.Append(nil, leader)}}))
		}
		require.NoError(t, transact(ctx, tx, "end", 1))
		assert.Equal(t, []string{"0", "1", "2"}, committedValues(t, k))
	})
}

func TestLargeTransactionalCommitIsSplit(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(300, "t"))
		control(k, kmsg.TxnOffsetCommit, func(req kmsg.Request) kmsg.Response {
			assert.LessOrEqual(t, len(req.AppendTo(nil)), maxTxnCommitBytes)
			return nil
		})
		tx, ctx := newTransactor(t, k), within(t, time.Minute)
		var want, got []Committed
		for p := range int32(300) {
			want = append(want, Committed{Topic: "t", Partition: p, Offset: int64(p), Reached: 1, Metadata: fmt.Sprintf("%04000d", p)})
			got = append(got, Committed{Topic: "t", Partition: p})
		}
		require.NoError(t, tx.CommitOffsets(ctx, "g", want))
		require.NoError(t, tx.Commit(ctx))
		require.NoError(t, tx.client.FetchStableOffsets(ctx, "g", got))
		assert.Equal(t, want, got)

		want[1].Metadata = "\xff"
		require.ErrorContains(t, tx.CommitOffsets(ctx, "g", want), "t/1: metadata is not valid UTF-8")
	})
}

func TestTransactionErrorExplainsSingleBrokerSettings(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		control(k, kmsg.FindCoordinator, func(req kmsg.Request) kmsg.Response { return txnRefusal(req, kerr.CoordinatorNotAvailable.Code) })
		var reported error
		ctx := OnDelay(within(t, 10*time.Second), func(reason error) { reported = reason })
		err := dial(t, nil, k.ListenAddrs()...).NewTransactor(testTxnID).Reset(ctx, time.Minute)
		const advice = "transaction.state.log.replication.factor=1 and transaction.state.log.min.isr=1"
		require.ErrorContains(t, err, advice)
		require.ErrorContains(t, reported, advice)
	})
}

func TestTransactionSupportCheckRejectsOrWarnsOfOldBrokers(t *testing.T) {
	without := kversion.Stable()
	without.SetMaxKeyVersion(int16(kmsg.EndTxn), -1)
	for name, c := range map[string]struct {
		versions *kversion.Versions
		warns    bool
		lacks    string
	}{
		"3.9":             {versions: kversion.V3_9_0()},
		"3.8":             {versions: kversion.V3_8_0(), warns: true},
		"2.7":             {versions: kversion.V2_7_0(), lacks: "topic IDs"},
		"2.4":             {versions: kversion.V2_4_0(), lacks: "stable offset fetches"},
		"no transactions": {versions: without, lacks: "transactions (EndTxn"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.MaxVersions(c.versions))
			warning, err := dial(t, nil, k.ListenAddrs()...).CheckTransactions(t.Context())
			assert.Equal(t, c.warns, warning != nil)
			if c.lacks == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, ErrUnsupportedVersion)
			require.ErrorContains(t, err, c.lacks)
		})
	}
}

func TestTransactionWriteTimeExcludesCoordinatorRequests(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.SeedTopics(1, "t"))
		for key, takes := range map[kmsg.Key]time.Duration{kmsg.AddPartitionsToTxn: time.Second, kmsg.Produce: 100 * time.Millisecond} {
			control(k, key, func(kmsg.Request) kmsg.Response {
				k.SleepControl(func() { time.Sleep(takes) })
				return nil
			})
		}
		tx := newTransactor(t, k)
		require.NoError(t, transact(t.Context(), tx, "a", 1))
		assert.InDelta(t, 0.1, tx.LastWrite().Took.Seconds(), 0.05)
		require.Error(t, transact(within(t, 500*time.Millisecond), tx, "b", 2))
		assert.Zero(t, tx.LastWrite().Rounds)
		time.Sleep(time.Second)
	})
}

func TestNextTransactionAddsOnlyRecentlyWrittenPartitionsInAdvance(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.SeedTopics(1, "t", "other"))
		added := make(chan string, 10)
		control(k, kmsg.AddPartitionsToTxn, func(req kmsg.Request) kmsg.Response {
			var topics []string
			for _, topic := range req.(*kmsg.AddPartitionsToTxnRequest).Topics {
				topics = append(topics, topic.Topic)
			}
			added <- strings.Join(topics, " ")
			return nil
		})
		tx, ctx := newTransactor(t, k), t.Context()
		require.NoError(t, tx.Write(ctx, []*Record{{Topic: "t", Value: []byte("a")}, {Topic: "other"}}))
		require.NoError(t, tx.Commit(ctx))
		for _, value := range []string{"b", "c", "d"} {
			require.NoError(t, tx.Resume(ctx))
			require.NoError(t, transact(ctx, tx, value, 1))
		}
		require.NoError(t, tx.Reset(ctx, time.Minute))
		require.NoError(t, tx.Resume(ctx))
		require.Len(t, added, 4)
		assert.Equal(t, []string{"other t", "other t", "other t", "t"}, []string{<-added, <-added, <-added, <-added})
		require.NoError(t, transact(ctx, tx, "end", 2))
		assert.Equal(t, []string{"a", "b", "c", "d"}, committedValues(t, k))
	})
}
