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

// Where a partition begins that the group has no position for.

func TestAStartAtATime(t *testing.T) {
	base := time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC) // an hour before the fake clock starts
	for name, at := range map[string]struct {
		time  time.Time
		first int64
	}{
		"before all":       {base.Add(-time.Hour), 0},
		"before 1970":      {time.UnixMilli(-5), 0},
		"at a record":      {base.Add(5 * time.Second), 5},
		"between two":      {base.Add(5*time.Second + 1), 5}, // Kafka knows milliseconds
		"a ms behind one":  {base.Add(5*time.Second + time.Millisecond), 6},
		"at the last":      {base.Add(9 * time.Second), 9},
		"behind the last":  {base.Add(time.Minute), 10},
		"far in the times": {base.Add(1000 * time.Hour), 10},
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
				eventually(t, "the start, in the log", func() bool {
					s := m.State().Keys
					return len(s) > 0 && positionOf(s[0], 0) >= at.first && positionOf(s[len(s)-1], 1) >= at.first
				})
				b.ProduceNumbered("t", 2, 10, 1)
				eventually(t, "from the time on", func() bool { return k.count() == 2*int(11-at.first) })
				assert.Equal(t, upTo(11)[at.first:], k.offsets("t", 0))
				assert.Equal(t, upTo(11)[at.first:], k.offsets("t", 1))
			})
		})
	}
}

func TestTimestampsArriveAsTheyAre(t *testing.T) {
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
			assert.False(t, when.Before(begin) || when.After(time.Now()), "the broker's time")
		}
	})
}

// standsAt tells whether a partition of t has begun, and stands at an offset.
func standsAt(c *marshal.Consumer, at int64, partition int32) bool {
	next, ok := c.Position("t", partition)
	return ok && next == at
}

func TestWhereAStartWasDecidedItStaysForWhoeverComesNext(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		b.consumer(m, o, "t")
		eventually(t, "the start, in the log", func() bool {
			s := m.State().Keys
			return len(s) == 1 && s[0].Instance != "" && positionOf(s[0], 0) == 10
		})
		b.crash(m) // without a commit
		b.ProduceNumbered("t", 1, 10, 5)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "what came in between", func() bool { return k.count() == 5 })
		assert.Equal(t, upTo(15)[10:], k.offsets("t", 0))
	})
}

// The same where the first run dies before a heartbeat of its own has told where it began.
func TestWhatWasInHandAtAFirstStartBehindTheNewestComesAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		o := marshal.ConsumerOptions{StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "a start", func() bool { return standsAt(c, 10, 0) })
		b.ProduceNumbered("t", 1, 10, 1)
		msg, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		require.EqualValues(t, 10, msg.Offset)
		b.crash(m)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "it", func() bool { return k.count() == 1 })
		assert.Equal(t, []int64{10}, k.offsets("t", 0))
	})
}

// Who joins after a topic has grown cannot see what there was at first: its members tell it.
func TestPartitionsThatAppearedBeforeAMemberCameBeginAtTheirFirstRecord(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o := marshal.ConsumerOptions{StartOffset: marshal.StartLatest, MaximumClaims: 3}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "a start of both", func() bool { return standsAt(c, 10, 0) && standsAt(c, 10, 1) })
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 10, 5)
		eventually(t, "three", func() bool { return holds(m) == 3 && len(m.State().Keys) == 6 })
		other := b.marshaler("b")
		k, _ := readAll(t, b.consumer(other, o, "t"))
		eventually(t, "all of the other three", func() bool { return k.count() == 15 })
		for p := range int32(6) {
			if holderOf(other, "t", p) == "b" {
				assert.Equal(t, upTo(5), k.offsets("t", p), "partition %d", p)
			}
		}
	})
}

func TestPartitionsThatAppearWhileNobodyRunsBeginAtTheirFirstRecord(t *testing.T) {
	testenv.InBothClaimModes(t, func(t *testing.T, whole bool) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 2, nil))
		b.ProduceNumbered("t", 2, 0, 10)
		o := marshal.ConsumerOptions{ClaimEntireTopic: whole, StartOffset: marshal.StartLatest}
		m := b.marshaler("a")
		c := b.consumer(m, o, "t")
		eventually(t, "a start of both", func() bool { return standsAt(c, 10, 0) && standsAt(c, 10, 1) })
		require.NoError(t, c.Flush(within(t, patience)))
		m.Terminate()
		b.AddPartitions("t", 4)
		b.ProduceNumbered("t", 4, 10, 5)
		k, _ := readAll(t, b.consumer(b.marshaler("b"), o, "t"))
		eventually(t, "all that the group has not seen", func() bool { return k.count() == 20 })
		assert.Equal(t, upTo(15)[10:], k.offsets("t", 0))
		assert.Equal(t, upTo(5), k.offsets("t", 3))
	})
}
