package inspection

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func newLog(t *testing.T) (*testenv.Broker, Log) {
	b := testenv.NewBroker(t)
	require.NoError(t, b.CreateTopic(testenv.Topic, lease.Shards, nil))
	client := b.Client()
	topics, err := client.Topics(testenv.Within(t, testenv.Patience), testenv.Topic)
	require.NoError(t, err)
	return b, Log{Client: client, Topic: testenv.Topic, NewReader: func(shard int32) *coordlog.Reader {
		return coordlog.NewReader(client, testenv.Topic, topics[testenv.Topic].ID, shard, func(bad *records.Error) { t.Error(bad) })
	}}
}

func TestAuditAnalyzesRecordsOnlyIfTheGroupsFirstRecordIsRetained(t *testing.T) {
	t.Parallel()
	b, log := newLog(t)
	m := b.NewFakeMember(1)
	m.Join("owner")
	m.Claim(lease.Key{Topic: "t"})
	m.Heartbeat()
	replayed := func(group string, limit int) map[string]bool {
		kinds := map[string]bool{}
		require.NoError(t, log.Audit(testenv.Within(t, testenv.Patience), group, func(a Audited) bool {
			kinds[a.Analysis.Kind] = a.Analysis.Judged
			return len(kinds) < limit
		}))
		return kinds
	}
	assert.Equal(t, map[string]bool{"join": true, "claim": true, "heartbeat": true}, replayed("", 9))
	assert.Equal(t, map[string]bool{"join": true}, replayed(testenv.Group, 1))
	require.NoError(t, b.DeleteRecords(testenv.Topic, lease.ShardOf(testenv.Group), 1))
	assert.Equal(t, map[string]bool{"claim": false, "heartbeat": false}, replayed(testenv.Group, 9))
}

func TestAddingCoordinationPartitionsIsRefusedIfOtherProgramsUseTheTopic(t *testing.T) {
	t.Parallel()
	b, log := newLog(t)
	check := func() error { return CheckExpandable(testenv.Within(t, testenv.Patience), 2, log.NewReader) }
	require.NoError(t, check())
	_, err := b.Produce(testenv.Topic, 1, testutil.Text("Heartbeat/4/2/ii/cl/gr/t/1/2"))
	require.NoError(t, err)
	assert.ErrorContains(t, check(), "the original marshal wrote to it")
	_, err = b.Produce(testenv.Topic, 0, testutil.Text(`{"order": 1}`))
	require.NoError(t, err)
	assert.ErrorContains(t, check(), "records of another application")
}
