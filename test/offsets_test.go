package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// These tests cover where a partition starts when the group has no committed offset for it.

func TestStartAtBeginsAtTheFirstRecordAtOrAfterTheTime(t *testing.T) {
	base := time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC) // an hour before the fake clock starts
	for name, at := range map[string]struct {
		time  time.Time
		first int64
	}{
		"before all records":        {base.Add(-time.Hour), 0},
		"before 1970":               {time.UnixMilli(-5), 0},
		"at a record":               {base.Add(5 * time.Second), 5},
		"under 1 ms after a record": {base.Add(5*time.Second + 1), 5}, // Kafka's timestamps have millisecond precision
		"1 ms after a record":       {base.Add(5*time.Second + time.Millisecond), 6},
		"at the last record":        {base.Add(9 * time.Second), 9},
		"after the last record":     {base.Add(time.Minute), 10},
		"far in the future":         {base.Add(1000 * time.Hour), 10},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
				b := newEnv(t)
				require.NoError(t, b.CreateTopic("t", 2, nil))
				for i := range 10 {
					for p := range int32(2) {
						_, err := b.Produce("t", p, testutil.Message{Value: []byte("x"), Time: base.Add(time.Duration(i) * time.Second)})
						require.NoError(t, err)
					}
				}
				m := b.marshaler("a")
				c := b.consumer(m, marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartAt(at.time)}, "t")
				k, _ := readAll(t, c)
				eventually(t, "the start offset in the coordination topic", func() bool {
					s := m.State().Keys
					return len(s) > 0 && committedOffsetOf(s[0], 0) >= at.first && committedOffsetOf(s[len(s)-1], 1) >= at.first
				})
				b.ProduceNumbered("t", 2, 10, 1)
				eventually(t, "the messages from the start time on", func() bool { return k.Count() == 2*int(11-at.first) })
				assert.Equal(t, upTo(11)[at.first:], k.Offsets("t", 0))
				assert.Equal(t, upTo(11)[at.first:], k.Offsets("t", 1))
			})
		})
	}
}

func TestMessageTimestampsArriveUnchanged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("created", 1, nil))
		require.NoError(t, b.CreateTopic("appended", 1, map[string]string{"message.timestamp.type": "LogAppendTime"}))
		at := time.UnixMilli(time.Now().Add(-48 * time.Hour).UnixMilli())
		begin := time.Now().Truncate(time.Millisecond)
		for _, topic := range []string{"created", "appended"} {
			_, err := b.Produce(topic, 0, testutil.Message{Time: at}, testutil.Message{Time: at.Add(-time.Second)}, testutil.Message{Time: at.Add(time.Hour)})
			require.NoError(t, err)
		}
		m := b.marshaler("a")
		read := func(topic string) (times []time.Time) {
			c := b.consumer(m, marshal.ConsumerOptions{}, topic)
			for range 3 {
				msg, err := c.FetchMessage(within(t, patience))
				require.NoError(t, err)
				times = append(times, msg.Timestamp)
				require.NoError(t, msg.Commit())
			}
			return times
		}
		assert.Equal(t, []time.Time{at, at.Add(-time.Second), at.Add(time.Hour)}, read("created"))
		for _, when := range read("appended") {
			assert.False(t, when.Before(begin) || when.After(time.Now()), "expected the broker's append time")
		}
	})
}

// isAtOffset reports whether c has started a partition of topic t and its Position equals at.
func isAtOffset(c *marshal.Consumer, at int64, partition int32) bool {
	next, ok := c.Position("t", partition)
	return ok && next == at
}

func TestStartLatestOffsetIsKeptForTheNextOwner(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		b.consumer(m, o, "t")
		eventually(t, "the start offset in the coordination topic", func() bool {
			s := m.State().Keys
			return len(s) == 1 && s[0].Instance != "" && committedOffsetOf(s[0], 0) == 10
		})
		b.Crash(m) // without a commit
		b.ProduceNumbered("t", 1, 10, 5)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "the messages produced between the two owners", func() bool { return k.Count() == 5 })
		assert.Equal(t, upTo(15)[10:], k.Offsets("t", 0))
	})
}

// The start offset also survives if the first owner crashes before any of its heartbeats has recorded that offset.
func TestStartLatestRedeliversTheFirstMessageAfterACrash(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		o := marshal.ConsumerOptions{StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "the partition to start", func() bool { return isAtOffset(c, 10, 0) })
		b.ProduceNumbered("t", 1, 10, 1)
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.EqualValues(t, 10, msg.Offset)
		b.Crash(m)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "the message to be redelivered", func() bool { return k.Count() == 1 })
		assert.Equal(t, []int64{10}, k.Offsets("t", 0))
	})
}

// A member that joins after a topic has grown cannot see which partitions the topic had at first. It
// learns that from the other members.
func TestStartLatestLateJoinerReadsAddedPartitionsFromTheStart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o := marshal.ConsumerOptions{StartOffset: marshal.StartLatest, MaximumClaims: 3}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "both partitions to start", func() bool { return isAtOffset(c, 10, 0) && isAtOffset(c, 10, 1) })
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 10, 5)
		eventually(t, "a to own three of the six partitions", func() bool { return claimCount(m) == 3 && len(m.State().Keys) == 6 })
		other := b.marshaler("b")
		k, _ := readAll(t, b.consumer(other, o, "t"))
		eventually(t, "all messages of the other three partitions", func() bool { return k.Count() == 15 })
		for p := range int32(6) {
			if ownerOf(other, "t", p) == "b" {
				assert.Equal(t, upTo(5), k.Offsets("t", p), "partition %d", p)
			}
		}
	})
}

func TestStartLatestReadsPartitionsAddedWhileStoppedFromTheStart(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "both partitions to start", func() bool { return isAtOffset(c, 10, 0) && isAtOffset(c, 10, 1) })
		require.NoError(t, c.Flush(within(t, patience)))
		m.Terminate()
		b.AddPartitions("t", 4)
		b.ProduceNumbered("t", 4, 10, 5)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "all messages that the group has not seen", func() bool { return k.Count() == 20 })
		assert.Equal(t, upTo(15)[10:], k.Offsets("t", 0))
		assert.Equal(t, upTo(5), k.Offsets("t", 3))
	})
}
