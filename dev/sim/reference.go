package sim

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// reference is the world state that a perfect reader would have. It applies every record from the first
// one on, as soon as the record is appended. The checks of ownership, offsets and tokens (invariants S2
// and S4 to S7) examine what each record changes in it.
type reference struct {
	world     *lease.World
	extension extension.State
	planner   policy.Planner
	chain     uint64
	records   int64
	events    []lease.Event
	rec       lease.Record // the record that is being applied

	before, after state
	unchecked     bool // the world state was rebuilt, so the checks' copy of it is outdated
	lastEpoch     map[lease.Key]int64
	firstJoin     map[lease.InstanceID]int64
	endedAt       map[lease.InstanceID]int64
	resurrected   map[lease.InstanceID]bool // former members that the world state forgot, and that a late duplicate of their Join then re-created
	announced     []announcement            // the Snapshots that are announced but incomplete
	written       announcement              // the latest complete Snapshot
	writtenAt     time.Duration
	takenOver     map[lease.InstanceID]bool // the members that lost partitions to FastReclaim, which is a known exception to single ownership
	uids          map[uint64]int64          // the offset of each record's first copy
	baseAt        int64                     // the offset of the latest Base record that restarted the group's history, or -1
	tokensFell    bool                      // a process whose clock was behind restarted the group's history, so fencing tokens may have decreased
	moved         moveCount
	reversals     reversals
	moves         int64 // Claims and Releases so far
}

// append appends a record to the coordination topic, applies it to the reference, and resumes the waiting fetches.
func (s *simulation) append(rec *lease.Record, value []byte, uid uint64, group bool, o origin) *entry {
	e := &entry{
		millis: s.brokerMillis(), group: group, rec: *rec, value: value, uid: uid, origin: o, real: s.now,
	}
	s.log.add(e)
	e.rec.Offset, e.rec.Timestamp = e.offset, e.millis
	if group {
		s.applyToReference(e)
	}
	s.wakeReaders()
	return e
}

// wakeReaders resumes the fetches that are waiting for new records.
func (s *simulation) wakeReaders() {
	for _, p := range s.procs {
		if wake := p.waitingFetch; wake != nil {
			p.waitingFetch = nil
			wake()
		}
	}
}

func (s *simulation) brokerMillis() int64 { return s.log.millis + s.now.Milliseconds() }

// extendChain adds a record to a running hash, which identifies the sequence of records so far.
func extendChain(chain uint64, e *entry) uint64 {
	if e.rec.Kind == lease.KindProbe {
		return chain // Probe records affect neither the world state nor the hash of the group's history
	}
	x := chain ^ e.uid*0x9e3779b97f4a7c15 ^ uint64(e.offset)*0xbf58476d1ce4e5b9
	x ^= x >> 31
	x *= 0x94d049bb133111eb
	return x ^ x>>29
}

// rebased reports whether a record's events show that it has restarted the group's history, as a valid
// Base record does.
func rebased(events []lease.Event) bool {
	return slices.ContainsFunc(events, func(ev lease.Event) bool { return ev.Kind == lease.Rebased })
}

// applyToReference applies one of the group's records to the reference, and checks its effects.
func (s *simulation) applyToReference(e *entry) {
	r := &s.ref
	r.records++
	if e.isGap() {
		s.applyGap(e)
	}
	first, again := r.uids[e.uid]
	if !again {
		first = e.offset
	}
	e.countsAgain = s.copyCountsAgain(e, first)
	if again && !e.countsAgain {
		e.duplicate = first > r.baseAt
		s.table.fault(duplicateFault)
	} else {
		r.uids[e.uid] = e.offset
	}
	if r.forgotten(e) {
		s.table.branch(forgottenBranch)
	}
	r.before, r.after = r.after, r.before
	if r.unchecked {
		r.before.read(r.world)
	}
	r.rec = e.rec
	rec := &r.rec
	var plan *policy.Plan
	if rec.Kind == lease.KindClaim && e.origin.by != nil {
		plan = r.plan()
		s.noteClaim(plan, rec)
	}
	if rec.Kind == lease.KindRelease {
		plan = r.plan()
	}
	if s.faultsEnded && rec.Kind == lease.KindRelease {
		s.beforeRelease(rec)
	}
	r.events = r.world.Apply(rec, r.events[:0])
	r.extension.Apply(r.world, rec, r.events)
	if rebased(r.events) {
		r.chain = 0
	}
	r.chain = extendChain(r.chain, e)
	e.chain, e.digest = r.chain, r.world.Digest()
	if s.rng.IntN(32) == 0 {
		e.bytes = r.world.AppendBinary(nil)
	}
	r.after.read(r.world)
	now := r.after.instance(rec.Instance)
	e.renewedAuthor = now != nil && now.renewed == e.offset
	if s.tracing() {
		s.tracef("  @%d %s %s%s", e.offset, s.authorOf(e), recordString(rec), eventStrings(r.events, s.names))
	}
	for i := range r.events {
		s.table.event(&r.events[i])
		s.coverEvent(&r.events[i])
		s.noteEvent(e, &r.events[i])
	}
	if rec.Kind == lease.KindSnapshot && e.origin.injected == "" && rec.Snapshot.Index+1 == rec.Snapshot.Count {
		s.noteSnapshot(&rec.Snapshot)
	}
	s.checkRecord(e)
	s.trackControls(e)
	s.trackReplays(e)
	if rec.Kind == lease.KindRelease {
		s.checkReversals(e, plan)
	}
	if s.faultsEnded {
		s.noteMoves(e)
	}
	if rec.Kind == lease.KindClaim || rec.Kind == lease.KindRelease {
		r.moves++
	}
}

