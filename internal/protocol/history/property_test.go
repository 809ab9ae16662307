package history

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// randomShard writes a random mix of records: duplicates, garbage, Probes, valid and invalid Bases, and
// snapshots in several chunks, some of which are missing.
func randomShard(t *testing.T, seed uint64) *shard {
	r := rand.New(rand.NewPCG(seed, 7))
	s := newShard(t)
	names := []string{"a", "b", "c"}
	var pieces []lease.Record
	for range 20 + r.IntN(150) {
		n := names[r.IntN(len(names))]
		s.next += int64(r.IntN(3)) // offsets taken by other groups
		switch r.IntN(12) {
		case 0:
			s.join(n)
		case 1, 2:
			s.claim(n, int32(r.IntN(9)), int32(r.IntN(9)))
		case 3:
			s.heartbeat(n)
		case 4:
			s.foreign()
		case 5:
			s.probe()
		case 6:
			if len(s.entries) > 0 {
				s.append(s.entries[r.IntN(len(s.entries))].rec) // a duplicate or late record
			}
		case 7, 8:
			s.log.Own(id(n))
			s.announce(n)
			s.log.Disown(id(n))
			if made := s.log.TakeSnapshot(); len(made) > 0 {
				for _, p := range rechunk(made, 1+r.IntN(120)) {
					if r.IntN(60) > 0 {
						pieces = append(pieces, p)
					}
				}
			}
		case 9:
			if r.IntN(8) == 0 {
				s.base(s.next - 1 - int64(r.IntN(4)))
			}
		case 10:
			s.append(lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{
				Upto: r.N(s.next + 3), Author: id(n), Count: 1 + uint32(r.IntN(2)), Chunk: []byte("garbage")}})
		case 11:
			s.write(n, lease.Record{Kind: lease.KindLeave})
			if in := s.log.World().Instance(id(n)); in == nil || in.Status == lease.Ended {
				names = append(names, n+"'")
			}
		}
		for range r.IntN(6) {
			if len(pieces) > 0 {
				i := r.IntN(min(len(pieces), 4))
				s.append(pieces[i])
				require.Equal(t, Fine, s.outcome, "seed %d", seed)
				pieces = append(pieces[:i], pieces[i+1:]...)
			}
		}
		require.Contains(t, []Outcome{Fine, HashDiffers}, s.outcome)
	}
	return s
}

// This is invariant S1 of docs/contributing/protocol.md §9: the same records produce the same world
// state and rolling hash, whichever snapshot or Base the reader starts from.
func TestReplayFromAnyBaseYieldsTheSameWorldAndHash(t *testing.T) {
	snapshots, bases, none := 0, 0, 0
	for seed := range rounds.Count(40, 6) {
		s := randomShard(t, seed)
		for from := range s.next {
			b, ok := s.scan(from).Base()
			if !ok {
				none++
				continue
			}
			if from > 0 {
				if b.World.Last() < 0 {
					bases++
				} else {
					snapshots++
				}
			}
			require.True(t, b.From >= from, "seed %d: the base must not lie before the scanned range", seed)
			l := s.follow(b)
			require.Equal(t, s.log.World().AppendBinary(nil), l.World().AppendBinary(nil), "seed %d from %d", seed, from)
			require.Equal(t, s.log.hash, l.hash, "seed %d from %d", seed, from)
			b, _ = s.scan(from).Base()
			same, reached := s.reread(s.log, b, keepEntry).Same()
			require.True(t, same && reached, "seed %d from %d", seed, from)
		}
	}
	require.NotZero(t, snapshots)
	require.NotZero(t, bases)
	require.NotZero(t, none)
	t.Logf("through snapshots %d, through bases %d, without a base %d", snapshots, bases, none)
}

