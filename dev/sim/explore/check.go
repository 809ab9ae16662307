package explore

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// checkSingleOwner checks that no two processes may deliver the same partition at the same time, nor a
// whole topic and one of its partitions (S3). After a fast reclaim, the former owner may deliver until
// it reads the takeover (docs/contributing/protocol.md §9, exception 1).
//
// The check asks Member.MayDeliver, which the library itself never calls. The library has its own gate,
// built on the same lease deadline.
func (sp *space) checkSingleOwner(s *state) string {
	for p := range sp.cfg.Procs {
		if s.procState[p] < 0 {
			continue
		}
		mine := sp.deliverableKeys(p, s.procState[p], s.age[p])
		if mine == 0 {
			continue
		}
		if text := sp.checkHoldsLease(p, s.procState[p], mine); text != "" {
			return text
		}
		for q := p + 1; q < len(sp.cfg.Procs); q++ {
			if s.procState[q] < 0 {
				continue
			}
			if theirs := sp.deliverableKeys(q, s.procState[q], s.age[q]); sp.conflictsWith(mine)&theirs != 0 && !sp.overlapAllowed(s, p, q) {
				return fmt.Sprintf("S3: %s and %s both deliver %s", sp.cfg.Procs[p].Name, sp.cfg.Procs[q].Name, sp.keys(sp.conflictsWith(mine)&theirs))
			}
		}
	}
	return ""
}

// checkHoldsLease checks that a process may deliver only partitions that it owns according to its own
// world state (invariants S3 and S9).
func (sp *space) checkHoldsLease(p int, id int32, deliverable mask) string {
	l := sp.procStates[id]
	for i, k := range sp.cfg.Keys {
		if deliverable&(1<<i) == 0 {
			continue
		}
		if held, ok := l.shared.Log.World().Lease(k); !ok || held.Instance != l.m.Instance() {
			return fmt.Sprintf("S3: %s may deliver %s, but does not hold it in its own world state", sp.cfg.Procs[p].Name, keyName(k))
		}
		if missing, ok := sp.cfg.missingFromSet(l, k); ok {
			return fmt.Sprintf("S9: %s delivers %s without holding %s", sp.cfg.Procs[p].Name, keyName(k), keyName(missing))
		}
	}
	return ""
}

func (sp *space) overlapAllowed(s *state, p, q int) bool {
	gone := sp.nodes[s.tip].takenOver // both processes are delivering, so both have a member
	return slices.Contains(gone, sp.procStates[s.procState[p]].m.Instance()) || slices.Contains(gone, sp.procStates[s.procState[q]].m.Instance())
}

// conflictsWith returns the partitions and whole topics that conflict with any of the given ones.
func (sp *space) conflictsWith(deliverable mask) (m mask) {
	for i := range sp.cfg.Keys {
		if deliverable&(1<<i) != 0 {
			m |= sp.conflicts[i]
		}
	}
	return m
}

func (sp *space) keys(deliverable mask) string {
	var names []string
	for i, k := range sp.cfg.Keys {
		if deliverable&(1<<i) != 0 {
			names = append(names, keyName(k))
		}
	}
	return fmt.Sprint(names)
}

// conflicting reports whether a and b overlap: they are the same partition or topic, or one is the
// other's whole topic.
func conflicting(a, b lease.Key) bool {
	return a.Topic == b.Topic && (a.Partition == b.Partition || a.Partition == lease.WholeTopic || b.Partition == lease.WholeTopic)
}

// checkRecord checks what one record has changed in the world state, and returns the first violation or
// "". The checks are independent of World.Apply. They use linear searches, because the explored world
// states are small.
func (sp *space) checkRecord(before *lease.World, rec *lease.Record, after *lease.World) string {
	c := check{rec: rec, before: viewOf(before), after: viewOf(after)}
	c.author = c.before.instance(rec.Instance)
	in := before.Instance(rec.Instance)
	c.ended = in != nil && in.Status == lease.Ended
	c.checkNoEffect()
	c.checkOwners()
	c.checkLeases()
	c.checkProgress()
	c.checkInstances()
	c.checkEncoding(before, after)
	return c.violation
}

