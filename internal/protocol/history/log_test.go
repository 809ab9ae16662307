package history

import (
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var coordination = lease.TopicID{0xc0}

func id(name string) (i lease.InstanceID) { copy(i[:], name); return i }

// entry is one of the group's records in the coordination topic, decoded and raw.
type entry struct {
	rec   lease.Record
	value []byte
}

// shard simulates one partition of the coordination topic. Its field log is the Log of a reader that
// applies every record as it is written.
type shard struct {
	t       *testing.T
	entries []entry
	next    int64
	seqs    map[string]uint64
	log     *Log
	events  []lease.Event // the events of the latest record
	outcome Outcome       // the outcome of the latest record
}

func newShard(t *testing.T) *shard {
	return &shard{t: t, seqs: map[string]uint64{}, log: NewLog(emptyBase(coordination, 0))}
}

// write appends a record by a named instance.
func (s *shard) write(author string, rec lease.Record) int64 {
	s.seqs[author]++
	rec.Instance, rec.Seq = id(author), s.seqs[author]
	return s.append(rec)
}

// append appends a record without filling in its author or sequence number. The raw value is a few
// bytes derived from the record's kind and sequence number.
func (s *shard) append(rec lease.Record) int64 {
	rec.Offset, rec.Timestamp = s.next, 1_000_000+s.next
	if rec.Version == 0 {
		rec.Version = lease.WireVersion
	}
	s.next++
	e := entry{rec, binary.BigEndian.AppendUint64([]byte{0, 2, byte(rec.Kind)}, rec.Seq)}
	s.entries = append(s.entries, e)
	if s.log != nil {
		s.events, s.outcome = s.log.Take(&e.rec, e.value, nil)
	}
	return rec.Offset
}

func (s *shard) join(name string) int64 {
	return s.write(name, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
		Client: name, TTL: 10 * time.Second, TopicID: coordination, MaxVersion: 2, TokenBase: 1 << 40,
		Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 100}}}},
	}})
}

func (s *shard) claim(name string, parts ...int32) int64 {
	var keys []lease.Key
	for _, p := range parts {
		keys = append(keys, lease.Key{Topic: "t", Partition: p})
	}
	return s.write(name, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
}

// heartbeat writes a heartbeat that carries the latest offset and rolling hash of s.log.
func (s *shard) heartbeat(name string) int64 {
	p, hash := s.log.Position()
	return s.heartbeatAt(name, p, hash)
}

func (s *shard) heartbeatAt(name string, p int64, hash uint64) int64 {
	return s.write(name, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: p, Hash: hash}})
}

func (s *shard) announce(name string) int64 {
	p, hash := s.log.Position()
	return s.write(name, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: p, Hash: hash, Announces: true}})
}

// snapshot announces a snapshot and writes it, in chunks of the given size.
func (s *shard) snapshot(name string, size int) (upto int64) {
	s.log.Own(id(name))
	upto = s.announce(name)
	s.log.Disown(id(name))
	for _, rec := range rechunk(s.log.TakeSnapshot(), size) {
		s.append(rec)
	}
	return upto
}

// rechunk splits a snapshot again, into chunks of the given size.
func rechunk(records []lease.Record, size int) []lease.Record {
	var payload []byte
	for _, r := range records {
		payload = append(payload, r.Snapshot.Chunk...)
	}
	count := (len(payload) + size - 1) / size
	var cut []lease.Record
	for i := range count {
		r := records[0]
		r.Snapshot.Index, r.Snapshot.Count = uint32(i), uint32(count)
		r.Snapshot.Chunk = payload[i*size : min(len(payload), (i+1)*size)]
		cut = append(cut, r)
	}
	return cut
}

func (s *shard) foreign() int64 { return s.append(lease.Record{Kind: lease.Foreign}) }

func (s *shard) probe() int64 {
	return s.append(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: 7, WantsBase: true}})
}

func (s *shard) base(seen int64) int64 {
	return s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: seen, TokenBase: 5 << 40}})
}

// scan returns a Scan that has read the shard starting at offset from.
func (s *shard) scan(from int64) *Scan {
	sc := NewScan(coordination, from)
	for _, e := range s.entries {
		if e.rec.Offset >= from {
			sc.Add(&e.rec, e.value)
		}
	}
	return sc
}

// follow returns a Log that has read the shard starting at base b.
func (s *shard) follow(b Base) *Log {
	l := NewLog(b)
	for _, e := range s.entries {
		if e.rec.Offset >= b.From {
			l.Take(&e.rec, e.value, nil)
		}
	}
	return l
}