// A Scan accepts exactly the Base records that World.Apply accepts, provided that it has read enough of
// the shard to check them.
func TestScanAndApplyAgreeOnWhichBasesAreValid(t *testing.T) {
	for seed := range uint64(300) {
		s := newShard(t)
		r := rand.New(rand.NewPCG(seed, 8))
		type taken struct{ offset, seen int64 }
		var valid []taken
		for range 30 {
			s.next += int64(r.IntN(2))
			switch r.IntN(4) {
			case 0:
				s.foreign()
			case 1:
				s.probe()
			default:
				seen := s.next - 1 - int64(r.IntN(5)) + int64(r.IntN(2))
				if o := s.base(seen); hasEvent(s.events, lease.Rebased) {
					valid = append(valid, taken{o, seen})
				}
			}
		}
		for from := int64(1); from < s.next; from++ {
			want := int64(-1)
			for _, v := range valid {
				if v.offset >= from && v.seen+1 >= from {
					want = v.offset
				}
			}
			b, ok := s.scan(from).Base()
			require.Equal(t, want >= 0, ok, "seed %d from %d", seed, from)
			if ok {
				require.Equal(t, want, b.From, "seed %d from %d", seed, from)
			}
		}
	}
}

// FuzzTake feeds arbitrary snapshot chunks to a Log and a Scan. Neither may panic or exceed its memory
// limits, and the Scan must not return a base without a world state.
func FuzzTake(f *testing.F) {
	f.Add([]byte{1, 2, 3, 4, 5, 6, 7, 8, 9})
	s := newShard(nil)
	s.join("a")
	s.log.Own(id("a"))
	s.announce("a")
	f.Add(append([]byte{0xff}, s.log.TakeSnapshot()[0].Snapshot.Chunk...))
	f.Fuzz(func(t *testing.T, data []byte) {
		s := newShard(nil)
		sc := NewScan(coordination, 1)
		s.join("a")
		s.log.Own(id("a"))
		n := func(limit int) int {
			if len(data) == 0 {
				return 0
			}
			b := data[0]
			data = data[1:]
			return int(b) % limit
		}
		for len(data) > 0 && s.next < 300 {
			rec := lease.Record{Kind: lease.KindSnapshot, Instance: id("a"), Seq: uint64(n(200))}
			switch n(5) {
			case 0:
				rec.Kind = lease.Kind(n(14))
				rec.Heartbeat = lease.Heartbeat{P: int64(n(256)) - 1, Hash: uint64(n(3)), Announces: true}
				rec.Base = lease.Base{Seen: int64(n(256)) - 2, TokenBase: int64(n(3)) - 1}
				rec.Probe.WantsBase = n(2) == 0
			case 1:
				s.announce("a")
				for _, made := range rechunk(s.log.TakeSnapshot(), 1+n(200)) {
					s.append(made)
				}
				continue
			default:
				rec.Snapshot = lease.Snapshot{
					Upto: int64(n(256)) - 1, Author: id("a"), Index: uint32(n(8)), Count: uint32(n(256)),
				}
				size := n(60)
				size = min(size, len(data))
				rec.Snapshot.Chunk, data = data[:size], data[size:]
				if rec.Snapshot.Count == 255 {
					rec.Snapshot.Count = 1 << 31
				}
				if len(s.log.snapshots.announcements) > 0 && size%3 == 0 {
					rec.Snapshot.Upto = s.log.snapshots.announcements[0].offset
				}
			}
			s.append(rec)
			e := s.entries[len(s.entries)-1]
			sc.Add(&e.rec, e.value)
			for _, a := range []*assembler{&s.log.snapshots.chunks, &sc.chunks} {
				if a.pending > maxPending || len(a.open) > maxOpen || len(s.log.snapshots.announcements) > maxAnnouncements {
					t.Fatal("the retained chunks or announcements exceed their limits")
				}
			}
			s.log.SnapshotOverdue(time.Duration(s.next)*time.Second, time.Second)
		}
		if b, ok := sc.Base(); ok && b.World == nil {
			t.Fatal("a base without a world")
		}
	})
}