// view is a copy of the parts of a world state that the checks examine.
type view struct {
	leases    []heldKey
	progress  []keyProgress
	instances []lease.Instance
	tokenBase int64
	last      int64
}

type heldKey struct {
	key   lease.Key
	lease lease.Lease
}

type keyProgress struct {
	key lease.Key
	at  lease.Progress
}

func (p keyProgress) equal(o keyProgress) bool {
	return p.key == o.key && p.at.Next == o.at.Next && p.at.TopicID == o.at.TopicID
}

func viewOf(w *lease.World) view {
	v := view{tokenBase: w.TokenBase(), last: w.Last()}
	for k, l := range w.Leases() {
		v.leases = append(v.leases, heldKey{k, l})
	}
	for k, p := range w.AllProgress() {
		v.progress = append(v.progress, keyProgress{k, p})
	}
	for in := range w.Instances() {
		v.instances = append(v.instances, *in)
	}
	return v
}

func (v *view) instance(id lease.InstanceID) *lease.Instance {
	i := slices.IndexFunc(v.instances, func(in lease.Instance) bool { return in.ID == id })
	if i < 0 {
		return nil
	}
	return &v.instances[i]
}

func (v *view) lease(k lease.Key) (lease.Lease, bool) {
	i := slices.IndexFunc(v.leases, func(h heldKey) bool { return h.key == k })
	if i < 0 {
		return lease.Lease{}, false
	}
	return v.leases[i].lease, true
}

func (v *view) at(k lease.Key) lease.Progress {
	i := slices.IndexFunc(v.progress, func(p keyProgress) bool { return p.key == k })
	if i < 0 {
		return lease.Progress{Next: lease.NoProgress}
	}
	return v.progress[i].at
}

// check holds the state of checking one record.
type check struct {
	rec           *lease.Record
	before, after view
	author        *lease.Instance // the author before the record, or nil if it was not in the group
	ended         bool            // the author had already ended
	violation     string
}

func (c *check) fail(format string, args ...any) {
	if c.violation == "" {
		c.violation = fmt.Sprintf("%s (a %s at %d)", fmt.Sprintf(format, args...), kindNames[c.rec.Kind], c.rec.Offset)
	}
}

// mayHaveEffect reports whether the record may change the world state. Unless it is a member's first
// Join, its author must be alive and must not have used this sequence number or a later one. The author
// of a Base record, which restarts the group's history, must have read all earlier records.
func (c *check) mayHaveEffect() bool {
	switch c.rec.Kind {
	case lease.KindSnapshot, lease.KindProbe:
		return false
	case lease.KindBase:
		return c.rec.Base.Seen >= c.before.last && c.rec.Base.Seen < c.rec.Offset
	}
	if c.author == nil {
		return c.rec.Kind == lease.KindJoin && c.rec.Seq == 1 && !c.ended
	}
	return c.author.Status == lease.Alive && c.rec.Seq > c.author.Seq
}

// checkNoEffect checks that duplicates, and records whose author is not alive, change nothing (invariants S6 and S7).
func (c *check) checkNoEffect() {
	if c.mayHaveEffect() {
		return
	}
	same := slices.Equal(c.before.leases, c.after.leases) && slices.EqualFunc(c.before.progress, c.after.progress, keyProgress.equal) &&
		len(c.before.instances) == len(c.after.instances)
	for i := range c.before.instances {
		if b := &c.before.instances[i]; same {
			a := &c.after.instances[i]
			same = a.ID == b.ID && a.Status == b.Status && a.Seq == b.Seq && a.Renewed == b.Renewed && len(a.Interests) == len(b.Interests)
		}
	}
	if !same {
		c.fail("S7: a duplicate, or a record whose author is not alive, changed the world state")
	}
}

// checkOwners checks that a whole topic is never owned together with one of its partitions, and that
// every owner is in the group (invariant S2).
func (c *check) checkOwners() {
	for i, h := range c.after.leases {
		if c.after.instance(h.lease.Instance) == nil {
			c.fail("S2: %s is held by an instance that is not in the group", keyName(h.key))
		}
		for _, o := range c.after.leases[i+1:] {
			if conflicting(h.key, o.key) {
				c.fail("S2: %s and %s are both held", keyName(h.key), keyName(o.key))
			}
		}
	}
}

