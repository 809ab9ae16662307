package test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// This test uses real sockets, because dialing and reading take no time on the fake clock.
func TestStatsCountWhatWasFetched(t *testing.T) {
	t.Parallel()
	b := newEnv(t, "t")
	b.ProduceNumbered("t", 4, 0, 2500) // the values have one to four digits
	begin := time.Now()
	c := b.consumer(b.marshaler("a", unhurried), marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
	k := collect(t, c)
	eventually(t, "all messages", func() bool { return k.Count() == 10_000 })
	var s marshal.Stats
	eventually(t, "everything committed", func() bool {
		s = c.Stats()
		behind := slices.ContainsFunc(s.Partitions, func(p marshal.PartitionStats) bool { return p.Committed < 2500 })
		return len(s.Partitions) == 4 && !behind && s.FetchMessages.Sum == 10_000
	})
	took := time.Since(begin)
	assert.EqualValues(t, 10_000, s.Messages)
	assert.Greater(t, s.Bytes, int64(4*(10+2*90+3*900+4*1500)), "Bytes must exceed the total size of the values")
	assert.Less(t, s.Bytes, int64(10_000*40))
	assert.GreaterOrEqual(t, s.FetchBytes.Sum, s.Bytes)
	assert.Equal(t, s.Fetches, s.FetchBytes.Count)
	assert.Equal(t, s.Fetches, s.WaitTime.Count)
	assert.Equal(t, s.Fetches, s.ReadTime.Count)
	assert.GreaterOrEqual(t, s.FetchMessages.Max, int64(2500))
	assert.Contains(t, []int64{1, 2}, s.Dials, "expected two connections to the broker, or one if a slow dial delays the second")
	assert.Equal(t, s.Dials, s.DialTime.Count)
	assert.EqualValues(t, 4, s.Claims)
	assert.Zero(t, s.Errors+s.Timeouts+s.Releases+s.Losses)
	for _, d := range []marshal.Summary[time.Duration]{s.DialTime, s.WaitTime, s.ReadTime} {
		assert.Positive(t, d.Min)
		assert.LessOrEqual(t, d.Min, d.Max)
		assert.LessOrEqual(t, d.Max, d.Sum)
		assert.LessOrEqual(t, d.Max, took)
	}
	for i, p := range s.Partitions {
		assert.Equal(t, marshal.PartitionStats{Topic: "t", Partition: int32(i), Token: p.Token, Position: 2500, Committed: 2500, End: 2500}, p)
		assert.Positive(t, p.Token)
	}
	require.True(t, c.Terminate(true))
	after := c.Stats()
	assert.EqualValues(t, 4, after.Releases)
	assert.EqualValues(t, 10_000, after.Messages)
	assert.Empty(t, after.Partitions)
}

func TestStatsReportLagInFlightAndOldestAgeOfAPartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 100)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		begin := time.Now()
		held := testenv.FetchUncommitted(t, c, 3)
		second := held[1]
		require.NoError(t, held[0].Commit())
		part := func() marshal.PartitionStats { return c.Stats().Partitions[0] }
		eventually(t, "OldestAge to exceed 200 ms", func() bool { return part().OldestAge > 200*time.Millisecond })
		p := part()
		assert.Less(t, p.OldestAge, time.Since(begin)+time.Second)
		assert.EqualValues(t, 1, p.Position)
		assert.EqualValues(t, 100, p.End)
		assert.EqualValues(t, 99, p.Lag)
		assert.Equal(t, 2, p.InFlight, "InFlight must not count messages that are only buffered")
		eventually(t, "the offset to be committed to Kafka", func() bool { return part().Committed == 1 })
		require.NoError(t, second.Commit())
		require.NoError(t, held[2].Commit())
		assert.Zero(t, part().OldestAge)
		assert.Zero(t, part().InFlight)
		asked := time.Now()
		fresh := testenv.FetchUncommitted(t, c, 1)
		assert.Less(t, part().OldestAge, time.Since(asked)+200*time.Millisecond, "OldestAge must count from this message's delivery, not from that of earlier messages")
		require.NoError(t, fresh[0].Commit())
	})
}

func TestStatsBufferedBytesCountsOnlyUndeliveredMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 1, 0, 100)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		eventually(t, "a full buffer", func() bool {
			s := c.Stats()
			return len(s.Partitions) > 0 && s.Partitions[0].BufferedBytes > 100*len("0")
		})
		for _, m := range testenv.FetchUncommitted(t, c, 100) {
			require.NoError(t, m.Commit())
		}
		assert.Zero(t, c.Stats().Partitions[0].BufferedBytes)
	})
}

func TestStatsCountErrorsTimeoutsAndLosses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a", marshal.WithLease(time.Second, 0))
		c := b.consumer(m, marshal.ConsumerOptions{MaxWait: 10 * time.Millisecond}, "t")
		k := collect(t, c)
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		evictor := b.marshaler("b", unhurried)
		f := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
		eventually(t, "timeouts", func() bool { s := c.Stats(); return s.Timeouts > 0 && s.Errors >= s.Timeouts })
		eventually(t, "the eviction", func() bool { return memberCount(evictor) == 1 })
		f.Remove()
		eventually(t, "losses, and new claims", func() bool { s := c.Stats(); return s.Losses == 4 && s.Claims == 8 })
		assert.Greater(t, c.Stats().Dials, c.Stats().DialTime.Count-1)
	})
}