// assertSameWorldAndHash checks that two Logs have the same world state, offset and rolling hash.
func assertSameWorldAndHash(t *testing.T, want, got *Log, msg ...any) {
	t.Helper()
	assert.Equal(t, want.World().AppendBinary(nil), got.World().AppendBinary(nil), msg...)
	assert.Equal(t, want.World().Digest(), got.World().Digest(), msg...)
	p, hash := want.Position()
	q, other := got.Position()
	assert.Equal(t, p, q, msg...)
	assert.Equal(t, hash, other, msg...)
}

func TestEveryRecordExceptAProbeChangesTheRollingHash(t *testing.T) {
	s := newShard(t)
	s.join("a")
	seen := map[uint64]bool{}
	for _, write := range []func() int64{
		func() int64 { return s.heartbeat("a") }, s.foreign,
		func() int64 { return s.heartbeat("nobody") },
		func() int64 { return s.append(lease.Record{Kind: lease.KindSnapshot}) },
		func() int64 { return s.append(lease.Record{Kind: lease.KindNewer}) },
		func() int64 { return s.base(0) },
	} {
		o := write()
		p, hash := s.log.Position()
		assert.Equal(t, o, p)
		assert.False(t, seen[hash])
		seen[hash] = true
	}
	p, hash := s.log.Position()
	s.probe()
	q, same := s.log.Position()
	assert.Equal(t, p, q)
	assert.Equal(t, hash, same)
}

func TestRollingHashDependsOnOffsetOrderAndValue(t *testing.T) {
	assert.NotEqual(t, roll(1, 5, []byte("x")), roll(1, 6, []byte("x")))
	assert.NotEqual(t, roll(1, 4, []byte("x")), roll(1, 5, []byte("x")), "adjacent offsets must hash differently")
	assert.NotEqual(t, roll(1, 5, []byte("x")), roll(1, 5, []byte("y")))
	assert.NotEqual(t, roll(1, 5, []byte("x")), roll(2, 5, []byte("x")))
	assert.NotEqual(t, roll(1, 5, []byte{}), roll(1, 5, []byte{0}))
	assert.NotEqual(t, roll(1, 5, []byte("\xff\xff\xff\xff")), roll(1, 5, []byte("\xff\xff\xff\xff\x00")), "values with equal checksums but different lengths must hash differently")
	r := rand.New(rand.NewPCG(1, 1))
	seen := map[uint64]bool{}
	for range 100_000 {
		seen[roll(uint64(r.IntN(4)), int64(r.IntN(300)), []byte{byte(r.IntN(100))})] = true
	}
	assert.Greater(t, len(seen), 65_000, "too few distinct hashes for 120,000 possible inputs")
	ones := 0
	for hash := range seen {
		ones += bits.OnesCount64(hash)
	}
	assert.InDelta(t, 32, float64(ones)/float64(len(seen)), 0.1, "half of the bits are set")
}

func TestRecordAtAnAlreadyAppliedOffsetIsReportedAsARewind(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.probe()
	before := s.log.World().Digest()
	earlier := []lease.Event{{Kind: lease.Announced}}
	for _, back := range []int64{0, 1} {
		rec := lease.Record{Kind: lease.Foreign, Offset: back}
		events, outcome := s.log.Take(&rec, nil, earlier)
		assert.Equal(t, earlier, events, "a rewound record must append no events")
		assert.Equal(t, Rewound, outcome)
	}
	events, outcome := s.log.Take(&lease.Record{Kind: lease.KindProbe, Offset: 2}, nil, earlier)
	assert.Equal(t, earlier, events, "a Probe must append no events")
	assert.Equal(t, Fine, outcome)
	assert.Equal(t, before, s.log.World().Digest())
}

func TestReaderDetectsAHeartbeatWithADifferentRollingHash(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.join("b")
	p, hash := s.log.Position()
	s.foreign()
	q, _ := s.log.Position()
	s.heartbeatAt("a", p, hash)
	assert.Equal(t, Fine, s.outcome)
	s.heartbeatAt("a", p, hash+1)
	assert.Equal(t, HashDiffers, s.outcome, "another hash")
	s.probe()
	s.foreign()
	s.heartbeatAt("a", q+3, hash)
	assert.Equal(t, HashDiffers, s.outcome, "the heartbeat names an offset at which this reader has no hash")
	s.heartbeatAt("a", -1, 0)
	assert.Equal(t, Fine, s.outcome, "a heartbeat without a hash must not be compared")
	s.heartbeatAt("stranger", p, hash+1)
	assert.Equal(t, HashDiffers, s.outcome, "an unknown author's hash counts too: its Join may have replaced a record that the brokers lost")
	s.heartbeatAt("a", s.next+10, 3)
	assert.Equal(t, Fine, s.outcome, "a hash for a future offset must be ignored")
	s.heartbeatAt("a", s.next, 3)
	assert.Equal(t, Fine, s.outcome, "a hash for the heartbeat's own offset must be ignored")
}