// checkLeases checks the leases that the record has changed (invariants S2, S5 and S6). A lease ends
// only if its owner wrote the record, if the owner's membership has ended, or if a restarted worker
// claims what was reserved for its client ID. A new lease must have the record's offset as its epoch.
func (c *check) checkLeases() {
	for _, h := range c.before.leases {
		is, ok := c.after.lease(h.key)
		if ok && is == h.lease {
			continue
		}
		if !c.mayEnd(h, is, ok) {
			c.fail("S2: %s is lost by its holder through a record that may not end the lease", keyName(h.key))
		}
	}
	for _, h := range c.after.leases {
		was, ok := c.before.lease(h.key)
		if ok && was == h.lease {
			continue
		}
		if h.lease.Epoch != c.rec.Offset {
			c.fail("S5: the new lease on %s has epoch %d instead of the record's offset", keyName(h.key), h.lease.Epoch)
		}
		if !ok && c.rec.Kind != lease.KindClaim {
			c.fail("S2: %s is granted without a Claim", keyName(h.key))
		}
		if in := c.after.instance(h.lease.Instance); was.Instance != h.lease.Instance && in != nil && in.Status != lease.Alive {
			c.fail("S2: %s goes to an instance that is parked", keyName(h.key))
		}
	}
	if c.rec.Kind == lease.KindClaim && c.rec.Claim.Atomic && c.author != nil {
		got := 0
		for _, k := range c.rec.Claim.Keys {
			if l, ok := c.after.lease(k); ok && l.Instance == c.rec.Instance {
				got++
			}
		}
		granted := slices.ContainsFunc(c.after.leases, func(h heldKey) bool { return h.lease.Epoch == c.rec.Offset })
		if granted && got != len(c.rec.Claim.Keys) {
			c.fail("S2: an atomic Claim was granted only in part")
		}
	}
}

func (c *check) mayEnd(h heldKey, is lease.Lease, held bool) bool {
	holder := c.before.instance(h.lease.Instance)
	mine := h.lease.Instance == c.rec.Instance
	switch c.rec.Kind {
	case lease.KindBase:
		return !held
	case lease.KindDirective:
		return held && is.Instance == h.lease.Instance
	case lease.KindRelease:
		named := slices.ContainsFunc(c.rec.Release.Keys, func(k lease.ReleasedKey) bool { return k.Key == h.key && k.Epoch == h.lease.Epoch })
		return mine && named && (!held || is.Instance == c.rec.Release.Successor && is.Instance != c.rec.Instance)
	case lease.KindLeave:
		return mine && !held
	case lease.KindEvict:
		i := slices.IndexFunc(c.rec.Evict.Targets, func(t lease.Target) bool { return t.Instance == h.lease.Instance })
		if i < 0 || c.rec.Evict.Targets[i].Renewed != holder.Renewed {
			return false
		}
		if !c.rec.Evict.Takeover {
			return !held
		}
		return holder.Client == c.author.Client && holder.Renewed < c.author.FirstJoin && is.Instance == c.rec.Instance
	case lease.KindClaim:
		return holder.Status == lease.IsParked && c.author != nil && holder.Client == c.author.Client
	}
	return false
}

// checkProgress checks that only a Seek lowers a committed offset. Any other change must come from the
// partition's owner, under its current lease (invariants S4 and S6).
func (c *check) checkProgress() {
	if c.rec.Kind == lease.KindBase || c.rec.Kind == lease.KindDirective {
		return
	}
	for _, p := range c.after.progress {
		was := c.before.at(p.key)
		if p.equal(keyProgress{p.key, was}) || p.at.Next == lease.NoProgress {
			continue
		}
		if p.at.Next < was.Next && p.at.TopicID.Same(was.TopicID) {
			c.fail("S4: the committed offset of %s falls without a Seek", keyName(p.key))
		}
		if !c.namesCurrentEpoch(p.key) {
			c.fail("S6: the committed offset of %s is changed by a non-holder, or under a wrong epoch", keyName(p.key))
		}
	}
}

