package sim

import (
	"cmp"
	"iter"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// state is a copy of the parts of a world state that the checkers examine.
type state struct {
	leases    []leaseRow
	progress  []progressRow
	instances []instanceRow
	tokenBase int64
}

type leaseRow struct {
	key   lease.Key
	owner lease.InstanceID
	epoch int64
}

type progressRow struct {
	key     lease.Key
	topicID lease.TopicID
	next    int64
}

type instanceRow struct {
	id        lease.InstanceID
	client    string
	status    lease.Status
	seq       uint64
	renewed   int64
	firstJoin int64
}

// read copies a world state. Leases and committed offsets are sorted by topic and partition, and
// instances by their first Join.
func (st *state) read(w *lease.World) {
	st.leases, st.progress, st.instances = st.leases[:0], st.progress[:0], st.instances[:0]
	for k, l := range w.Leases() {
		st.leases = append(st.leases, leaseRow{k, l.Instance, l.Epoch})
	}
	for k, p := range w.AllProgress() {
		st.progress = append(st.progress, progressRow{k, p.TopicID, p.Next})
	}
	for i := range w.Instances() {
		st.instances = append(st.instances, instanceRow{i.ID, i.Client, i.Status, i.Seq, i.Renewed, i.FirstJoin})
	}
	st.tokenBase = w.TokenBase()
}

// marked reports whether a member is marked as unfit for k, as it is after giving k up because its handler stalled.
func (st *state) marked(w *lease.World, id lease.InstanceID, k lease.Key) bool { return w.Unfit(id, k) }

func (st *state) lease(k lease.Key) *leaseRow {
	i, ok := slices.BinarySearchFunc(st.leases, k, func(l leaseRow, k lease.Key) int { return lease.CompareKeys(l.key, k) })
	if !ok {
		return nil
	}
	return &st.leases[i]
}

func (st *state) instance(id lease.InstanceID) *instanceRow {
	for i := range st.instances {
		if st.instances[i].id == id {
			return &st.instances[i]
		}
	}
	return nil
}

// holds reports whether id holds k or its whole topic.
func (st *state) holds(id lease.InstanceID, k lease.Key) bool {
	for _, key := range [2]lease.Key{k, {Topic: k.Topic, Partition: lease.WholeTopic}} {
		if l := st.lease(key); l != nil && l.owner == id {
			return true
		}
	}
	return false
}

// changed yields the rows that differ between two lists, as pairs of the old and the new row. A row
// that was added or removed is paired with nil. Both lists must be sorted by compare.
func changed[R comparable](before, after []R, compare func(x, y *R) int) iter.Seq2[*R, *R] {
	return func(yield func(was, is *R) bool) {
		for i, j := 0, 0; i < len(before) || j < len(after); {
			var was, is *R
			if i < len(before) {
				was = &before[i]
			}
			if j < len(after) {
				is = &after[j]
			}
			if was != nil && is != nil {
				if *was == *is {
					i, j = i+1, j+1
					continue
				}
				switch c := compare(was, is); {
				case c < 0:
					is = nil
				case c > 0:
					was = nil
				}
			}
			if was != nil {
				i++
			}
			if is != nil {
				j++
			}
			if !yield(was, is) {
				return
			}
		}
	}
}

func (r *reference) changedLeases() iter.Seq2[*leaseRow, *leaseRow] {
	return changed(r.before.leases, r.after.leases, func(x, y *leaseRow) int { return lease.CompareKeys(x.key, y.key) })
}

func (r *reference) changedProgress() iter.Seq2[*progressRow, *progressRow] {
	return changed(r.before.progress, r.after.progress, func(x, y *progressRow) int { return lease.CompareKeys(x.key, y.key) })
}

func (r *reference) changedInstances() iter.Seq2[*instanceRow, *instanceRow] {
	return changed(r.before.instances, r.after.instances, func(x, y *instanceRow) int { return cmp.Compare(x.firstJoin, y.firstJoin) })
}

// checkRecord compares the reference world state before and after one record. The checks are
// independent of World.Apply.
func (s *simulation) checkRecord(e *entry) {
	s.checkHolders(e)
	s.checkLeases(e)
	s.checkProgress(e)
	s.checkInstances(e)
}

// checkHolders checks that a partition has at most one owner, that a whole topic is never owned
// together with one of its partitions, and that every owner is still in the group (invariant S2).
func (s *simulation) checkHolders(e *entry) {
	after := &s.ref.after
	if !s.ref.unchecked && slices.Equal(s.ref.before.leases, after.leases) && s.sameInstances() {
		return
	}
	s.ref.unchecked = false
	var whole *leaseRow
	for i := range after.leases {
		l := &after.leases[i]
		if l.key.Partition == lease.WholeTopic {
			whole = l
		} else if whole != nil && whole.key.Topic == l.key.Topic {
			s.fail("S2", "@%d: %s and its whole topic are both held", e.offset, keyString(l.key))
		}
		if i > 0 && after.leases[i-1].key == l.key {
			s.fail("S2", "@%d: %s is held twice", e.offset, keyString(l.key))
		}
		if after.instance(l.owner) == nil {
			s.fail("S2", "@%d: %s is held by %s, which is not in the group", e.offset, keyString(l.key), s.names[l.owner])
		}
	}
}

// sameInstances reports whether the world state lists the same members before and after the record.
func (s *simulation) sameInstances() bool {
	return slices.EqualFunc(s.ref.before.instances, s.ref.after.instances, func(x, y instanceRow) bool { return x.id == y.id })
}

// checkLeases checks every lease that a record has changed:
//   - A partition changes owner only if its owner wrote the record, if the owner's membership has
//     ended, or if a restarted worker claims what was reserved for its client ID (invariant S2).
//   - A new lease has a new epoch (invariant S5).
//   - Duplicates, records of other programs and records of former members change no lease (invariants S6 and S7).
func (s *simulation) checkLeases(e *entry) {
	r := &s.ref
	for was, is := range r.changedLeases() {
		if was != nil && (is == nil || is.owner != was.owner) {
			s.checkLeaseEnd(e, was, is)
		}
		if is == nil {
			continue
		}
		s.checkMayChange(e, "the lease of "+keyString(is.key))
		if is.epoch <= r.lastEpoch[is.key] || is.epoch != e.offset {
			s.fail("S5", "@%d: the new epoch %d of %s is not the record's offset, or not above the previous epoch %d", e.offset, is.epoch, keyString(is.key), r.lastEpoch[is.key])
		}
		if was == nil && e.rec.Kind != lease.KindClaim {
			s.checkGrantWithoutClaim(e, is)
		}
		r.lastEpoch[is.key] = is.epoch
	}
}

// checkGrantWithoutClaim fails the run because a free partition got an owner through a record other
// than a Claim (invariant S2).
func (s *simulation) checkGrantWithoutClaim(e *entry, is *leaseRow) {
	s.fail("S2", "@%d: %s was free and is granted to %s by a %s instead of a Claim", e.offset, keyString(is.key), s.names[is.owner], kindNames[e.rec.Kind])
}

func (s *simulation) checkLeaseEnd(e *entry, was, is *leaseRow) {
	r := &s.ref
	s.checkMayChange(e, "the lease of "+keyString(was.key))
	holder := r.before.instance(was.owner)
	author := r.before.instance(e.rec.Instance)
	ok := false
	switch e.rec.Kind {
	case lease.KindBase:
		ok = is == nil
	case lease.KindRelease:
		ok = was.owner == e.rec.Instance
	case lease.KindLeave:
		ok = was.owner == e.rec.Instance && is == nil
	case lease.KindEvict:
		gone := r.after.instance(was.owner) == nil
		ok = gone && (is == nil || e.rec.Evict.Takeover && is.owner == e.rec.Instance && author != nil && author.client == holder.client)
	case lease.KindClaim:
		ok = holder != nil && author != nil && holder.status == lease.IsParked && holder.client == author.client
	}
	if !ok {
		s.fail("S2", "@%d: %s must not lose %s through a %s from %s", e.offset, s.names[was.owner], keyString(was.key), kindNames[e.rec.Kind], s.authorOf(e))
	}
}

// checkMayChange is called when a record has changed something. It fails if that record should have had no effect.
func (s *simulation) checkMayChange(e *entry, what string) {
	switch {
	case e.duplicate:
		s.fail("S7", "@%d: a duplicate record changed %s", e.offset, what)
	case harmless[e.origin.injected] && !(e.origin.injected == injectedEndedAuthor && e.countsAgain):
		// This is a violation unless the author left the group so long ago that the world state has
		// forgotten it, and so treats it as a new member.
		s.fail("S7", "@%d: a foreign record (%s) changed %s", e.offset, e.origin.injected, what)
	case e.rec.Kind == lease.KindBase || e.rec.Kind == lease.KindSnapshot || e.rec.Kind == lease.KindProbe || e.rec.Kind == lease.Foreign:
		if e.rec.Kind != lease.KindBase {
			s.fail("S7", "@%d: a %s changed %s", e.offset, kindNames[e.rec.Kind], what)
		}
	default:
		author := s.ref.before.instance(e.rec.Instance)
		if e.rec.Kind == lease.KindJoin && e.rec.Seq == 1 && author == nil {
			return
		}
		if author == nil || author.status != lease.Alive {
			s.fail("S6", "@%d: %s is not alive, but changed %s with a %s", e.offset, s.authorOf(e), what, kindNames[e.rec.Kind])
		}
	}
}

// checkProgress checks every committed offset that a record has changed (invariants S4 and S6). Only a
// Seek may lower an offset. An offset never passes an unfinished message, and only an owner that has
// read the latest Seek may advance it.
func (s *simulation) checkProgress(e *entry) {
	r := &s.ref
	if e.rec.Kind == lease.KindBase && r.baseAt == e.offset {
		return
	}
	for was, is := range r.changedProgress() {
		if is == nil {
			if was.next != lease.NoProgress {
				s.fail("S4", "@%d: the committed offset of %s has disappeared", e.offset, keyString(was.key))
			}
			continue
		}
		if is.next == lease.NoProgress {
			continue
		}
		s.checkMayChange(e, "the committed offset of "+keyString(is.key))
		if e.rec.Kind == lease.KindDirective {
			s.checkSeek(e, is.key)
			continue
		}
		s.checkOffsetChange(e, was, is)
	}
}

// checkSeek checks that a Seek that is meant for one lease, identified by its epoch, takes effect only
// while that lease is current.
func (s *simulation) checkSeek(e *entry, k lease.Key) {
	d := &e.rec.Directive
	if d.Epoch == lease.NoEpoch || d.Key.Partition == lease.WholeTopic {
		return
	}
	for _, key := range []lease.Key{k, {Topic: k.Topic, Partition: lease.WholeTopic}} {
		if l := s.ref.before.lease(key); l != nil && l.epoch == d.Epoch {
			return
		}
	}
	s.fail("S6", "@%d: a Seek of %s changed the committed offset, although its epoch e%d is no longer current", e.offset, keyString(k), d.Epoch)
}

func (s *simulation) checkOffsetChange(e *entry, was, is *progressRow) {
	r := &s.ref
	if !r.before.holds(e.rec.Instance, is.key) {
		s.fail("S6", "@%d: %s does not hold %s, but changed its committed offset", e.offset, s.authorOf(e), keyString(is.key))
	}
	t := s.data[is.key.Topic]
	if t == nil || e.origin.by == nil || s.historyLost && e.origin.historyDiffers { // an author that has read records that were later lost may have other committed offsets than the simulator expects
		return
	}
	part := t.parts[is.key.Partition]
	if e.origin.readTo < part.lastSeek {
		s.fail("S4", "@%d: the committed offset of %s was changed by %s, which had read only up to %d and so missed the Seek at %d", e.offset, keyString(is.key),
			s.authorOf(e), e.origin.readTo, part.lastSeek)
	}
	from := int64(0)
	switch {
	case was != nil && was.next != lease.NoProgress && was.topicID.Same(is.topicID):
		from = was.next
		if is.next < was.next {
			s.fail("S4", "@%d: the committed offset of %s falls from %d to %d without a Seek", e.offset, keyString(is.key), was.next, is.next)
		}
	default:
		from = part.start(is.topicID, is.next)
	}
	done := part.finished(is.topicID)
	for o := from; o < is.next; o++ {
		if finishedEpoch := done.finishedEpoch(o); finishedEpoch < part.lastSeek {
			s.fail("S4", "@%d: the committed offset of %s passes message %d, which is unfinished (last finished under epoch %d, Seek at %d)", e.offset,
				keyString(is.key), o, finishedEpoch, part.lastSeek)
			return
		}
	}
}

// checkInstances checks that a record renews, revives or ends only its author's membership. The
// exception is an Evict, which removes the members that it names (invariants S6 and S7).
func (s *simulation) checkInstances(e *entry) {
	r := &s.ref
	if e.rec.Kind == lease.KindBase && r.baseAt == e.offset {
		return
	}
	for was, is := range r.changedInstances() {
		switch {
		case is == nil:
			s.checkMayChange(e, "the membership of "+s.names[was.id]+" in the group")
			if was.id != e.rec.Instance && e.rec.Kind != lease.KindEvict {
				s.fail("S6", "@%d: a %s from %s ended another instance, %s", e.offset, kindNames[e.rec.Kind], s.authorOf(e), s.names[was.id])
			}
		case was == nil:
			s.checkMayChange(e, "the set of members")
			if is.id != e.rec.Instance || e.rec.Kind != lease.KindJoin || e.rec.Seq != 1 {
				s.fail("S6", "@%d: %s was added by a %s that is not its own first Join", e.offset, s.names[is.id], kindNames[e.rec.Kind])
			}
			if first, ok := r.firstJoin[is.id]; ok && first != e.offset && first > r.baseAt {
				s.fail("S6", "@%d: %s had ended, but is a member again", e.offset, s.names[is.id])
			}
		default:
			s.checkMayChange(e, "the liveness of "+s.names[is.id])
			if is.id != e.rec.Instance {
				s.fail("S6", "@%d: a record from %s renewed another instance, %s", e.offset, s.authorOf(e), s.names[is.id])
			}
		}
	}
}

// checkTakeover checks that FastReclaim takes partitions only from a member that has not renewed its
// lease since the new member with the same client ID joined. Such a takeover is a known exception to
// single ownership.
func (s *simulation) checkTakeover(e *entry, t lease.InstanceID) {
	first, ok := s.ref.firstJoin[e.rec.Instance]
	if !ok {
		return
	}
	for _, x := range s.log.between(first+1, e.offset) {
		if x.group && x.rec.Instance == t && x.renewedAuthor {
			s.fail("S3", "@%d: takeover from %s, although it wrote @%d after the new instance's Join at @%d", e.offset, s.names[t], x.offset, first)
			return
		}
	}
}

// checkEviction checks that no healthy member is evicted, whatever has happened to the coordination
// topic or to other members (invariant L3).
func (s *simulation) checkEviction(e *entry, t lease.InstanceID) {
	if !e.rec.Evict.Takeover && e.origin.by != nil && s.healthy(t) {
		s.fail("L3", "@%d: %s evicts %s, which has had no fault for %s", e.offset, s.authorOf(e), s.names[t], s.now-s.byID[t].p.faultyUntil)
	}
}

// checkEvictJustified checks that a member evicts a peer only with evidence that the coordination topic
// was available (invariant L3). The member must have read back one of its own records at least a TTL,
// by its own clock, after it read the peer's last renewal. An eviction before a TTL has passed at all
// is left to the checks of single ownership.
func (a *agent) checkEvictJustified(rec *lease.Record) {
	s, p, w := a.sim, a.p, a.p.log.World()
	me := w.Instance(a.id)
	if rec.Evict.Takeover || me == nil {
		return
	}
	proved, known := p.readAt(me.Renewed)
	for _, target := range rec.Evict.Targets {
		t := w.Instance(target.Instance)
		heard, remembered := p.readAt(target.Renewed)
		if t == nil || !known || !remembered {
			continue
		}
		heard = max(heard, a.createdAt)
		if now := p.nowClocks().Mono; now-heard >= t.TTL && proved-heard < t.TTL {
			s.fail("L3", "%s evicts %s after a silence of %s, but its own records show that the coordination topic was available for only %s", a.name, s.names[t.ID], now-heard, proved-heard)
		}
	}
}

// checkBase checks that a Base record, which restarts the group's history, removes no healthy member (invariant L3).
func (s *simulation) checkBase(e *entry) {
	for i := range s.ref.before.instances {
		if t := s.ref.before.instances[i].id; s.healthy(t) {
			s.fail("L3", "@%d: a Base ends %s, which has had no fault for %s", e.offset, s.names[t], s.now-s.byID[t].p.faultyUntil)
		}
	}
}

// healthy reports whether an instance belongs to a running member that has been free of faults for so
// long that it must have renewed. Outages of the coordination topic do not count towards that time.
func (s *simulation) healthy(t lease.InstanceID) bool {
	a := s.byID[t]
	if a == nil || a.id != t || a.stopped || a.leaving || s.historyLost || s.upgrade || a.p.frozen || a.p.phase != following {
		return false
	}
	since := max(a.p.faultyUntil, a.joinedAt)
	return s.now-since-s.outageTimeSince(since) >= a.config.ttl*5/2
}
