package audit

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var coordination = lease.TopicID{0xc0}

// script writes a group's records to a simulated coordination topic, and audits each one as it is
// written. Instances are named by a letter, and their sequence numbers are assigned automatically.
type script struct {
	t    *testing.T
	a    *Audit
	next int64
	seqs map[string]uint64
	log  *history.Log // what a correct member has applied, for hashes and snapshots
	last *Entry
}

func newScript(t *testing.T) *script {
	return &script{t: t, a: New(&history.Base{World: lease.NewWorld(coordination)}), seqs: map[string]uint64{},
		log: history.NewLog(history.Base{World: lease.NewWorld(coordination)})}
}

func id(name string) (i lease.InstanceID) {
	copy(i[:], name)
	return i
}

func key(text string) lease.Key {
	topic, p, found := strings.Cut(text, "/")
	k := lease.Key{Topic: topic, Partition: lease.WholeTopic}
	if found {
		if _, err := fmt.Sscan(p, &k.Partition); err != nil {
			panic(err)
		}
	}
	return k
}

// append audits a record without filling in its author or sequence number, and returns its offset.
func (s *script) append(rec lease.Record) int64 {
	s.t.Helper()
	rec.Offset, rec.Version = s.next, lease.WireVersion
	s.next++
	honest := rec
	s.log.Take(&honest, []byte{byte(rec.Offset)}, nil)
	s.last = s.a.Take(Message{Record: &rec, Value: []byte{byte(rec.Offset)}})
	return rec.Offset
}

func (s *script) write(author string, rec lease.Record) int64 {
	s.t.Helper()
	s.seqs[author]++
	rec.Instance, rec.Seq = id(author), s.seqs[author]
	return s.append(rec)
}

func (s *script) join(names ...string) {
	s.t.Helper()
	for _, n := range names {
		s.write(n, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "client-" + n, Host: "host", TTL: 10 * time.Second, TopicID: coordination, MaxVersion: 2, TokenBase: 1 << 20}})
	}
}

func (s *script) claim(author string, keys ...string) int64 {
	s.t.Helper()
	var ks []lease.Key
	for _, k := range keys {
		ks = append(ks, key(k))
	}
	return s.write(author, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: ks}})
}

// progress writes a heartbeat that reports a committed offset for one partition.
func (s *script) progress(author, k string, epoch, next int64) int64 {
	s.t.Helper()
	return s.write(author, progress(k, epoch, next))
}

func progress(k string, epoch, next int64) lease.Record {
	return lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
		Topic: key(k).Topic, Partitions: []int32{key(k).Partition}, Epochs: []int64{epoch}, Next: []int64{next},
	}}}}
}

func releaseRecord(k string, epoch int64) lease.Record {
	return lease.Record{Kind: lease.KindRelease, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: key(k), Epoch: epoch}}}}
}

func (s *script) evict(author, target string) {
	s.t.Helper()
	s.write(author, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: id(target), Renewed: s.a.World().Instance(id(target)).Renewed}}}})
}

func (s *script) seek(author, k string, next int64) int64 {
	s.t.Helper()
	return s.write(author, lease.Record{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: key(k), Next: next, Epoch: lease.NoEpoch}})
}

// requireFinding requires that the latest record has exactly one finding, with the given kind and text.
func (s *script) requireFinding(kind FindingKind, text string) {
	s.t.Helper()
	require.Len(s.t, s.last.Findings, 1, "%v", s.last.Findings)
	require.Equal(s.t, kind, s.last.Findings[0].Kind)
	require.Contains(s.t, s.last.Findings[0].String(), kind.String()+": ")
	require.Contains(s.t, s.last.Findings[0].Text, text)
}

func (s *script) requireNoFindings() {
	s.t.Helper()
	require.Empty(s.t, s.last.Findings)
}

