package test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestTopicCreatedLaterIsReadFromItsBeginning(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		m1, m2 := b.marshaler("a", unhurried), b.marshaler("b", unhurried)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartLatest}
		k1, _ := readAll(t, b.consumer(m1, o, "late", "later"))
		k2, _ := readAll(t, b.consumer(m2, o, "late", "later"))
		require.NoError(t, b.CreateTopic("late", 3, nil))
		b.ProduceNumbered("late", 3, 0, 10)
		eventually(t, "all messages of the first topic", func() bool { return k1.Count()+k2.Count() == 30 })
		require.NoError(t, b.CreateTopic("later", 3, nil))
		b.ProduceNumbered("later", 3, 0, 10)
		eventually(t, "all messages of the second topic", func() bool { return k1.Count()+k2.Count() == 60 })
		keys := 3
		if whole {
			keys = 1
		}
		eventually(t, "a balanced assignment", func() bool { return claimCount(m1) == keys && claimCount(m2) == keys })
	})
}

func TestDeletedTopicIsReleasedQuietlyAndReadAgainIfRecreated(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		b.ProduceNumbered("u", 4, 0, 10)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 50 * time.Millisecond, RetryBackoffMax: 500 * time.Millisecond}, "t", "u")
		k, p := readAll(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 80 })
		asked := b.asked(kmsg.Metadata, "u")
		fetched := b.asked(kmsg.Fetch, "u")
		require.NoError(t, b.DeleteTopic("t"))
		eventually(t, "a warning", func() bool { return seen.Has("warning", "topic t does not exist") })
		eventually(t, "the deleted topic's partitions to be released", func() bool { return claimCount(m) == 4 || whole && claimCount(m) == 1 })
		since, before, lines := time.Now(), asked(), seen.Len()
		b.ProduceNumbered("u", 4, 10, 10)
		eventually(t, "the other topic", func() bool { return k.Count() == 120 })
		begun := fetched()
		eventually(t, "some polls", func() bool { return fetched() >= begun+3 }) // each fetch waits 500 ms
		assert.LessOrEqual(t, asked()-before, 10+2*int(time.Since(since)/testWatchInterval), "about one request per WatchInterval")
		assert.LessOrEqual(t, seen.Len()-lines, 10)
		require.NoError(t, b.CreateTopic("t", 5, nil))
		b.ProduceNumbered("t", 5, 0, 7)
		eventually(t, "all messages of the re-created topic", func() bool { return k.Count() == 155 })
		assert.Equal(t, append(upTo(10), upTo(7)...), k.Offsets("t", 0))
		assert.Equal(t, upTo(7), k.Offsets("t", 4))
		assert.Zero(t, p.count())
		eventually(t, "its offsets in Kafka", func() bool {
			at, _, err := b.Committed(testGroup, "t", 4)
			return err == nil && at == 7
		})
	})
}

func TestCommitFailsAfterItsTopicIsDeleted(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		m := b.marshaler("a")
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, DrainTimeout: 50 * time.Millisecond}, "t")
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.NoError(t, b.DeleteTopic("t"))
		eventually(t, "the claim to end", func() bool { return claimCount(m) == 0 })
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 100, 10)
		for { // messages fetched before the deletion may still be delivered
			next, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			if next.Token() != msg.Token() {
				assert.Zero(t, next.Offset)
				assert.Equal(t, "100", string(next.Value))
				require.NoError(t, next.Commit())
				break
			}
		}
		assert.ErrorIs(t, msg.Commit(), marshal.ErrClaimLost)
	})
}

func TestTopicRecreatedWithFewerPartitionsIsRebalanced(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 6, nil))
		b.ProduceNumbered("t", 6, 0, 10)
		m1, m2 := b.marshaler("a", unhurried), b.marshaler("b", unhurried)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, CommitInterval: 50 * time.Millisecond}
		k1, _ := readAll(t, b.consumer(m1, o, "t"))
		k2, _ := readAll(t, b.consumer(m2, o, "t"))
		eventually(t, "all messages", func() bool { return k1.Count()+k2.Count() == 60 })
		eventually(t, "a balanced assignment", func() bool {
			return claimCount(m1)+claimCount(m2) == 6 && claimCount(m1) == 3 || whole && claimCount(m1)+claimCount(m2) == 1
		})
		require.NoError(t, b.RecreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 25)
		eventually(t, "all messages of the re-created topic", func() bool { return k1.Count()+k2.Count() >= 110 })
		for p := range int32(2) {
			got := append(k1.Offsets("t", p), k2.Offsets("t", p)...)
			for i := range int64(25) {
				assert.Contains(t, got, i)
			}
		}
		eventually(t, "the partitions that no longer exist to be released", func() bool {
			n := 0
			for _, k := range m1.State().Keys {
				switch {
				case k.Instance == "": // State may list a deleted partition, but without an owner
				case k.Partition >= 2:
					return false
				default:
					n++
				}
			}
			return n == 2 || whole && n == 1
		})
	})
}