func (s *simulation) authorOf(e *entry) string {
	if name, ok := s.names[e.rec.Instance]; ok {
		return name
	}
	if e.origin.injected != "" {
		return "(" + e.origin.injected + ")"
	}
	return "-"
}

func eventStrings(events []lease.Event, names map[lease.InstanceID]string) string {
	var b bytes.Buffer
	for i := range events {
		b.WriteString("; ")
		if n := names[events[i].Instance]; n != "" {
			b.WriteString(n + " ")
		}
		b.WriteString(eventString(&events[i]))
	}
	return b.String()
}

// noteClaim counts a Claim in the coverage table by its kind: whether its author was first in line for
// the partition, later in line, or a greedy member.
func (s *simulation) noteClaim(plan *policy.Plan, rec *lease.Record) {
	if len(rec.Claim.Keys) > 1 {
		s.table.branch(claimManyBranch)
	}
	for _, k := range rec.Claim.Keys {
		switch turn := plan.TurnOf(k, rec.Instance); {
		case turn == 0:
			s.table.branch(claimFirstTurnBranch)
		case turn > 0:
			s.table.branch(claimLaterTurnBranch)
		}
	}
	for _, k := range plan.Greedy(rec.Instance) {
		for _, c := range rec.Claim.Keys {
			if c == k {
				s.table.branch(claimGreedyBranch)
			}
		}
	}
}

// noteEvent records what later checks need to know about an event. It also checks evictions and
// restarts of the group's history, and updates the coverage table.
func (s *simulation) noteEvent(e *entry, ev *lease.Event) {
	r, t := &s.ref, &s.table
	switch ev.Kind {
	case lease.Granted, lease.HandedOver:
		if r.before.marked(r.world, ev.Instance, ev.Key) {
			t.branch(unfitRetakenBranch)
		}
	}
	switch ev.Kind {
	case lease.Joined:
		if r.noteJoined(e) {
			t.branch(resurrectedBranch)
		}
		if a := s.byID[ev.Instance]; a != nil && a.id == ev.Instance {
			a.firstJoinAt = e.offset
		}
	case lease.Evicted:
		was := r.before.instance(ev.Instance)
		switch {
		case e.rec.Evict.Takeover:
			t.branch(takeoverBranch)
			r.takenOver[ev.Instance] = true
			s.checkTakeover(e, ev.Instance)
		case was != nil && was.status == lease.IsParked:
			t.branch(parkExpiredBranch)
		default:
			t.branch(evictBranch)
		}
		if r.resurrected[ev.Instance] {
			t.branch(resurrectedEvictedBranch)
		}
		s.checkEviction(e, ev.Instance)
		s.noteEnd(e, ev.Instance)
	case lease.Left:
		s.noteEnd(e, ev.Instance)
	case lease.Announced:
		s.noteAnnounced(announcement{e.rec.Instance, e.offset})
	case lease.Parked:
		t.branch(parkBranch)
		s.extendBounds()
	case lease.Granted:
		if !ev.By.IsZero() {
			t.branch(reclaimParkedBranch)
		}
		if a := s.byID[ev.Instance]; a != nil {
			for _, k := range a.config.wanted.Pinned {
				if k == ev.Key {
					t.branch(pinnedBranch)
				}
			}
		}
	case lease.Marked:
		t.branch(unfitBranch)
		s.extendBounds()
	case lease.Sought:
		switch {
		case ev.Epoch == lease.NoEpoch:
			t.branch(seekFreeBranch)
		case s.wholeLease(ev.Key.Topic):
			t.branch(seekWholeBranch)
			t.branch(seekHeldBranch)
		default:
			t.branch(seekHeldBranch)
		}
		s.noteSeek(e, ev.Key)
	case lease.Ignored:
		if ev.Reason == lease.NoTakeover {
			t.branch(takeoverRefusedBranch)
		}
	case lease.Rebased:
		r.tokensFell = r.tokensFell || e.rec.Base.TokenBase < r.before.tokenBase
		r.baseAt = e.offset
		s.checkBase(e)
		s.extendBounds()
		for _, in := range r.before.instances {
			s.noteEnd(e, in.id)
		}
	}
}

