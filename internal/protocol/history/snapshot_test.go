package history

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestSnapshotHoldsTheWorldAsOfItsAnnouncement(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.join("b")
	s.log.Own(id("a"))
	s.claim("a", 1, 2)
	s.announce("b")
	assert.Empty(t, s.log.TakeSnapshot(), "another member's snapshot is not ours to write")
	s.announce("a")
	want, hash := s.log.World().AppendBinary(nil), s.log.hash
	s.claim("b", 3)
	records := s.log.TakeSnapshot()
	require.Len(t, records, 1)
	assert.Empty(t, s.log.TakeSnapshot(), "a snapshot must be returned only once")
	got, w, err := parsePayload(records[0].Snapshot.Chunk)
	require.NoError(t, err)
	assert.Equal(t, hash, got, "the hash is part of the snapshot")
	assert.Equal(t, want, w.AppendBinary(nil))
	assert.Equal(t, id("a"), records[0].Snapshot.Author)
	assert.Equal(t, coordination, records[0].Snapshot.TopicID)
	s.log.Disown(id("a"))
	s.announce("a")
	assert.Empty(t, s.log.TakeSnapshot())
}

func TestSnapshotChunksAreBelowTheRecordSizeLimit(t *testing.T) {
	s := newShard(t)
	var topics []lease.TopicInterest
	for i := range 4000 {
		topics = append(topics, lease.TopicInterest{Topic: fmt.Sprintf("%0200d", i), Partitions: 1})
	}
	for _, n := range []string{"a", "b"} {
		s.write(n, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
			Client: n, TTL: time.Second, MaxVersion: 2, Interests: []lease.Interest{{Topics: topics}}}})
	}
	s.log.Own(id("a"))
	s.announce("a")
	records := s.log.TakeSnapshot()
	require.Greater(t, len(records), 2)
	for i, r := range records {
		assert.LessOrEqual(t, len(r.Snapshot.Chunk), 500<<10)
		assert.Equal(t, uint32(i), r.Snapshot.Index)
		assert.Equal(t, uint32(len(records)), r.Snapshot.Count)
		s.append(r)
		assert.Equal(t, Fine, s.outcome)
	}
	b, ok := s.scan(1).Base()
	require.True(t, ok)
	assertSameWorldAndHash(t, s.log, s.follow(b))
}

func TestReadersVerifyAnAnnouncedSnapshot(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.claim("a", 1)
	wrong := func(change func(payload []byte) []byte) Outcome {
		s.log.Own(id("a"))
		s.announce("a")
		rec := s.log.TakeSnapshot()[0]
		rec.Snapshot.Chunk = change(append([]byte(nil), rec.Snapshot.Chunk...))
		s.append(rec)
		return s.outcome
	}
	assert.Equal(t, Fine, wrong(func(p []byte) []byte { return p }))
	assert.Equal(t, SnapshotWrong, wrong(func(p []byte) []byte { p[0]++; return p }), "another rolling hash")
	assert.Equal(t, SnapshotWrong, wrong(func(p []byte) []byte { return p[:len(p)-1] }), "unreadable")
	assert.Equal(t, SnapshotWrong, wrong(func([]byte) []byte {
		return appendPayload(nil, s.log.hash, lease.NewWorld(coordination))
	}), "another world")
	assert.Equal(t, SnapshotWrong, wrong(func([]byte) []byte {
		w := s.log.World().Clone()
		w.Apply(&lease.Record{Kind: lease.Foreign, Offset: s.next}, nil)
		return appendPayload(nil, s.log.hash, w)
	}), "a world of another offset")
	assert.Equal(t, Fine, wrong(func(p []byte) []byte { return p }))
	s.append(lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: 1, Author: id("a"), Count: 1, Chunk: []byte("x")}})
	assert.Equal(t, Fine, s.outcome, "an unannounced snapshot must not be compared")
}