func TestReaderIgnoresRollingHashesForOffsetsBelowItsBase(t *testing.T) {
	s := newShard(t)
	s.join("a")
	old, _ := s.log.Position()
	upto := s.snapshot("a", 50)
	sc := s.scan(2)
	b, ok := sc.Base()
	require.True(t, ok)
	l := s.follow(b)
	at := func(p int64, hash uint64) Outcome {
		s.seqs["a"]++
		rec := lease.Record{Kind: lease.KindHeartbeat, Offset: s.next, Instance: id("a"), Seq: s.seqs["a"], Heartbeat: lease.Heartbeat{P: p, Hash: hash}}
		s.next++
		_, outcome := l.Take(&rec, nil, nil)
		return outcome
	}
	assert.Equal(t, Fine, at(old, 12345))
	assert.Equal(t, HashDiffers, at(upto, b.Hash+1), "the hash at the base's own offset must be compared")
	assert.Equal(t, Fine, at(upto, b.Hash))
	w := lease.NewWorld(coordination)
	w.Apply(&lease.Record{Kind: lease.Foreign, Offset: 0}, nil)
	l = NewLog(Base{From: 1, World: w, Hash: 9})
	assert.Equal(t, HashDiffers, at(0, 8), "the hash of a base at offset 0 must be compared too")
	assert.Equal(t, Fine, at(0, 9))
}

func TestRollingHashesOfTheLatest4096OffsetsAreRemembered(t *testing.T) {
	var r ring
	r2 := rand.New(rand.NewPCG(5, 5))
	_, ok := r.find(0)
	assert.False(t, ok)
	_, ok = r.oldest()
	assert.False(t, ok)
	var all []int64
	o := int64(0)
	for i := range 20_000 {
		o += 1 + int64(r2.IntN(3))*int64(r2.IntN(5000))
		all = append(all, o)
		r.add(o, uint64(o)*3)
		if i%997 != 0 && i > 300 {
			continue
		}
		oldest, _ := r.oldest()
		assert.Equal(t, all[max(0, len(all)-len(r.entries))], oldest)
		assert.GreaterOrEqual(t, int(r.kept()), min(len(all), ringSize))
		for n, p := range all {
			hash, ok := r.find(p)
			if ok != (n >= len(all)-int(r.kept())) || ok && hash != uint64(p)*3 {
				t.Fatalf("entry %d of %d: found %v with the hash %d", n, len(all), ok, hash)
			}
			if _, ok = r.find(p + 1); ok && (n+1 == len(all) || all[n+1] != p+1) {
				t.Fatalf("found offset %d, which was never added", p+1)
			}
		}
	}
	assert.Len(t, r.entries, 4096, "the ring must not grow beyond 4096 entries")
	r.reset()
	_, ok = r.find(o)
	assert.False(t, ok)
}

func TestResetForgetsTheRollingHashesOfEarlierOffsets(t *testing.T) {
	var r ring
	for o := range int64(300) {
		r.add(o, 5)
	}
	r.reset()
	for i := range int64(300) {
		r.add(1000+2*i, uint64(i))
		for j := range i + 1 {
			hash, ok := r.find(1000 + 2*j)
			require.True(t, ok)
			require.Equal(t, uint64(j), hash)
			_, ok = r.find(1000 + 2*j + 1)
			require.False(t, ok)
		}
	}
	_, ok := r.find(299)
	assert.False(t, ok)
}

func TestRollingHashTableEvictsTheOldestEntryDespiteABucketCollision(t *testing.T) {
	var r ring
	for o := range int64(ringSize) {
		r.add(o, uint64(o))
	}
	next := int64(ringSize)
	for r.bucket(next) != r.bucket(0) {
		next++
	}
	r.add(next, 7)
	_, ok := r.find(0)
	assert.False(t, ok)
	hash, ok := r.find(next)
	assert.True(t, ok)
	assert.Equal(t, uint64(7), hash)
}

func TestRollingHashRestartsAtABase(t *testing.T) {
	s := newShard(t)
	s.join("a")
	s.claim("a", 1, 2)
	p, hash := s.log.Position()
	o := s.base(p)
	require.Equal(t, lease.Rebased, s.events[0].Kind)
	assert.Equal(t, int64(5<<40), s.log.World().TokenBase())
	other := newShard(t)
	other.next = o
	other.log = NewLog(emptyBase(coordination, o))
	other.base(p)
	s.seqs = map[string]uint64{}
	for _, sh := range []*shard{s, other} {
		sh.join("b")
	}
	assertSameWorldAndHash(t, s.log, other.log)
	s.heartbeatAt("b", p, hash+5)
	assert.Equal(t, Fine, s.outcome, "hashes from before the Base must be forgotten")
}
