package history

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestReplayFromOffset0NeedsNoSnapshot(t *testing.T) {
	s := newShard(t)
	s.join("a")
	b, ok := s.scan(0).Base()
	require.True(t, ok)
	assert.Equal(t, int64(0), b.From)
	assertSameWorldAndHash(t, s.log, s.follow(b))
	_, ok = s.scan(1).Base()
	assert.False(t, ok)
}

func TestScanChoosesTheNewestCompleteSnapshot(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.claim("a", 1, 2, 3)
	first := s.snapshot("a", 40)
	s.claim("a", 4)
	reread := s.snapshot("a", 40)
	s.heartbeat("a")
	third := s.announce("a")
	s.log.Own(id("a"))
	s.announce("a")
	for _, rec := range rechunk(s.log.TakeSnapshot(), 40)[1:] {
		s.append(rec) // the first chunk is missing
	}
	for from := range s.next {
		b, ok := s.scan(from).Base()
		switch {
		case from <= reread+1:
			require.True(t, ok, "from %d", from)
			assert.Equal(t, reread+1, b.From)
			assert.Equal(t, reread, b.World.Last())
			assertSameWorldAndHash(t, s.log, s.follow(b))
		default:
			assert.False(t, ok, "from %d: a snapshot is a base only if every record after its Upto was read", from)
		}
	}
	assert.Less(t, first, third)
}

func TestScanAcceptsInterleavedAndDuplicateChunks(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.join("b")
	s.log.Own(id("a"))
	s.log.Own(id("b"))
	s.announce("a")
	as := rechunk(s.log.TakeSnapshot(), 30)
	upto := s.announce("b")
	bs := rechunk(s.log.TakeSnapshot(), 30)
	require.Greater(t, len(as), 3)
	for i := len(as) - 1; i > 0; i-- {
		for _, rec := range []lease.Record{as[i], as[i], bs[i]} {
			s.append(rec)
			require.Equal(t, Fine, s.outcome, "a duplicate chunk must not count as a second chunk")
		}
	}
	for _, bad := range []func(*lease.Snapshot){
		func(c *lease.Snapshot) { c.Count = 0 },
		func(c *lease.Snapshot) { c.Index = c.Count },
		func(c *lease.Snapshot) { c.Upto = -1 },
		func(c *lease.Snapshot) { c.Upto = 1 << 50 },
		func(c *lease.Snapshot) { c.Chunk = nil },
		func(c *lease.Snapshot) { c.Count = 1 << 31 },
		func(c *lease.Snapshot) { c.Author = lease.InstanceID{9} },
	} {
		rec := bs[0]
		bad(&rec.Snapshot)
		s.append(rec)
		require.Equal(t, Fine, s.outcome)
	}
	_, ok := s.scan(1).Base()
	require.False(t, ok, "both lack their first chunk")
	s.append(as[0])
	s.append(bs[0])
	assert.Equal(t, Fine, s.outcome)
	b, ok := s.scan(1).Base()
	require.True(t, ok)
	assert.Equal(t, upto+1, b.From)
	assertSameWorldAndHash(t, s.log, s.follow(b))
}

// A replay cannot start from a snapshot that cannot be parsed. Nor can it if the snapshot's world state
// does not show that the snapshot's author announced it at the stated offset (Upto).
func TestScanRejectsMalformedAndInconsistentSnapshots(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.log.Own(id("a"))
	s.announce("a")
	good := s.log.TakeSnapshot()
	require.Len(t, good, 1)
	try := func(change func(*lease.Record)) bool {
		rec := good[0]
		rec.Snapshot.Chunk = append([]byte(nil), rec.Snapshot.Chunk...)
		change(&rec)
		rec.Offset = s.next
		sc := NewScan(coordination, 1)
		sc.Add(&rec, nil)
		_, ok := sc.Base()
		return ok
	}
	assert.True(t, try(func(*lease.Record) {}))
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Chunk = r.Snapshot.Chunk[:len(r.Snapshot.Chunk)-1] }))
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Chunk = r.Snapshot.Chunk[:5] }))
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Author = id("b") }), "wrong author")
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Upto-- }), "wrong Upto")
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.TopicID = lease.TopicID{1} }), "the ID of a deleted coordination topic")
	assert.True(t, try(func(r *lease.Record) { r.Snapshot.TopicID = lease.TopicID{} }))
	at := s.foreign()
	later := appendPayload(nil, 1, s.log.World())
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Chunk = later }), "a world of a later offset")
	assert.False(t, try(func(r *lease.Record) { r.Snapshot.Chunk, r.Snapshot.Upto = later, at }), "Upto is not the offset of the author's heartbeat")
}

