package history

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// joinRefreshers adds one member for each letter. These members run a release that writes a new
// snapshot when the latest one gets old.
func (s *shard) joinRefreshers(letters string) {
	for name := range strings.SplitSeq(letters, "") {
		s.write(name, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: name, MaxVersion: extension.Level, KeepsSurplus: true}})
	}
}

type turns map[string]time.Duration

// turns returns how long each member that is in line to write a snapshot must still wait before it announces one.
func (s *shard) turns(now time.Duration) turns {
	waits := turns{}
	for name := range s.seqs {
		if at, queued := s.log.RefreshAt(id(name), now); queued {
			waits[name] = at - now
		}
	}
	return waits
}

func TestFirstMembersToJoinTakeTurnsWritingAnOverdueSnapshot(t *testing.T) {
	s := newShard(t)
	s.joinRefreshers("x")
	s.next = snapshotAge.Milliseconds() // in this test, each offset adds a millisecond to the timestamp
	s.joinRefreshers("y")
	assert.Empty(t, s.turns(0), "the base is just young enough")

	s.join("earlier release")
	s.joinRefreshers("abcde")
	assert.Equal(t, turns{"a": 0, "b": refreshTurn, "c": 2 * refreshTurn, "d": 3 * refreshTurn}, s.turns(0))
	assert.False(t, s.log.SnapshotIsPeriodic(0))

	s.log.Own(id("a"))
	s.announce("a")
	others := turns{"b": refreshTurn, "c": 2 * refreshTurn, "d": 3 * refreshTurn}
	assert.Equal(t, others, s.turns(time.Second))
	s.append(rechunk(s.log.TakeSnapshot(), 40)[0])
	assert.Equal(t, others, s.turns(2*time.Second), "a is still writing")

	s.next += announcementTimeout.Milliseconds()
	s.joinRefreshers("fg")
	assert.Equal(t, turns{"f": 0, "g": refreshTurn}, s.turns(time.Minute), "the others may have crashed")

	s.snapshot("f", chunkSize)
	s.joinRefreshers("h")
	assert.Empty(t, s.turns(time.Minute))
	assert.False(t, s.log.SnapshotIsPeriodic(time.Minute))
	assert.True(t, s.log.SnapshotIsPeriodic(time.Minute+snapshotAge))
}

func TestASnapshotIsDueWhenOtherGroupsHaveFilledTheShard(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.next = snapshotReach*snapshotRecords - 1
	s.heartbeat("a")
	assert.False(t, s.log.SnapshotDue(0))
	s.heartbeat("a")
	assert.True(t, s.log.SnapshotDue(0))
}
