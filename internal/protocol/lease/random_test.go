package lease

import (
	"math"
	"time"
)

// source generates records from bytes, which are random or come from the fuzzer. It consults the world
// state, so that the epochs, renewals and seqs in its records are often valid. It generates invalid
// ones too.
type source struct {
	bytes []byte
	seqs  map[InstanceID]uint64
}

var (
	someIDs    = []InstanceID{{'a'}, {'b'}, {'c'}, {'d'}, {'e'}, {}}
	someTopics = []string{"t", "u"}
	someKeys   = []Key{{"t", 0}, {"t", 1}, {"t", -1}, {"u", 0}, {"u", 2}, {"u", -1}, {"t", 5}}
	otherKeys  = []Key{{"", 0}, {"t", -2}, {"u", math.MaxInt32}}
)

func newSource(bytes []byte) *source { return &source{bytes: bytes, seqs: map[InstanceID]uint64{}} }

func (s *source) done() bool { return len(s.bytes) == 0 }

// n returns a number below limit, or 0 when the bytes are used up.
func (s *source) n(limit int) int {
	if len(s.bytes) == 0 {
		return 0
	}
	b := s.bytes[0]
	s.bytes = s.bytes[1:]
	return int(b) % limit
}

// oneIn returns true with a chance of one in the given number.
func (s *source) oneIn(in int) bool { return s.n(in) == in-1 }

func (s *source) pick[T any](from []T) T { return from[s.n(len(from))] }

func (s *source) key() Key {
	if s.oneIn(40) {
		return s.pick(otherKeys)
	}
	return s.pick(someKeys)
}

func (s *source) epoch(w *World, k Key) int64 {
	if s.oneIn(8) {
		return int64(s.n(256)) - 1
	}
	if _, l, ok := w.Conflict(k); ok {
		return l.Epoch
	}
	return NoEpoch
}

func (s *source) next() int64 {
	if s.oneIn(50) {
		return s.pick([]int64{-1, math.MinInt64, math.MaxInt64})
	}
	return int64(s.n(40))
}

func (s *source) topicID() TopicID {
	if s.oneIn(4) {
		return TopicID{byte(1 + s.n(7))}
	}
	return TopicID{byte(s.n(3))}
}

// record generates the next record to apply to w.
func (s *source) record(w *World) Record {
	r := Record{Offset: w.Last() + 1, Timestamp: 5, Version: 2, Kind: KindHeartbeat}
	switch {
	case s.oneIn(12):
		r.Offset += int64(s.n(9))
	case s.oneIn(60):
		r.Offset += EndedMemory - 2 + int64(s.n(5))
	case s.oneIn(60):
		r.Offset -= int64(s.n(9))
	}
	r.Kind = s.pick([]Kind{
		KindHeartbeat, KindHeartbeat, KindHeartbeat, KindClaim, KindClaim, KindRelease, KindRelease, KindJoin, KindJoin,
		KindDirective, KindEvict, KindEvict, KindLeave, KindClaim, Foreign, KindNewer, KindSnapshot, KindProbe, KindBase,
	})
	if r.Kind == KindBase && !s.oneIn(6) {
		r.Kind = KindJoin
	}
	s.author(&r, w)
	switch r.Kind {
	case KindJoin:
		s.join(&r.Join)
	case KindHeartbeat:
		r.Heartbeat = Heartbeat{Load: Load{int64(s.n(3)), int64(s.n(3))}, Announces: s.oneIn(20)}
		for range s.n(4) {
			k := s.heldKey(w, r.Instance)
			if k.Partition == WholeTopic && !s.oneIn(8) {
				k.Partition = int32(s.n(3))
			}
			tp := TopicProgress{Topic: k.Topic, TopicID: s.topicID()}
			for range 1 + s.n(2) {
				tp.Partitions, tp.Epochs, tp.Next = append(tp.Partitions, max(-1, k.Partition)), append(tp.Epochs, s.epoch(w, k)), append(tp.Next, s.next())
				k.Partition = int32(s.n(3))
			}
			if s.oneIn(40) {
				tp.Next = tp.Next[1:]
			}
			r.Heartbeat.Topics = append(r.Heartbeat.Topics, tp)
		}
	case KindClaim:
		r.Claim.Atomic = s.oneIn(3)
		for range 1 + s.n(4) {
			r.Claim.Keys = append(r.Claim.Keys, s.key())
		}
	case KindRelease, KindLeave:
		s.release(&r, w)
	case KindEvict:
		takeover := s.oneIn(2)
		r.Evict.Takeover = takeover || s.oneIn(4)
		for range 1 + s.n(2) {
			t := Target{Instance: s.pick(someIDs), Renewed: int64(s.n(256))}
			if takeover {
				t.Instance, _ = takeoverPair(w)
			}
			if in := w.Instance(t.Instance); in != nil && !s.oneIn(4) {
				t.Renewed = in.Renewed
			}
			r.Evict.Targets = append(r.Evict.Targets, t)
		}
	case KindDirective:
		k := s.key()
		r.Directive = Directive{Kind: DirectiveKind(s.n(8)/7) ^ Seek, Key: k, TopicID: s.topicID(), Next: s.next(), Epoch: NoEpoch}
		if s.oneIn(2) {
			r.Directive.Epoch = s.epoch(w, k)
		}
	case KindBase:
		r.Base = Base{Seen: r.Offset - 1 - int64(s.n(3)) + int64(s.n(3)), TokenBase: s.pick([]int64{0, 77, 1 << 61, 1 << 62, -1})}
	}
	return r
}