// TestAuditReportsInvalidRecords has one case for each way in which a record can violate the protocol.
func TestAuditReportsInvalidRecords(t *testing.T) {
	for name, c := range map[string]func(s *script, e int64){ // a owns t/0 with epoch e and committed offset 10; b owns t/1
		"heartbeat with another member's epoch": func(s *script, e int64) {
			s.progress("b", "t/0", e, 20)
			s.requireFinding(TwoOwners, "client-b (62000000) acts as the owner of t/0 under epoch 2, which it was never granted; client-a (61000000) owns t/0 under epoch 2")
		},
		"heartbeat with an epoch that its author was never granted": func(s *script, e int64) {
			s.progress("a", "t/0", e+1, 20)
			s.requireFinding(TwoOwners, "never granted")
		},
		"heartbeat with a future epoch": func(s *script, e int64) {
			s.progress("a", "t/0", 1000, 20)
			s.requireFinding(TwoOwners, "never granted")
		},
		"heartbeat for a partition without an owner": func(s *script, e int64) {
			s.progress("a", "t/7", e, 20)
			s.requireFinding(TwoOwners, "it has no owner")
		},
		"Release of another member's partition": func(s *script, e int64) {
			s.write("b", releaseRecord("t/0", e))
			s.requireFinding(TwoOwners, "never granted")
		},
		"Leave that releases another member's partition": func(s *script, e int64) {
			rec := releaseRecord("t/0", e)
			rec.Kind = lease.KindLeave
			s.write("b", rec)
			s.requireFinding(TwoOwners, "never granted")
		},
		"Seek that names the epoch of another partition": func(s *script, e int64) {
			s.write("b", lease.Record{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: key("t/0"), Next: 1, Epoch: e + 1}})
			s.requireFinding(TwoOwners, "never granted")
		},
		"Release of a whole topic that the author never claimed": func(s *script, e int64) {
			s.write("b", releaseRecord("t", e))
			s.requireFinding(TwoOwners, "t (whole)")
		},
		"heartbeat that lowers the committed offset": func(s *script, e int64) {
			s.progress("a", "t/0", e, 9)
			s.requireFinding(Regression, "t/0 goes back to 9 under epoch 2, but the committed offset is 10")
		},
		"Release that lowers the committed offset": func(s *script, e int64) {
			rec := releaseRecord("t/0", e)
			rec.Release.Keys[0].Partitions, rec.Release.Keys[0].Next = []int32{0}, []int64{4}
			s.write("a", rec)
			s.requireFinding(Regression, "t/0 goes back to 4")
		},
		"heartbeat that returns to an older epoch": func(s *script, e int64) {
			s.progress("a", "t/0", s.seek("b", "t/0", 3), 4)
			s.requireNoFindings()
			s.progress("a", "t/0", e, 20)
			s.requireFinding(Regression, "goes back to epoch 2 of t/0")
		},
		"Base that lowers the fencing tokens": func(s *script, e int64) {
			s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: s.next - 1, TokenBase: 5}})
			s.requireFinding(Regression, "fencing tokens continue at")
		},
		"heartbeat with the hash of a different history": func(s *script, e int64) {
			s.write("a", lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: 3, Hash: 77}})
			s.requireFinding(Disagreement, "a different history up to offset 3")
		},
		"undecodable record": func(s *script, e int64) {
			s.append(lease.Record{Kind: lease.Foreign})
			s.requireFinding(Foreign, "a message of 1 bytes that cannot be read")
		},
		"an author that never joined": func(s *script, e int64) {
			s.progress("x", "t/0", e, 20)
			s.requireFinding(Foreign, "78000000 has never joined")
		},
		"first Join with a seq above 1": func(s *script, e int64) {
			s.seqs["x"] = 4
			s.join("x")
			s.requireFinding(Foreign, "has never joined")
		},
		"newer wire version from an author that never joined": func(s *script, e int64) {
			s.write("x", lease.Record{Kind: lease.KindNewer})
			s.requireFinding(Foreign, "never joined, uses protocol version")
		},
		"implausible jump in seq": func(s *script, e int64) {
			s.seqs["a"] += maxPlausibleSeqJump + 1
			s.progress("a", "t/0", e, 20)
			s.requireFinding(Foreign, "seq jumps from 3 to 1048581")
		},
		"jump in seq that Apply rejects": func(s *script, e int64) {
			s.seqs["a"] += 1 << 40
			s.progress("a", "t/0", e, 20)
			s.requireFinding(Foreign, "seq jumps from 3 to")
		},
		"token base out of range": func(s *script, e int64) {
			s.write("x", lease.Record{Kind: lease.KindJoin, Join: lease.Join{TokenBase: lease.MaxTokenBase}})
			s.requireFinding(Foreign, "invalid field values")
		},
		"unannounced snapshot": func(s *script, e int64) {
			s.append(lease.Record{Kind: lease.KindSnapshot, Snapshot: lease.Snapshot{Upto: 3, Author: id("a"), Count: 1, Chunk: []byte("junk")}})
			s.requireFinding(Foreign, "a snapshot of offset 3 that client-a (61000000) has not announced")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			s.join("a", "b")
			e := s.claim("a", "t/0")
			s.claim("b", "t/1")
			s.progress("a", "t/0", e, 10)
			s.requireNoFindings()
			c(s, e)
		})
	}
}