func TestSnapshotIsDueAfter20000RecordsInASmallGroup(t *testing.T) {
	s := newShard(t)
	s.join("a")
	for range snapshotRecords - 2 {
		s.foreign()
	}
	assert.False(t, s.log.SnapshotDue(0))
	assert.Equal(t, -1, s.log.SnapshotOverdue(0, time.Second))
	s.foreign()
	assert.True(t, s.log.SnapshotDue(0))
	s.snapshot("a", 1<<20)
	assert.False(t, s.log.SnapshotDue(0))
	for range snapshotRecords - 2 {
		s.foreign()
	}
	assert.False(t, s.log.SnapshotDue(0), "the snapshot's own record counts, its heartbeat does not")
	s.foreign()
	assert.True(t, s.log.SnapshotDue(0))
	s.write("a", lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a", TTL: time.Second, MaxVersion: 2,
		Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 6000}}}}}})
	var parts []int32
	for p := range int32(6000) {
		parts = append(parts, p)
	}
	s.claim("a", parts...)
	assert.False(t, s.log.SnapshotDue(0), "with 6,000 partitions, the threshold rises to 24,000 records")
}

func TestSnapshotIsDueAfterFourRecordsPerHeldPartition(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.snapshot("a", 1<<20)
	s.write("a", lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a", TTL: 10 * time.Second, MaxVersion: 2,
		Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 5001}}}}}})
	var parts []int32
	for p := range int32(5001) {
		parts = append(parts, p)
	}
	s.claim("a", parts...)
	require.Equal(t, int64(5001), s.log.keys())
	for s.log.snapshots.records-s.log.snapshots.since < 4*5001-1 {
		s.foreign()
	}
	assert.False(t, s.log.SnapshotDue(0))
	s.foreign()
	assert.True(t, s.log.SnapshotDue(0))
}

func TestASnapshotIsDueWhenTheLastIs10MinutesOld(t *testing.T) {
	s := newShard(t)
	s.join("a")
	const start = time.Hour
	assert.False(t, s.log.SnapshotDue(start))
	assert.False(t, s.log.SnapshotDue(start+10*time.Minute-1))
	assert.True(t, s.log.SnapshotDue(start+10*time.Minute))
	s.snapshot("a", 1<<20)
	assert.False(t, s.log.SnapshotDue(start+11*time.Minute))
	assert.False(t, s.log.SnapshotDue(start+21*time.Minute-1))
	assert.True(t, s.log.SnapshotDue(start+21*time.Minute))
}

func TestSnapshotIsDueWhenAProbeRequestsOne(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.append(lease.Record{Kind: lease.KindProbe})
	assert.False(t, s.log.SnapshotDue(0))
	s.probe()
	assert.True(t, s.log.SnapshotDue(0))
	s.snapshot("a", 1<<20)
	assert.False(t, s.log.SnapshotDue(time.Second))
	old := s.entries[len(s.entries)-1].rec
	s.probe()
	s.append(old)
	assert.True(t, s.log.SnapshotDue(time.Second), "a duplicate of the old snapshot must not satisfy the Probe")
}

// SnapshotOverdue returns for how many heartbeat intervals a snapshot has been due, or -1. The k-th
// member in line announces the snapshot when that count reaches k.
func TestSnapshotOverdueCountsHeartbeatIntervals(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.probe()
	const interval = 2 * time.Second
	assert.Equal(t, 0, s.log.SnapshotOverdue(time.Minute, interval))
	assert.Equal(t, 0, s.log.SnapshotOverdue(time.Minute+interval-1, interval))
	assert.Equal(t, 1, s.log.SnapshotOverdue(time.Minute+interval, interval))
	s.announce("a")
	assert.Equal(t, -1, s.log.SnapshotOverdue(time.Minute+interval, interval), "an announced snapshot must be waited for")
	assert.Equal(t, -1, s.log.SnapshotOverdue(time.Minute+interval+announcementTimeout-1, interval))
	assert.Equal(t, int((interval+announcementTimeout)/interval), s.log.SnapshotOverdue(time.Minute+interval+announcementTimeout, interval), "the announced snapshot did not arrive in time")
	s.snapshot("a", 1<<20)
	assert.Equal(t, -1, s.log.SnapshotOverdue(2*time.Minute, interval))
}

func TestBaseCancelsAnnouncedSnapshots(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("a"))
	s.probe()
	s.announce("a")
	s.base(s.next - 1)
	require.Equal(t, lease.Rebased, s.events[0].Kind)
	assert.Empty(t, s.log.TakeSnapshot())
	assert.False(t, s.log.SnapshotDue(0))
}

