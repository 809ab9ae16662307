package follow

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestObserverIgnoresJunkAndForgetsInactiveGroups(t *testing.T) {
	r := newRationalizer(New(t.Context(), Config{
		Logger: newLogger(t), NewListener: func(*Group) Listener { return new(fakeListener) },
	}), 0)
	d := &discovery{r: r}
	n := 0
	discover := func(value []byte) *Group {
		for n++; lease.ShardOf(strconv.Itoa(n)) != r.shard; n++ {
		}
		d.discover(&coordlog.Entry{Key: []byte(strconv.Itoa(n)), Value: value}, new(coordlog.Decoder))
		return r.groups[strconv.Itoa(n)]
	}
	for _, junk := range [][]byte{nil, []byte("junk"), testenv.ForeignHeartbeat(), wire.AppendRecord(nil, &lease.Record{Kind: lease.KindProbe})} {
		assert.True(t, discover(junk) == nil, "%q", junk)
	}

	join := lease.Record{Kind: lease.KindJoin, Instance: lease.InstanceID{1}, Seq: 1, Join: lease.Join{Client: "a"}}
	var groups []*Group
	for join.Offset = range int64(maxObservedGroups) {
		if join.Timestamp = 0; join.Offset == 0 {
			join.Timestamp = time.Now().Add(time.Hour).UnixMilli()
		}
		g := discover(wire.AppendRecord(nil, &join))
		g.live, g.log = true, history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})
		g.log.Take(&join, nil, nil)
		groups = append(groups, g)
	}
	require.True(t, discover(wire.AppendRecord(nil, &join)) == nil, "over the limit")
	require.True(t, d.overflowed.Load())
	d.makeRoom()
	assert.True(t, r.groups[groups[0].name] != nil, "running")
	assert.True(t, r.groups[groups[1].name] == nil, "inactive longest")
	assert.True(t, r.groups[groups[1000].name] != nil, "recently active")
	assert.True(t, discover(testenv.ForeignHeartbeat()) != nil, "its Join may have been missed")
	assert.True(t, discover([]byte("junk")) == nil)
}

func TestObserverFollowsExistingAndNewGroupsWithoutWriting(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e := newEnv(t)
		e.addOwner()
		require.NoError(t, e.follower.Observe(testenv.Within(t, testenv.Patience)))
		groups := e.follower.Groups()
		require.Len(t, groups, 1)
		assert.Equal(t, "owner", ownerOf(groups[0]))
		assert.Len(t, e.Records(), 2)

		_, err := e.Produce(testenv.Topic, lease.ShardOf("another"), testutil.Message{Key: []byte("another"), Value: e.Records()[0]})
		require.NoError(t, err)
		testenv.Eventually(t, "the new group", func() bool { return len(e.follower.Groups()) == 2 })
		assert.Equal(t, "another", e.follower.Groups()[0].Name())
	})
}