// namesCurrentEpoch reports whether the record's author holds k, and the record mentions k with that lease's epoch.
func (c *check) namesCurrentEpoch(k lease.Key) bool {
	epochs := map[int64]bool{}
	for _, t := range c.rec.Heartbeat.Topics {
		for i, p := range t.Partitions {
			if c.rec.Kind == lease.KindHeartbeat && t.Topic == k.Topic && p == k.Partition {
				epochs[t.Epochs[i]] = true
			}
		}
	}
	if c.rec.Kind == lease.KindRelease || c.rec.Kind == lease.KindLeave {
		for _, r := range c.rec.Release.Keys {
			if conflicting(r.Key, k) {
				epochs[r.Epoch] = true
			}
		}
	}
	for _, h := range c.before.leases {
		if conflicting(h.key, k) && h.lease.Instance == c.rec.Instance && epochs[h.lease.Epoch] {
			return true
		}
	}
	return false
}

// checkInstances checks the record's effects on the group's members (invariants S5, S6 and S7):
//   - The record removes only its author, or the target of an Evict that names the target's latest renewal.
//   - Only a first Join adds a member, namely its author.
//   - No other member's lease is renewed.
//   - TTLs and the starting value of fencing tokens do not change.
func (c *check) checkInstances() {
	base := c.rec.Kind == lease.KindBase
	for _, in := range c.before.instances {
		is := c.after.instance(in.ID)
		mine := in.ID == c.rec.Instance
		switch {
		case base:
		case is == nil && !mine:
			named := c.rec.Kind == lease.KindEvict && slices.Contains(c.rec.Evict.Targets, lease.Target{Instance: in.ID, Renewed: in.Renewed})
			if !named {
				c.fail("S6: %v is ended by another instance's record that is no valid Evict", in.ID)
			}
			if c.rec.Evict.Takeover && !c.mayTakeOver(in) {
				c.fail("S2: %v is taken over, although the conditions for fast reclaim do not hold", in.ID)
			}
		case is != nil && !mine && (is.Renewed != in.Renewed || is.Seq != in.Seq || is.Status != in.Status):
			c.fail("S6: %v is renewed by another instance's record", in.ID)
		case is != nil && is.TTL != in.TTL && is.Status == in.Status:
			c.fail("S3: the TTL of %v changes", in.ID)
		}
	}
	for _, in := range c.after.instances {
		if c.before.instance(in.ID) == nil && (in.ID != c.rec.Instance || c.rec.Kind != lease.KindJoin || c.rec.Seq != 1) {
			c.fail("S6: %v is added by a record that is not its own first Join", in.ID)
		}
	}
	if c.before.tokenBase != 0 && c.after.tokenBase != c.before.tokenBase && !base {
		c.fail("S5: the token base changes")
	}
}

func (c *check) mayTakeOver(t lease.Instance) bool {
	sameClient := 0
	for _, in := range c.before.instances {
		if in.Client == c.author.Client && in.Status == lease.Alive {
			sameClient++
		}
	}
	return t.Client == c.author.Client && t.Status == lease.Alive && t.Renewed < c.author.FirstJoin && sameClient == 2
}

// checkEncoding checks that the record has the same effect on a world state that was encoded and
// decoded, as in a Snapshot (invariant S1).
func (c *check) checkEncoding(before, after *lease.World) {
	read, err := lease.ParseWorld(before.AppendBinary(nil))
	if err != nil {
		c.fail("S1: an encoded world state cannot be decoded: %v", err)
		return
	}
	read.Apply(c.rec, nil)
	if c.rec.Kind == lease.KindBase && c.mayHaveEffect() { // a valid Base record restarts the history, so it must have the same result on an empty world state
		read = lease.NewWorld(before.TopicID())
		read.Apply(c.rec, nil)
	}
	if !bytes.Equal(read.AppendBinary(nil), after.AppendBinary(nil)) {
		c.fail("S1: the record has a different effect on a decoded world state")
	}
}