func TestBaseRecordResetsWhenTheNextSnapshotIsDue(t *testing.T) {
	s := newShard(t)
	s.join("a")
	assert.False(t, s.log.SnapshotDue(0))
	for range snapshotRecords - 2 {
		s.foreign()
	}
	s.announce("a") // this snapshot is never written
	s.base(s.next - 1)
	require.Equal(t, lease.Rebased, s.events[0].Kind)
	assert.False(t, s.log.SnapshotDue(9*time.Minute), "the records before the Base must not count")
	assert.False(t, s.log.SnapshotDue(19*time.Minute-1), "the 10 minutes must restart after the Base")
	assert.True(t, s.log.SnapshotDue(19*time.Minute), "an announcement before the Base must not delay the next snapshot")
	assert.Empty(t, s.log.snapshots.chunks.open)
}

func TestBaseDiscardsIncompleteSnapshots(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("a"))
	s.announce("a")
	s.append(rechunk(s.log.TakeSnapshot(), 40)[0])
	require.NotZero(t, s.log.snapshots.chunks.pending)
	s.base(s.next - 1)
	assert.Zero(t, s.log.snapshots.chunks.pending)
}

// Members take turns to write an overdue snapshot, one heartbeat interval apart. The intervals count
// from the first call of SnapshotDue or SnapshotOverdue that finds the snapshot due.
func TestSnapshotOverdueCountsFromTheFirstCallThatFindsASnapshotDue(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.probe()
	require.True(t, s.log.SnapshotDue(time.Minute))
	assert.Equal(t, 2, s.log.SnapshotOverdue(time.Minute+2*time.Second, time.Second))
}

// A heartbeat from an instance that is not a member announces no snapshot.
func TestIgnoredHeartbeatAnnouncesNoSnapshot(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("stranger"))
	s.announce("stranger")
	assert.Empty(t, s.log.TakeSnapshot())
	s.heartbeat("a")
	assert.Empty(t, s.log.snapshots.announcements, "an ordinary heartbeat must not announce a snapshot either")
}

func TestSixteenAnnouncedSnapshotsAreRemembered(t *testing.T) {
	s := newShard(t)
	s.join("a")
	for range 20 {
		s.announce("a")
	}
	require.Len(t, s.log.snapshots.announcements, 16)
	assert.Equal(t, s.next-16, s.log.snapshots.announcements[0].offset, "the newest announcements must be kept")
	assert.Equal(t, s.next-1, s.log.snapshots.announcements[15].offset)
}

func TestSnapshotIsSplitInto480KiBChunks(t *testing.T) {
	for size, want := range map[int][]int{1: {1}, 480 << 10: {480 << 10}, 480<<10 + 1: {480 << 10, 1}, 960 << 10: {480 << 10, 480 << 10}, 960<<10 - 1: {480 << 10, 480<<10 - 1}} {
		records := splitSnapshot(&lease.Record{Offset: 5, Instance: id("a")}, coordination, make([]byte, size), "")
		var sizes []int
		for i, r := range records {
			sizes = append(sizes, len(r.Snapshot.Chunk))
			assert.Equal(t, uint32(i), r.Snapshot.Index)
			assert.Equal(t, uint32(len(want)), r.Snapshot.Count)
		}
		assert.Equal(t, want, sizes)
	}
}

// The memory that chunks of incomplete snapshots take is bounded, whatever is written.
func TestSnapshotChunksTakeBoundedMemory(t *testing.T) {
	var a assembler
	chunk := make([]byte, 1<<20)
	for i := range int64(500) {
		rec := lease.Record{Kind: lease.KindSnapshot, Offset: 1000, Snapshot: lease.Snapshot{
			Upto: i % 3, Index: uint32(i/3) % 200, Count: 200 + uint32(i%3), Chunk: chunk}}
		_, _, ok := a.add(&rec)
		require.False(t, ok)
		sum := 0
		for _, p := range a.open {
			sum += p.size
		}
		require.Equal(t, sum, a.pending)
		require.LessOrEqual(t, a.pending, maxPending)
	}
	for i := range int64(100) {
		rec := lease.Record{Kind: lease.KindSnapshot, Offset: 1000, Snapshot: lease.Snapshot{Upto: i, Count: maxChunks, Chunk: []byte{1}}}
		a.add(&rec)
		require.LessOrEqual(t, len(a.open), maxOpen)
	}
}
