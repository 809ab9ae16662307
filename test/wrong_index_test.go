package test

import (
	"context"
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
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// hideGroup makes the other groups of the shard write records for span. It then adds a wrong index,
// which says that the test group's last record is at offset last. If last is negative, the index omits
// the group.
func (s *oldShard) hideGroup(span time.Duration, last int64) {
	s.neighbours.Age(span, 15_000)
	_, end, err := s.Offsets(testenv.Topic, s.shard)
	require.NoError(s.t, err)
	index := search.NewIndex(lease.Span{To: end})
	if last >= 0 {
		index.Note(testGroup, last, true)
	}
	_, err = s.Produce(testenv.Topic, s.shard, testutil.Message{
		Key: []byte(s.others[0]), Value: wire.AppendRecord(nil, new(index.Record(lease.TopicID{}))),
	})
	require.NoError(s.t, err)
}

// An index says where each group's records are in a shard of the coordination topic. If it omits
// records of a group, the group's offsets in Kafka reveal that, and the worker still finds the group's
// state.
func TestWorkerDetectsAWrongShardIndexFromKafkasCommittedOffsets(t *testing.T) {
	for _, hidden := range rounds.First(1, []string{"the group", "its last run", "the group, and the offsets cannot be read"}) {
		simulateSubtest(t, hidden, func(t *testing.T) {
			s, last := newOldShard(t), int64(-1)
			if hidden == "its last run" {
				last = s.NewFakeMember(1).Join("earlier")
			}
			s.neighbours.Age(time.Hour, 2000)
			s.runAndPause()
			s.hideGroup(time.Hour, last)
			if hidden == "the group, and the offsets cannot be read" {
				s.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetFetch}, Err: kerr.GroupAuthorizationFailed, Count: -1})
			}
			assert.Len(t, s.start(s.fastLink(), testGroup).State().Pauses, 1)
		})
	}
}

func TestStartupIsSafeWhenRelyingOnAShardIndex(t *testing.T) {
	for name, test := range rounds.Cases(t, map[string]func(*testing.T){
		"missing offsets": missingOffsetsDoNotMakeAGroupNew,
		"a valid lease":   wrongIndexCannotHideAValidLease,
		"a hidden owner":  hiddenOwnerRejoinsWithoutItsClaim,
		"no ACL to write": startupWithoutWriteACLTimesOut,
	}, "a valid lease") {
		simulateSubtest(t, name, test)
	}
}

func missingOffsetsDoNotMakeAGroupNew(t *testing.T) {
	s := newOldShard(t)
	s.runAndPause()
	s.DeleteGroup()
	s.neighbours.Age(time.Hour, search.MinIndexed)
	s.index()
	assert.Len(t, s.start(s.fastLink(), testGroup).State().Pauses, 1)
}

func wrongIndexCannotHideAValidLease(t *testing.T) {
	s := newOldShard(t)
	s.neighbours.Age(time.Hour, 2000)
	s.silentOwner(lease.MaxTTL)
	s.hideGroup(lease.MaxTTL-time.Second, -1)
	assert.Equal(t, "a", ownerOf(s.start(s.fastLink(), testGroup).Marshaler, "t", 0))
}

func hiddenOwnerRejoinsWithoutItsClaim(t *testing.T) {
	s := newOldShard(t)
	s.neighbours.Age(time.Hour, 2000)
	sleeper := s.marshaler("sleeper")
	require.True(t, sleeper.ClaimPartition("t", 0))
	mute := s.Faults().Add(testutil.Fault{Client: "sleeper", Keys: []kmsg.Key{kmsg.Produce, kmsg.OffsetCommit}, Do: testutil.Drop})
	s.hideGroup(5*time.Minute, -1)

	w := s.start(s.fastLink(), testGroup)
	require.True(t, w.ClaimPartition("t", 0))
	mute.Remove()
	eventually(t, "the sleeper's new instance", func() bool {
		assert.False(t, claimCount(sleeper) > 0 && leaseValid(sleeper))
		return memberCount(w.Marshaler) == 2 && ownerOf(sleeper, "t", 0) == "worker"
	})
}

func startupWithoutWriteACLTimesOut(t *testing.T) {
	s := newOldShard(t)
	s.hideGroup(time.Hour, -1)
	s.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	began := time.Now()
	_, err := s.connect(s.fastLink()).NewMarshaler("worker", testGroup)
	assert.ErrorIs(t, err, context.DeadlineExceeded)
	assert.ErrorIs(t, err, marshal.ErrAuthorization)
	assert.Less(t, time.Since(began), 50*time.Second)
}