// A Base record states the highest offset that its author had read. The Scan must have read every later offset.
func TestScanAcceptsABaseRecordOnlyAfterReadingEnoughToValidateIt(t *testing.T) {
	s := newShard(t)
	s.foreign() // offset 0
	s.foreign() // offset 1
	s.next = 10
	o := s.base(5)
	require.Equal(t, lease.Rebased, s.events[0].Kind)
	s.join("a")
	for from := int64(1); from < s.next; from++ {
		b, ok := s.scan(from).Base()
		if from > 6 {
			assert.False(t, ok, "from %d", from)
			continue
		}
		require.True(t, ok, "from %d", from)
		assert.Equal(t, o, b.From)
		assertSameWorldAndHash(t, s.log, s.follow(b))
	}
}

func TestScanRejectsABaseRecordWithInvalidFields(t *testing.T) {
	s := newShard(t)
	s.next = 3
	s.foreign() // offset 3
	s.probe()   // offset 4; a Probe does not count as a record of the group
	o := s.base(2)
	_, ok := s.scan(1).Base()
	assert.False(t, ok, "the record at offset 3 is after the Base's Seen")
	s.base(4)
	_, ok = s.scan(1).Base()
	assert.False(t, ok, "the invalid Base at %d is a record of the group too", o)
	s.base(s.next)
	_, ok = s.scan(1).Base()
	assert.False(t, ok, "Seen cannot be the Base's own offset")
	s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: s.next - 1, TokenBase: lease.MaxTokenBase}})
	_, ok = s.scan(1).Base()
	assert.False(t, ok, "the token base is out of range")
	o = s.base(s.next - 1)
	b, ok := s.scan(1).Base()
	assert.True(t, ok)
	assert.Equal(t, o, b.From)
}

func TestBaseRecordWithAnOutOfRangeOffsetOrTokenBaseIsInvalid(t *testing.T) {
	for _, c := range []struct {
		name            string
		seen, tokenBase int64
		valid           bool
	}{
		{"an empty shard", -1, 0, true},
		{"Seen below -1", -2, 0, false},
		{"a token base below 0", -1, -1, false},
		{"the largest token base", -1, lease.MaxTokenBase - 1, true},
		{"a token base above the largest", -1, lease.MaxTokenBase, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newShard(t)
			rec := lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: c.seen, TokenBase: c.tokenBase}}
			assert.Equal(t, c.valid, validBase(&rec, -1))
			s.append(rec)
			assert.Equal(t, c.valid, hasEvent(s.events, lease.Rebased), "Apply must agree with validBase")
		})
	}
}

func TestScanChoosesTheNewestBase(t *testing.T) {
	s := newShard(t)
	s.join("a")
	upto := s.snapshot("a", 1<<20)
	b, _ := s.scan(0).Base()
	assert.Equal(t, upto+1, b.From)
	o := s.base(s.next - 1)
	b, _ = s.scan(0).Base()
	assert.Equal(t, o, b.From)
	s.append(s.entries[upto+1].rec) // the old snapshot again
	b, _ = s.scan(0).Base()
	assert.Equal(t, o, b.From)
	s.seqs = map[string]uint64{}
	s.join("b")
	upto = s.snapshot("b", 1<<20)
	b, _ = s.scan(0).Base()
	assert.Equal(t, upto+1, b.From)
	assertSameWorldAndHash(t, s.log, s.follow(b))
}