// noteJoined records the offset of a member's first Join. It reports whether the Join is a late
// duplicate that has re-created a former member, which the world state had forgotten.
func (r *reference) noteJoined(e *entry) bool {
	id, wasForgotten := e.rec.Instance, r.forgotten(e)
	if first, ok := r.firstJoin[id]; !ok || first <= r.baseAt || wasForgotten {
		r.firstJoin[id] = e.offset
	}
	if wasForgotten {
		r.resurrected[id] = true
		delete(r.endedAt, id)
	}
	return wasForgotten
}

func (s *simulation) wholeLease(topic string) bool {
	_, ok := s.ref.world.Lease(lease.Key{Topic: topic, Partition: lease.WholeTopic})
	return ok
}

func (s *simulation) noteSeek(e *entry, k lease.Key) {
	t := s.data[k.Topic]
	if t == nil {
		return
	}
	for i, p := range t.parts {
		if k.Partition == lease.WholeTopic || k.Partition == int32(i) {
			p.lastSeek = e.offset
			if !extension.IsRestoringSeek(&e.rec.Directive) {
				p.lastOrdinarySeek = e.offset
			}
		}
	}
}

// announcement identifies a Snapshot that a member has promised to write.
type announcement struct {
	by   lease.InstanceID
	upto int64
}

// noteAnnounced counts Snapshots that are announced while another is incomplete.
func (s *simulation) noteAnnounced(an announcement) {
	r := &s.ref
	if len(r.announced) > 0 {
		s.table.branch(twoAnnouncedBranch)
	}
	r.announced = append(r.announced, an)
}

// noteSnapshot records a complete Snapshot, and counts those that two authors complete within 100 ms.
func (s *simulation) noteSnapshot(rec *lease.Snapshot) {
	r := &s.ref
	an := announcement{rec.Author, rec.Upto}
	if r.written.by != an.by && !r.written.by.IsZero() && s.now-r.writtenAt < 100*time.Millisecond {
		s.table.branch(twoWrittenBranch)
	}
	r.written, r.writtenAt = an, s.now
	r.announced = slices.DeleteFunc(r.announced, func(o announcement) bool { return o.upto <= an.upto })
}

func (s *simulation) noteEnd(e *entry, id lease.InstanceID) {
	s.ref.endedAt[id] = e.offset
	if a := s.byID[id]; a != nil && a.id == id {
		a.evicted = true
	}
}

// chainBelow returns the hash of the records that a starting point, such as a snapshot, summarizes.
func (s *simulation) chainBelow(base history.Base) uint64 {
	e := s.log.before(base.From - 1)
	if e == nil {
		return 0
	}
	if s.truncated && base.World.Last() >= 0 {
		// The Snapshot may include records that were lost. The protocol's rolling hashes have to detect that.
		for _, e := range slices.Backward(s.log.between(base.From, s.log.end())) {
			if beginsSnapshotOf(&e.rec, base) && e.origin.chain != 0 {
				return e.origin.chain
			}
		}
	}
	return e.chain
}

// beginsSnapshotOf reports whether rec is the first chunk of the Snapshot that base was loaded from.
// Snapshots from before and after a truncation can end at one offset. The rolling hash, with which the
// payload starts, tells them apart.
func beginsSnapshotOf(rec *lease.Record, base history.Base) bool {
	return rec.Kind == lease.KindSnapshot && rec.Snapshot.Upto == base.From-1 && rec.Snapshot.Index == 0 &&
		bytes.HasPrefix(rec.Snapshot.Chunk, binary.LittleEndian.AppendUint64(nil, base.Hash))
}

// compareBase checks that the world state that a process has loaded from a Snapshot equals the
// reference world state at that offset (invariant S1).
func (s *simulation) compareBase(p *process, from int64) {
	e := s.log.before(from - 1)
	if e == nil || p.chain != e.chain {
		return
	}
	if got := p.log.World().Digest(); got != e.digest {
		s.fail("S1", "%s starts at %d with a world state that differs from the reference", p.name, from)
	}
}

// compareWorlds checks that a process's world state after a record equals the reference world state
// after the same records (invariant S1).
func (s *simulation) compareWorlds(p *process, e *entry) {
	if e.void && e.rec.Kind == lease.KindProbe { // this Probe is among the offsets that a starting process skipped, so that process and the others apply it to different histories
		return
	}
	if p.chain != e.chain {
		if !s.truncated {
			s.fail("S1", "%s has applied a different sequence of records than the reference at %d", p.name, e.offset)
		}
		return
	}
	w := p.log.World()
	if w.Digest() != e.digest {
		s.fail("S1", "the world state of %s at %d differs from the reference", p.name, e.offset)
		return
	}
	if e.bytes != nil && !bytes.Equal(w.AppendBinary(nil), e.bytes) {
		s.fail("S1", "the world state of %s at %d has the reference's digest, but a different encoding", p.name, e.offset)
	}
}