// alive returns the given instance, unless it has left the group or been evicted. It then tries a few
// random instances instead.
func (s *source) alive(w *World, first InstanceID) InstanceID {
	for range 5 {
		if in := w.Instance(first); in == nil || in.Status == Alive {
			break
		}
		first = s.pick(someIDs)
	}
	return first
}

// heldKey usually returns a partition or topic that the instance holds.
func (s *source) heldKey(w *World, by InstanceID) Key {
	k := s.key()
	if n := w.HeldCount(by); n > 0 && !s.oneIn(4) {
		n = s.n(n)
		for held := range w.HeldBy(by) {
			if k = held; n == 0 {
				break
			}
			n--
		}
	}
	return k
}

// takeoverPair returns an instance that has been silent since another one joined with the same client
// ID, and that newer instance.
func takeoverPair(w *World) (target, newer InstanceID) {
	for t := range w.Instances() {
		for a := range w.Instances() {
			if t.Client == a.Client && t.Renewed < a.FirstJoin && t.Status == Alive && a.Status == Alive {
				target, newer = t.ID, a.ID
			}
		}
	}
	return target, newer
}

func (s *source) author(r *Record, w *World) {
	r.Instance = s.pick(someIDs)
	if _, a := takeoverPair(w); r.Kind == KindEvict && !a.IsZero() && s.oneIn(2) {
		r.Instance = a
	} else if !s.oneIn(8) {
		r.Instance = s.alive(w, r.Instance)
	}
	seq := s.seqs[r.Instance] + 1
	in := w.Instance(r.Instance)
	switch {
	case in == nil && !s.oneIn(8):
		r.Kind, seq = KindJoin, 1
	case s.oneIn(20):
		seq = uint64(s.n(6))
	case s.oneIn(80):
		seq += s.pick([]uint64{1<<32 - 1, 1 << 32, math.MaxUint64 - seq})
	}
	s.seqs[r.Instance] = seq
	if in != nil && seq > in.Seq && seq-in.Seq > MaxSeqJump {
		s.seqs[r.Instance] = in.Seq
	}
	r.Seq = seq
}

func (s *source) join(j *Join) {
	*j = Join{
		Client: s.pick([]string{"x", "y", "z"}), Host: "h", TTL: time.Duration(s.n(50)) * time.Second,
		MaxVersion: s.pick([]uint8{2, 2, 3, 0, 255}), TokenBase: s.pick([]int64{0, 5, 9}),
	}
	if s.oneIn(30) {
		j.TokenBase = s.pick([]int64{-1, 1 << 62, 1<<62 - 1})
	}
	if s.oneIn(20) {
		j.TopicID = TopicID{1}
	}
	for range s.n(3) {
		in := Interest{Whole: s.oneIn(2), Greedy: s.oneIn(2), Max: int32(s.n(3)), Weight: int32(s.n(3))}
		for range s.n(3) {
			in.Topics = append(in.Topics, TopicInterest{s.pick(someTopics), int32(s.n(6)), 0})
		}
		j.Interests = append(j.Interests, in)
	}
	for range s.n(2) {
		j.Pinned = append(j.Pinned, s.pick(someKeys))
	}
}

func (s *source) release(r *Record, w *World) {
	r.Release = Release{Successor: s.pick(someIDs), Unfit: s.oneIn(3)}
	if s.oneIn(3) {
		r.Release.Successor = InstanceID{}
	} else if !s.oneIn(3) {
		r.Release.Successor = s.alive(w, r.Release.Successor)
	}
	r.Leave = Leave{Keep: s.oneIn(2), Grace: time.Duration(s.n(100)) * time.Minute}
	topic := s.topicID()
	for range s.n(4) {
		k := s.heldKey(w, r.Instance)
		rk := ReleasedKey{Key: k, Epoch: s.epoch(w, k), TopicID: topic}
		if s.oneIn(8) {
			rk.TopicID = s.topicID()
		}
		for i := range s.n(3) {
			rk.Partitions, rk.Next = append(rk.Partitions, max(-1, k.Partition)+int32(i)), append(rk.Next, s.next())
		}
		if s.oneIn(40) {
			rk.Next = append(rk.Next, 3)
		}
		r.Release.Keys = append(r.Release.Keys, rk)
	}
}