// TestAuditAcceptsLateAndDuplicateRecords has one case for each way in which a record of a correct
// member can have no effect, or look suspicious. None of them may produce a finding.
func TestAuditAcceptsLateAndDuplicateRecords(t *testing.T) {
	for name, c := range map[string]func(s *script, e int64){
		"heartbeat from an owner that has not read its eviction": func(s *script, e int64) {
			s.evict("b", "a")
			s.progress("a", "t/0", e, 20)
		},
		"heartbeat from an owner that was evicted long ago": func(s *script, e int64) {
			s.evict("b", "a")
			for s.next < 2*lease.EndedMemory { // the world state forgets the evicted instance, but the audit does not
				s.next += lease.EndedMemory / 2
				s.write("b", lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1}})
			}
			s.progress("a", "t/0", e, 20)
		},
		"heartbeat from an owner that has not read a Seek": func(s *script, e int64) {
			s.seek("b", "t/0", 3)
			s.progress("a", "t/0", e, 20)
		},
		"heartbeat from an owner that has not read a Seek of the whole topic": func(s *script, e int64) {
			s.seek("b", "t", 3)
			s.progress("a", "t/0", e, 20)
		},
		"heartbeat for a partition that its author has released": func(s *script, e int64) {
			s.write("a", releaseRecord("t/0", e))
			s.claim("b", "t/0")
			s.progress("a", "t/0", e, 20)
		},
		"duplicate record": func(s *script, e int64) {
			s.seqs["a"]--
			s.progress("a", "t/0", e, 10)
		},
		"unchanged offset": func(s *script, e int64) { s.progress("a", "t/0", e, 10) },
		"record that arrives after a later one": func(s *script, e int64) {
			s.progress("a", "t/0", e, 30)
			s.seqs["a"] -= 2
			s.progress("a", "t/0", e, 5)
		},
		"lower offset after a change of subscription": func(s *script, e int64) {
			s.write("a", lease.Record{Kind: lease.KindJoin, Join: lease.Join{TopicID: coordination}})
			s.progress("a", "t/0", e, 8)
		},
		"a claim that is refused": func(s *script, e int64) { s.claim("b", "t/0") },
		"an eviction that is too late": func(s *script, e int64) {
			s.write("b", lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: id("a"), Renewed: 0}}}})
		},
		"Join for a deleted coordination topic": func(s *script, e int64) {
			s.write("x", lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "x", TopicID: lease.TopicID{1}}})
		},
		"a base that comes too late": func(s *script, e int64) {
			s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: 2, TokenBase: 5}})
		},
		"heartbeat from an instance that joined before a Base": func(s *script, e int64) {
			s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: s.next - 1, TokenBase: 1 << 40}})
			s.progress("a", "t/0", e, 20)
		},
		"a recreated topic": func(s *script, e int64) {
			for topic := range byte(2) {
				rec := progress("t/0", e, 30-10*int64(topic))
				rec.Heartbeat.Topics[0].TopicID = lease.TopicID{topic + 1}
				s.write("a", rec)
			}
		},
		"a probe": func(s *script, e int64) { s.append(lease.Record{Kind: lease.KindProbe}) },
		"a gap in seq": func(s *script, e int64) {
			s.seqs["a"] += 5000
			s.progress("a", "t/0", e, 20)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			s.join("a", "b")
			e := s.claim("a", "t/0")
			s.progress("a", "t/0", e, 10)
			c(s, e)
			s.requireNoFindings()
		})
	}
}