func TestTopicRecreatedWhileStoppedIgnoresOldOffsets(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 20)
		m := b.marshaler("a")
		k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		m.Terminate()
		_, metadata, err := b.Committed(testGroup, "t", 0)
		require.NoError(t, err)
		require.NoError(t, b.RecreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 30)

		m2 := b.marshaler("b")
		late := []kafka.Committed{{Topic: "t", Offset: 20, Metadata: metadata}} // a commit that was in flight when the topic was deleted
		require.NoError(t, b.Client().CommitOffsets(within(t, patience), testGroup, late))
		require.NoError(t, late[0].Err)
		k2, _ := readAll(t, b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: whole}, "t"))
		eventually(t, "all messages of the re-created topic", func() bool { return k2.Count() == 60 })
		assert.Equal(t, upTo(30), k2.Offsets("t", 0))
		assert.Equal(t, upTo(30), k2.Offsets("t", 1))
	})
}

func TestExternalCommitForARecreatedTopicIsAdopted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 20)
		m := b.marshaler("a")
		k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 20 })
		m.Terminate()
		require.NoError(t, b.RecreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 30)
		m2 := b.marshaler("b")
		b.SetOffset("t", 0, 12)
		msg, err := b.consumer(m2, marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
		require.NoError(t, err)
		assert.EqualValues(t, 12, msg.Offset)
	})
}

func TestDeleteRecordsWhileReadingResumesAtTheNewLogStart(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		for range 10 { // batches of ten
			_, err := b.Fill("t", 0, 10, 1000)
			require.NoError(t, err)
		}
		b.ProduceNumbered("t", 2, 100, 10)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, MaxInFlight: 10, MaxBufferedBytes: 1 << 10, MaxBytes: 1 << 10, CommitInterval: 50 * time.Millisecond}, "t")
		var held []*marshal.Message
		ctx := within(t, patience)
		for len(held) < 10 {
			msg, err := c.FetchMessage(ctx)
			require.NoError(t, err)
			if msg.Partition == 0 {
				held = append(held, msg)
			} else {
				require.NoError(t, msg.Commit())
			}
		}
		require.NoError(t, b.DeleteRecords("t", 0, 90))
		for _, msg := range held {
			require.NoError(t, msg.Commit())
		}
		k, p := readAll(t, c)
		eventually(t, "the messages after the new log start offset", func() bool { n := len(k.Offsets("t", 0)); return n > 0 && k.Offsets("t", 0)[n-1] == 109 })
		got := k.Offsets("t", 0)
		assert.Contains(t, got, int64(90))
		assert.NotContains(t, got, int64(89), "offset 89 was deleted before it was fetched")
		assert.Zero(t, p.count())
		eventually(t, "no lag", func() bool { return c.Lag() == 0 })
		eventually(t, "a warning", func() bool { return seen.Has("warning", "of t/0 is no longer in the log") })
		eventually(t, "the offset to be committed to Kafka", func() bool { at, _, _ := b.Committed(testGroup, "t", 0); return at == 110 })
	})
}

// startOutOfRange starts a consumer whose committed offset for t/0 is at. The partition holds only
// offsets 50 to 99, so at must lie outside that range.
func startOutOfRange(t *testing.T, at int64, whole bool, o marshal.ConsumerOptions) (*testEnv, *marshal.Marshaler, *marshal.Consumer, *testenv.Logs) {
	b := newEnv(t)
	require.NoError(t, b.CreateTopic("t", 2, nil))
	b.ProduceNumbered("t", 2, 0, 100)
	require.NoError(t, b.DeleteRecords("t", 0, 50))
	log, seen := testenv.CaptureLogs(t)
	m := b.marshaler("a", marshal.WithLogger(log))
	b.SetOffset("t", 0, at)
	o.ClaimEntireTopic, o.RetryBackoffMax, o.CommitInterval = whole, 100*time.Millisecond, 50*time.Millisecond
	return b, m, b.consumer(m, o, "t"), seen
}

