package history

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// replayAll applies all of the shard's records to a new Log.
func (s *shard) replayAll() *Log {
	l := NewLog(emptyBase(coordination, 0))
	for _, e := range s.entries {
		l.Take(&e.rec, e.value, nil)
	}
	return l
}

// assertIdenticalLogs compares all the state that affects how two Logs treat further records.
func assertIdenticalLogs(t *testing.T, want, got *Log) {
	t.Helper()
	assert.Equal(t, want.world.AppendBinary(nil), got.world.AppendBinary(nil))
	assert.Equal(t, want.hash, got.hash)
	assert.Equal(t, want.taken, got.taken)
	assert.Equal(t, want.ring, got.ring)
	w, g := want.snapshots, got.snapshots
	w.own, w.ready, g.own, g.ready = nil, nil, nil, nil
	assert.Equal(t, w, g)
}

func TestCloneOfAGroupHistoryIsEqualAndIndependent(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.claim("a", 1, 2, 3)
	s.announce("a")
	s.log.Own(id("a"))
	s.announce("a")
	s.log.Disown(id("a"))
	chunks := rechunk(s.log.TakeSnapshot(), 20)
	require.Greater(t, len(chunks), 2)
	s.append(chunks[0])
	whole, before := s.log, s.entries
	assertIdenticalLogs(t, s.replayAll(), whole.Clone())

	for name, further := range map[string]func(){
		"a snapshot completed": func() {
			for _, c := range chunks[1:] {
				s.append(c)
				assert.Equal(t, Fine, s.outcome)
			}
		},
		"another snapshot announced": func() { s.announce("a"); s.claim("a", 7) },
		"a Base":                     func() { s.base(s.next - 1) },
	} {
		t.Run(name, func(t *testing.T) {
			s.log = whole.Clone()
			s.entries, s.next = before[:len(before):len(before)], int64(len(before))
			seq := s.seqs["a"]
			further()
			assertIdenticalLogs(t, s.replayAll(), s.log)
			s.entries, s.seqs["a"] = before, seq
			assertIdenticalLogs(t, s.replayAll(), whole)
		})
	}
}

func TestCloneOfAGroupHistoryWritesNoSnapshots(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("a"))
	s.announce("a")
	c := s.log.Clone()
	assert.Empty(t, c.TakeSnapshot())
	assert.NotEmpty(t, s.log.TakeSnapshot(), "the original must still write its snapshot")
	whole := s.log
	s.log = c
	s.announce("a")
	assert.Empty(t, c.TakeSnapshot())
	assert.Equal(t, []lease.InstanceID{id("a")}, whole.snapshots.own)
}

// appendDurations appends each duration to b as eight little-endian bytes.
func appendDurations(b []byte, ds ...time.Duration) []byte {
	for _, d := range ds {
		b = binary.LittleEndian.AppendUint64(b, uint64(d))
	}
	return b
}

func TestSnapshotTimersAreEncodedRelativeToNowWithAMaximumAge(t *testing.T) {
	const now, horizon = time.Hour, 10 * time.Second
	l := NewLog(emptyBase(coordination, 0))
	assert.Equal(t, []byte{9, byte(unset), byte(unset), byte(unset)}, l.AppendTimes([]byte{9}, now, horizon))
	for at, want := range map[time.Duration]time.Duration{
		now: 0, now - 1: -1, now - horizon: -horizon, now - horizon - 1: -horizon, now - time.Minute: -horizon, now + 5: 5,
	} {
		s := stamp{set, at}
		l.snapshots.doneAt, l.snapshots.dueAt, l.snapshots.waitAt = s, stamp{}, stamp{state: waiting, at: 7}
		assert.Equal(t, append(appendDurations([]byte{byte(set)}, want), byte(unset), byte(waiting)), l.AppendTimes(nil, now, horizon))
		l.snapshots.doneAt, l.snapshots.dueAt, l.snapshots.waitAt = stamp{}, s, stamp{}
		assert.Equal(t, append(appendDurations([]byte{byte(unset), byte(set)}, want), byte(unset)), l.AppendTimes(nil, now, horizon))
		l.snapshots.doneAt, l.snapshots.dueAt, l.snapshots.waitAt = stamp{}, stamp{}, s
		assert.Equal(t, appendDurations([]byte{byte(unset), byte(unset), byte(set)}, want), l.AppendTimes(nil, now, horizon))
	}
}

func TestBaseWaiterTimersAreEncodedRelativeToNowWithAMaximumAge(t *testing.T) {
	const now, horizon = time.Hour, 10 * time.Second
	b := newWaiterEnv(t).b
	b.countedTo, b.lastReadBack, b.nextProbe, b.nextBase, b.live = now-1, now-horizon-1, now+3, now-horizon, 3*horizon
	want := appendDurations([]byte{9}, -1, -horizon, 3, -horizon, 3*horizon)
	assert.Equal(t, append(want, 0), b.AppendTimes([]byte{9}, now, horizon))
	b.probeSeen = true
	assert.Equal(t, append(want, 1), b.AppendTimes([]byte{9}, now, horizon))
}

func TestBaseWaiterCloneIsEqualAndIndependent(t *testing.T) {
	s := newWaiterEnv(t)
	chunk := func(i uint32) lease.Record {
		return lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: 200, Author: id("a"), Index: i, Count: 3, Chunk: []byte{byte(i)}}}
	}
	begin := func() {
		s.next, s.now = 201, time.Hour
		s.log(chunk(0))
	}
	begin()
	whole := s.b
	c := whole.Clone()
	assert.Equal(t, whole, c)
	s.b = c
	s.log(chunk(1))
	s.log(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: s.next - 1}})
	s.now += time.Second
	s.tick()
	_, found := c.Base()
	require.True(t, found)
	_, found = whole.Base()
	assert.False(t, found)

	s = newWaiterEnv(t)
	begin()
	assert.Equal(t, s.b, whole, "the original must be unchanged")
}

// The flag is set while the group's history is being read again to verify it.
func TestDoubtedFlagOfAGroupHistoryCanBeSetClonedAndCleared(t *testing.T) {
	l := newShard(t).log
	assert.False(t, l.Doubted())
	l.Doubt(true)
	assert.True(t, l.Doubted())
	assert.True(t, l.Clone().Doubted())
	l.Doubt(false)
	assert.False(t, l.Doubted())
}