// snapshot makes instance "a" announce a snapshot, and returns the chunks that a correct author would write.
func (s *script) snapshot() []lease.Record {
	s.t.Helper()
	s.log.Own(id("a"))
	s.write("a", lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{P: -1, Announces: true}})
	records := s.log.TakeSnapshot()
	require.Len(s.t, records, 1)
	return records
}

func TestAuditChecksSnapshots(t *testing.T) {
	begin := func(t *testing.T) *script {
		s := newScript(t)
		s.join("a", "b")
		s.claim("a", "t/0")
		s.claim("b", "t/1")
		return s
	}
	t.Run("correct snapshot, written twice", func(t *testing.T) {
		s := begin(t)
		rec := s.snapshot()[0]
		for range 2 {
			s.append(rec)
			s.requireNoFindings()
		}
	})
	t.Run("snapshot of a different history", func(t *testing.T) {
		s := begin(t)
		rec := s.snapshot()[0]
		rec.Snapshot.Chunk[0] ^= 1 // the hash
		s.append(rec)
		s.requireFinding(Disagreement, "differs from the replayed world state")
	})
	t.Run("truncated snapshot", func(t *testing.T) {
		s := begin(t)
		rec := s.snapshot()[0]
		rec.Snapshot.Chunk = rec.Snapshot.Chunk[:len(rec.Snapshot.Chunk)/2]
		s.append(rec)
		s.requireFinding(Disagreement, "differs from the replayed world state")
	})
	t.Run("partition with two owners", func(t *testing.T) {
		s := begin(t)
		rec := s.snapshot()[0]
		at := strings.LastIndex(string(rec.Snapshot.Chunk), "t\x02") // the topic's name, then its two entries, each of which starts with its partition
		require.Positive(t, at)
		second := len(rec.Snapshot.Chunk) - 4 // partition 1, flags, owner, epoch
		require.EqualValues(t, 2, rec.Snapshot.Chunk[second])
		rec.Snapshot.Chunk[second] = 1 // now partition 0 appears twice
		s.append(rec)
		s.requireFinding(TwoOwners, "t/0 is there twice")
	})
	t.Run("whole topic held along with one of its partitions", func(t *testing.T) {
		s := begin(t)
		rec := s.snapshot()[0]
		first := len(rec.Snapshot.Chunk) - 8
		require.EqualValues(t, 1, rec.Snapshot.Chunk[first])
		rec.Snapshot.Chunk[first] = 0 // the whole topic
		s.append(rec)
		s.requireFinding(TwoOwners, "held beside a conflicting key")
	})
}