func TestOnOutOfRangeResetsToEarliestOrLatestOrFails(t *testing.T) {
	for _, where := range []int64{10, 1000} {
		t.Run(fmt.Sprint(where), func(t *testing.T) {
			inBothModes := func(name string, test func(*testing.T, bool)) {
				t.Run(name, func(t *testing.T) { testenv.InBothClaimModes(t, test) })
			}
			inBothModes("earliest", func(t *testing.T, whole bool) {
				b, _, c, seen := startOutOfRange(t, where, whole, marshal.ConsumerOptions{})
				k, p := readAll(t, c)
				eventually(t, "all available messages", func() bool { return len(k.Offsets("t", 0)) == 50 && len(k.Offsets("t", 1)) >= 100 })
				assert.Equal(t, upTo(100)[50:], k.Offsets("t", 0))
				assert.Zero(t, p.count())
				eventually(t, "a warning", func() bool { return seen.Has("warning", fmt.Sprintf("offset %d of t/0 is", where)) })
				eventually(t, "no lag", func() bool { return c.Lag() == 0 })
				eventually(t, "the offset to be committed to Kafka", func() bool { at, _, _ := b.Committed(testGroup, "t", 0); return at == 100 })
			})
			inBothModes("latest", func(t *testing.T, whole bool) {
				b, _, c, seen := startOutOfRange(t, where, whole, marshal.ConsumerOptions{OnOutOfRange: marshal.ResetToLatest})
				k, p := readAll(t, c)
				eventually(t, "a warning", func() bool { return seen.Has("warning", fmt.Sprintf("offset %d of t/0 is", where)) })
				eventually(t, "the offset to be committed to Kafka", func() bool { at, _, _ := b.Committed(testGroup, "t", 0); return at == 100 })
				b.ProduceNumbered("t", 1, 100, 5)
				eventually(t, "the new messages", func() bool { return len(k.Offsets("t", 0)) == 5 })
				assert.Equal(t, upTo(105)[100:], k.Offsets("t", 0))
				assert.Zero(t, p.count())
			})
			inBothModes("fail", func(t *testing.T, whole bool) {
				began := time.Now()
				b, m, c, seen := startOutOfRange(t, where, whole, marshal.ConsumerOptions{OnOutOfRange: marshal.FailOutOfRange})
				k, p := readAll(t, c)
				eventually(t, "the other partition", func() bool { return k.Count() == 100 })
				eventually(t, "the partition error to be reported twice", func() bool { return p.count() >= 2 })
				assert.ErrorIs(t, p.first(), kafka.ErrOutOfRange)
				assert.Equal(t, marshal.PartitionError{Topic: "t", Offset: where, Err: p.first().Err}, *p.first())
				assert.Contains(t, p.first().Error(), "the log starts at 50 and ends at 100")
				p.assertOneASecond(t, began)
				assert.Positive(t, c.Lag(), "a partition that cannot be read must still count as lag")
				eventually(t, "a warning", func() bool { return seen.Has("warning", "t/0 cannot be read") })
				assert.Empty(t, k.Offsets("t", 0))
				eventually(t, "a committed offset in the coordination topic", func() bool { return committedOffsetOf(m.State().Keys[0], 0) >= 0 })
				assert.Equal(t, where, committedOffsetOf(m.State().Keys[0], 0), "the committed offset must not change")
				m.Terminate()

				m2 := b.marshaler("b") // to recover, stop all members, reset the offset and start again
				b.SetOffset("t", 0, 60)
				k2, p2 := readAll(t, b.consumer(m2, marshal.ConsumerOptions{ClaimEntireTopic: whole, OnOutOfRange: marshal.FailOutOfRange}, "t"))
				eventually(t, "the remaining messages", func() bool { return k2.Count() == 40 })
				assert.Equal(t, upTo(100)[60:], k2.Offsets("t", 0))
				assert.Zero(t, p2.count())
			})
		})
	}
}

func TestLogTruncationBelowTheOffsetResumesAtTheNewEnd(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{MaxWait: 50 * time.Millisecond}, "t")
		k, p := readAll(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 10 })
		b.lostFrom(8)                    // a leader election loses offsets 8 and 9, and other records take their place
		b.ProduceNumbered("t", 1, 10, 1) // an incremental response leaves out a partition that has not changed
		eventually(t, "the records that replaced the lost ones", func() bool { return k.Count() == 13 })
		assert.Equal(t, append(upTo(10), 8, 9, 10), k.Offsets("t", 0))
		b.ProduceNumbered("t", 1, 11, 4)
		eventually(t, "the new messages", func() bool { return k.Count() == 17 })
		assert.Zero(t, p.count())
	})
}
