package test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestClusterLogReturnsEachCoordinationRecordAndItsEffects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		other := b.member("b", "other", "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 && claimCount(other) == 4 })
		m.Terminate()
		other.Terminate()
		b.ExpectForeign("a record that cannot be read, in another shard than its key's")
		_, err := b.Produce(marshal.MarshalTopic, lease.ShardOf(testGroup), testutil.Message{Key: []byte("other"), Value: []byte("x")})
		require.NoError(t, err)
		c := b.readOnlyCluster()
		all := b.log(c, "")
		shard := int32(-1)
		next := map[int32]int64{}
		for _, r := range all {
			require.GreaterOrEqual(t, r.Shard, shard, "shards must be listed in order")
			shard = r.Shard
			require.Equal(t, next[r.Shard], r.Offset, "expected every record, in order")
			next[r.Shard]++
			require.WithinDuration(t, time.Now(), r.Time, patience)
		}
		one := b.log(c, testGroup)
		// A member sends heartbeats until it has read its Leave record back, so a heartbeat may follow the Leave.
		others := slices.DeleteFunc(slices.Clone(one), func(r marshal.LogRecord) bool { return r.Kind == "heartbeat" })
		first, last := one[0], others[len(others)-1]
		assert.Equal(t, "join", first.Kind)
		assert.Equal(t, "a", first.Client)
		assert.Len(t, first.Instance, 8)
		assert.True(t, first.Replayed)
		assert.Equal(t, []string{"a (" + first.Instance + ") is a member"}, first.Effects)
		assert.Equal(t, "leave", last.Kind)
		claim := one[slices.IndexFunc(one, func(r marshal.LogRecord) bool { return r.Kind == "claim" })]
		assert.Equal(t, []string{"granted to a (" + first.Instance + "): t/0-3"}, claim.Effects)
		require.Len(t, claim.Changes, 4)
		for p, ch := range claim.Changes {
			assert.Equal(t, marshal.LogChange{Kind: "granted", Topic: "t", Partition: int32(p), Client: "a", Instance: first.Instance, Epoch: claim.Offset, Offset: -1}, ch)
		}
		for _, r := range all {
			switch {
			case r.Kind == "foreign":
				assert.Equal(t, []string{
					"foreign: a message of 1 bytes that cannot be read",
					fmt.Sprintf(`foreign: its key is "other", whose records belong to shard %d`, lease.ShardOf("other")),
				}, r.Findings)
			default:
				assert.Empty(t, r.Findings, r.Text)
			}
		}
		assert.Empty(t, b.log(c, "nobody"))
	})
}

func TestClusterLogStopsAtTheEndOffsetThatItSawAtTheStart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.member("a", testGroup, "t")
		c := b.readOnlyCluster()
		seen := int64(-1)
		for r, err := range c.Log(within(t, patience), testGroup) {
			require.NoError(t, err)
			if seen < 0 {
				_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
				require.NoError(t, err)
				b.ExpectForeign("records that cannot be read come later")
				b.AppendRecords([]byte("later"), []byte("later"))
				require.Positive(t, end)
			}
			require.NotEqual(t, "foreign", r.Kind)
			seen = r.Offset
		}
		for range c.Log(within(t, patience), testGroup) {
			break // the iterator must not yield again after a break
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		n := 0
		for _, err := range c.Log(ctx, testGroup) {
			require.ErrorIs(t, err, context.Canceled)
			n++
		}
		require.Equal(t, 1, n)
		c.Terminate()
		for _, err := range c.Log(context.Background(), testGroup) {
			require.ErrorIs(t, err, marshal.ErrTerminated)
			n++
		}
		require.Equal(t, 2, n)
	})
}

func TestClusterLogTimesOutIfTheCoordinationTopicCannotBeRead(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.member("a", testGroup, "t")
		c := b.readOnlyCluster()
		defer b.Faults().Add(testutil.Fault{Client: "looker", Keys: testutil.Reads, Do: testutil.Cut}).Remove()
		began := time.Now()
		var last error
		for _, err := range c.Log(context.Background(), testGroup) {
			last = err
		}
		require.ErrorContains(t, last, "reading "+marshal.MarshalTopic)
		assert.Less(t, time.Since(began), callLimit+patience)
	})
}

func TestClusterLogReplaysATruncatedCoordinationTopicFromASnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		shard := lease.ShardOf(testGroup)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, shard, m.State().Offset))
		c := b.readOnlyCluster()
		for _, r := range b.log(c, testGroup) {
			require.False(t, r.Replayed, "no snapshot is left")
			require.Empty(t, r.Findings, r.Text)
		}
		ask := lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{WantsBase: true}}
		b.AppendRecords(wire.AppendRecord(nil, &ask))
		var all []marshal.LogRecord
		eventually(t, "a snapshot", func() bool {
			all = b.log(c, testGroup)
			return slices.ContainsFunc(all, func(r marshal.LogRecord) bool { return r.Kind == "snapshot" })
		})
		at := slices.IndexFunc(all, func(r marshal.LogRecord) bool { return r.Kind == "snapshot" })
		assert.True(t, all[at].Replayed)
		assert.False(t, all[0].Replayed)
		for _, r := range all {
			assert.Empty(t, r.Findings, r.Text)
		}
	})
}

func TestClusterLogReadsARecreatedCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.member("a", testGroup, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		c := b.readOnlyCluster()
		before := b.log(c, testGroup)
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 32, nil))
		eventually(t, "the records of the re-created topic", func() bool {
			all := b.log(c, testGroup)
			joined := slices.ContainsFunc(all, func(r marshal.LogRecord) bool { return r.Kind == "join" && r.Instance != before[0].Instance })
			old := slices.ContainsFunc(all, func(r marshal.LogRecord) bool { return r.Kind == "join" && r.Instance == before[0].Instance })
			return claimCount(m) == 4 && joined && !old // a late heartbeat of the old instance may precede the join
		})
	})
}

func TestSeekWorksFromAMarshalerWithoutConsumers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t"))
		eventually(t, "all messages", func() bool { return k.Count() == 40 })
		tool := b.marshaler("tool")
		require.NoError(t, tool.Seek(within(t, patience), "t", 2, 4))
		eventually(t, "redelivery from offset 4", func() bool { return len(k.Offsets("t", 2)) == 16 })
		assert.Equal(t, append(upTo(10), 4, 5, 6, 7, 8, 9), k.Offsets("t", 2))
		assert.Zero(t, claimCount(tool), "a Marshaler without consumers must claim nothing")
		require.ErrorContains(t, tool.Seek(within(t, patience), "t", 9, 0), "the topic has 4 partitions")
		require.Error(t, tool.Seek(within(t, patience), "nothing", 0, 0))
		tool.Terminate()
		require.ErrorIs(t, tool.Seek(within(t, patience), "t", 2, 4), marshal.ErrTerminated)
	})
}