func TestAuditAllowsForRecordsThatRetentionHasDeleted(t *testing.T) {
	full := newScript(t)
	full.join("a", "b")
	e := full.claim("a", "t/0")
	rec := full.snapshot()[0]
	from := full.next
	full.append(rec)
	scan := history.NewScan(coordination, from)
	rec.Offset = from
	scan.Add(&rec, nil)
	base, ok := scan.Base()
	require.True(t, ok)

	s := newScript(t)
	s.a, s.next, s.seqs = New(&base), from-1, full.seqs
	s.write("a", lease.Record{Kind: lease.KindHeartbeat})
	assert.False(t, s.last.Judged, "a record before the base must not be checked")
	s.next, s.seqs["a"] = from, s.seqs["a"]-1
	s.append(rec)
	s.requireNoFindings()
	s.progress("a", "t/0", e, 10)
	require.True(t, s.last.Judged)
	s.requireNoFindings()
	s.progress("gone", "t/0", 1, 10) // this instance may have joined and left in the records that retention deleted
	s.requireNoFindings()
	s.progress("b", "t/0", 1, 10) // b may have claimed t/0 in the records that retention deleted
	s.requireNoFindings()
	s.progress("b", "t/0", s.next-1, 10)
	s.requireFinding(TwoOwners, "never granted")
	s.next += lease.EndedMemory
	s.progress("gone", "t/0", 1, 10) // too late to come from an instance whose Join retention deleted
	s.requireFinding(Foreign, "has never joined")

	noBase := newScript(t)
	noBase.a = New(nil)
	noBase.join("a")
	assert.False(t, noBase.last.Judged)
	assert.Nil(t, noBase.a.World())
	assert.Equal(t, "client-a", noBase.last.Client)
	assert.Empty(t, noBase.last.Effects)
	noBase.append(lease.Record{Kind: lease.Foreign})
	noBase.requireFinding(Foreign, "cannot be read")
}

func TestAuditStopsCheckingAfterANewerWireVersion(t *testing.T) {
	s := newScript(t)
	s.join("a", "b")
	s.write("a", lease.Record{Kind: lease.KindNewer})
	s.requireNoFindings()
	assert.Contains(t, s.last.Effects[0], "use a newer program")
	s.progress("b", "t/0", 1, 10)
	s.requireNoFindings()
	assert.False(t, s.last.Judged)
}

func TestAuditDescribesRecordsAndTheirEffects(t *testing.T) {
	s := newScript(t)
	assertEntry := func(kind, text string, effects ...string) {
		t.Helper()
		assert.Equal(t, kind, s.last.Kind)
		assert.Equal(t, text, s.last.Text)
		assert.Equal(t, effects, append([]string(nil), s.last.Effects...))
		s.requireNoFindings()
	}
	const a, b = "client-a (61000000)", "client-b (62000000)"
	s.write("a", lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "client-a", Host: "h", TTL: time.Second, TopicID: coordination, Interests: []lease.Interest{
		{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 9}}, Whole: true, Greedy: true, Max: 2, Weight: 3}}, Pinned: []lease.Key{key("u/1")}}})
	assertEntry("join", a+" joins from h with a lease of 1s, subscribed to t (9 partitions) as whole topics, greedy, at most 2, weight 3; keeps u/1 (claimed manually, or reserved for a restart)", a+" is a member")
	s.write("a", lease.Record{Kind: lease.KindJoin, Join: lease.Join{TopicID: coordination}})
	assertEntry("join", a+" changes its subscription: nothing", "subscription updated")
	s.join("b")
	e := s.claim("a", "t/0", "t/1", "t/2", "t/3", "t/4", "t/5", "t/6", "t/7", "t/8", "t/9")
	assertEntry("claim", a+" claims t/0-9", "granted to "+a+": t/0-9")
	s.claim("b", "t/0", "u")
	assertEntry("claim", b+" claims t/0, u (whole)", "refused, owned by "+a+": t/0", "granted to "+b+": u (whole)")
	rec := progress("t/0", e, 5)
	rec.Heartbeat.Load = lease.Load{InFlight: 2, Lag: 40}
	s.write("a", rec)
	assertEntry("heartbeat", "heartbeat of "+a+": t/0 at 5; 2 in flight, lag 40", "committed: t/0 at 5")
	rec = releaseRecord("t/0", e)
	rec.Release.Keys[0].Partitions, rec.Release.Keys[0].Next = []int32{0}, []int64{7}
	rec.Release.Successor, rec.Release.Unfit = id("b"), true
	s.write("a", rec)
	assertEntry("release", a+" releases t/0 at 7 (cannot keep up) to "+b, "committed: t/0 at 7", "handed over to "+b+": t/0", a+" is avoided as the owner of: t/0")
	s.write("a", releaseRecord("t/1", e))
	assertEntry("release", a+" releases t/1", "released: t/1")
	s.seek("a", "t/0", 3)
	assertEntry("directive", a+" seeks t/0 to offset 3", "offset set, "+b+" restarts there: t/0 to 3")
	s.seek("a", "t/1", 4)
	assertEntry("directive", a+" seeks t/1 to offset 4", "offset set, no owner: t/1 to 4")
	s.write("b", lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: id("a"), Renewed: 1}}}})
	assertEntry("evict", b+" evicts: "+a+", silent since offset 1", a+" is not evicted: it has renewed its lease")
	s.write("b", lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true, Grace: time.Minute}})
	assertEntry("leave", b+" leaves for a restart, reserving its partitions for 1m0s", b+" has stopped: its partitions are reserved for the same client ID")
	s.write("c", lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "client-b", TopicID: coordination, TTL: time.Second}})
	s.claim("c", "t/0")
	assertEntry("claim", "client-b (63000000) claims t/0", "granted to client-b (63000000), from its previous instance 62000000: t/0")
	s.progress("b", "t/0", e, 9)
	assertEntry("heartbeat", "heartbeat of "+b+": t/0 at 9", "ignored: the author had stopped for a restart")
	s.append(lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{WantsBase: true}})
	assertEntry("probe", "a starting worker requests a snapshot")
	s.append(lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: 1}})
	assertEntry("base", "history reset by a worker that has read up to offset 1", "ignored: the author had not read all earlier records")
	s.a.Take(Message{Record: &lease.Record{Kind: lease.Foreign, Offset: s.next}, Value: []byte("Heartbeat/x"), Original: true})
	assert.Equal(t, "a text record of the original marshal", s.a.entry.Text)
}

