package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// meteredAdmin returns an Admin, and the link that limits its bandwidth and counts its downloads.
func (b *testEnv) meteredAdmin(bandwidth int64) (*marshal.Admin, *testenv.Link) {
	link := b.NewLink(bandwidth, 2*time.Millisecond)
	c, err := marshal.Dial("admin", b.Addrs(), marshal.WithSaramaConfig(link.Config("admin")), marshal.WithLogger(testutil.Logger(b.t)))
	require.NoError(b.t, err)
	b.t.Cleanup(c.Terminate)
	return c.Admin(), link
}

// hideGroups appends an index record, which lists the groups in a shard (partition) of the coordination
// topic. This one claims that the test group's shard has no groups.
func (b *testEnv) hideGroups() {
	_, end, err := b.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
	require.NoError(b.t, err)
	index := search.NewIndex(lease.Span{To: end}).Record(lease.TopicID{})
	b.AppendRecords(wire.AppendRecord(nil, &index))
}

func TestAdminFindsAGroupThatIsMissingFromTheShardIndex(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, ctx := newEnv(t, "t"), within(t, time.Minute)
		b.admin()
		b.padShard()
		m := b.marshaler("a")
		require.NoError(t, m.Seek(ctx, "t", 0, 0))
		m.Terminate()
		b.padShard()
		b.hideGroups()
		size := b.ShardBytes(lease.ShardOf(testGroup))

		_, err := b.admin().State(ctx, testGroup)
		assert.NoError(t, err, "the group has offsets in Kafka, so it must be found")
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.GroupAuthorizationFailed, Count: -1})
		_, err = b.admin().State(ctx, testGroup)
		assert.NoError(t, err, "the group may have offsets in Kafka, so it must be found")
		list, err := b.admin().AllGroups(ctx)
		assert.NoError(t, err)
		assert.Equal(t, []string{testGroup}, list.Names)
		assert.Equal(t, size, b.ShardBytes(lease.ShardOf(testGroup)), "queries write nothing")
	})
}

func TestAdminDropsCachedStateIfALaterRecordDeclaresAGapInTheHistory(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, ctx := newEnv(t, "t"), within(t, time.Minute)
		b.SkipAudit = "a gap voids records"
		admin := b.admin()
		_, last := b.silentOwner(lease.MaxTTL)
		h, err := admin.History(ctx, testGroup, marshal.HistoryQuery{})
		require.NoError(t, err)
		b.NewFakeMember(3).Write(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Gap: lease.Span{To: last + 1}}})
		second := b.NewFakeMember(2)
		second.Join("b", adminInterest)
		second.Claim(adminKey)

		s, err := admin.State(ctx, testGroup)
		require.NoError(t, err)
		assert.Equal(t, "b", s.Keys[0].Client)
		h, err = admin.History(ctx, testGroup, marshal.HistoryQuery{From: h.Next})
		require.NoError(t, err)
		assert.Equal(t, []string{"claim unowned >b"}, changeNames(h.Changes))
		assert.True(t, h.Truncated)
	})
}

func TestAdminStateIsCurrentAfterALongSearchOfTheCoordinationTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.marshaler("lives")
		admin, _ := b.meteredAdmin(20_000)
		b.silentOwner(5 * time.Second)
		b.padShard()
		began := time.Now()
		s, err := admin.State(within(t, time.Minute), testGroup)
		require.NoError(t, err)
		require.Greater(t, time.Since(began), 5*time.Second)
		assert.WithinDuration(t, time.Now(), s.Time, 2*time.Second)
		require.NotEmpty(t, s.Instances)
		for _, in := range s.Instances {
			assert.Equal(t, in.Client == "lives", in.Status == "alive", "%s is %s", in.Client, in.Status)
		}
	})
}

func TestAdminForgetsGroupsWhenTheCoordinationTopicIsRecreated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, ctx := newEnv(t, "t"), within(t, time.Minute)
		admin := b.admin()
		b.silentOwner(lease.MaxTTL)
		_, err := admin.Groups(ctx)
		require.NoError(t, err)
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, lease.Shards, nil))
		others := testenv.GroupsInShard(lease.ShardOf(testGroup), "other", 1)
		b.NewNeighbours(2, others...)

		_, err = admin.State(ctx, testGroup)
		assert.ErrorAs(t, err, new(*marshal.NotFoundError))
		list, err := admin.Groups(ctx)
		require.NoError(t, err)
		assert.Equal(t, others, list.Names)
	})
}

func TestAdminCommandDoesNotResetAStoppedGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, shard := newEnv(t, "t"), lease.ShardOf(testGroup)
		admin := b.admin()
		b.silentOwner(lease.MaxTTL)
		require.NoError(t, b.DeleteRecords(marshal.MarshalTopic, shard, 1))
		b.MarkAppendTime(shard)
		time.Sleep(2 * time.Hour)
		_, err := admin.Pause(within(t, time.Minute), testGroup, "t", 0, marshal.ControlOptions{})
		assert.ErrorContains(t, err, "no snapshot is left")
		assert.Len(t, b.Records(), 1)
	})
}

func TestAdminSuggestsGroupNamesWithoutReadingBusyShards(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, shard := newEnv(t, "t"), lease.ShardOf(testGroup)
		b.SkipAudit = "the shard is padded with junk"
		admin, link := b.meteredAdmin(testenv.Gigabit)
		_, err := b.Fill(marshal.MarshalTopic, shard, 8000, 3000)
		require.NoError(t, err)
		b.silentOwner(lease.MaxTTL)
		for range 2 {
			_, err = admin.State(within(t, patience), testGroup+"x")
			assert.ErrorContains(t, err, `did you mean "g"?`)
		}
		assert.Less(t, link.Downloaded(), int64(20e6))
	})
}