func TestAuditDescribesEveryReasonEventAndRecordKind(t *testing.T) {
	for r := lease.AuthorUnknown; r <= lease.OldOffset; r++ {
		assert.NotEmpty(t, reasons[r], "reason %d", r)
	}
	s := newScript(t)
	for k := lease.Joined; k <= lease.Newer; k++ {
		assert.NotEmpty(t, s.a.effect(&effect{of: lease.Event{Kind: k}}), "event %d", k)
		assert.True(t, changeNames[k] != "" || k == lease.Renewed, "event %d", k)
	}
	for k := lease.Foreign; k <= lease.KindNewer; k++ {
		assert.NotEmpty(t, kindNames[k])
	}
}

func TestBoundedMapEvictsTheOldestEntry(t *testing.T) {
	m := newBoundedMap[int, string](3)
	for i := range 5 {
		m.add(i, fmt.Sprint(i))
		m.add(i, fmt.Sprint(i, "'")) // updating an entry takes no extra room
	}
	for i := range 5 {
		v, ok := m.find(i)
		assert.Equal(t, i >= 2, ok, i)
		if ok {
			assert.Equal(t, fmt.Sprint(i, "'"), v)
		}
	}
	assert.True(t, m.full())
	assert.Equal(t, 2, m.oldest())
	assert.Len(t, m.values, 3)
}

// The audit remembers only a limited number of granted claims, each by its epoch (the offset of the
// record that granted it). A heartbeat with an epoch older than all of those may be valid, so the audit
// must not report it.
func TestAuditAcceptsHeartbeatsForClaimsTooOldToRemember(t *testing.T) {
	s := newScript(t)
	s.a.grants = newBoundedMap[grant, struct{}](4)
	s.join("a", "b")
	e := s.claim("a", "t/0")
	s.write("a", releaseRecord("t/0", e))
	for range 3 {
		n := s.claim("b", "t/0")
		s.write("b", releaseRecord("t/0", n))
	}
	s.claim("b", "t/0")
	s.progress("a", "t/0", e, 5)
	s.requireNoFindings()
	s.progress("a", "t/0", s.next-2, 5)
	s.requireFinding(TwoOwners, "never granted")
}
