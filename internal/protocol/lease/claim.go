package lease

import "github.com/kafka-marshal/marshal/internal/protocol/rule"

// assign gives a key to an instance. The caller must ensure that no conflicting key is held.
func (w *World) assign(s *slot, owner *instance, epoch int64) {
	w.subtractLeaseSums(s)
	if !s.heldBy(owner) {
		if s.held() {
			s.owner.held.remove(s)
		} else {
			s.topic.leased++
		}
		owner.held.add(s)
	}
	s.owner, s.epoch = owner, epoch
	w.addLeaseSums(s)
}

// free ends the lease on a key. The slot keeps the last owner and its epoch.
func (w *World) free(s *slot) {
	w.subtractLeaseSums(s)
	s.topic.leased--
	s.owner.held.remove(s)
	w.addLeaseSums(s)
}

// freeAll ends all leases of an instance.
func (w *World) freeAll(in *instance) {
	for s := in.held.last(); s != nil; s = in.held.last() {
		w.free(s)
	}
}

// undoEntry is the state of a key before the current Claim changed it.
type undoEntry struct {
	slot  *slot
	owner *instance
	epoch int64
	held  bool
}

func (w *World) saveForUndo(s *slot) {
	w.journal = append(w.journal, undoEntry{s, s.owner, s.epoch, s.held()})
}

// undo reverts every change of the current Claim, newest first.
func (w *World) undo() {
	for i := len(w.journal) - 1; i >= 0; i-- {
		g := &w.journal[i]
		s := g.slot
		if s.held() {
			w.free(s)
		}
		if g.held {
			w.assign(s, g.owner, g.epoch)
			continue
		}
		w.subtractLeaseSums(s)
		s.owner, s.epoch = g.owner, g.epoch
		w.addLeaseSums(s)
		if s.empty() {
			w.dropSlot(s)
		}
	}
}

// claim grants the requested keys in order. An atomic Claim gets all of them or none.
func (a *applier) claim() {
	w, c := a.w, &a.rec.Claim
	start := len(a.events)
	for i, k := range c.Keys {
		reason, holder := a.claimKey(k)
		if reason == NoReason {
			continue
		}
		if !c.Atomic {
			a.refuse(k, reason, holder)
			continue
		}
		w.undo()
		a.events = a.events[:start]
		for n, other := range c.Keys {
			if n == i {
				a.refuse(k, reason, holder)
			} else {
				a.refuse(other, AtomicPartner, InstanceID{})
			}
		}
		break
	}
	clear(w.journal)
	w.journal = w.journal[:0]
}

func (a *applier) refuse(k Key, reason Reason, holder InstanceID) {
	e := a.event(Refused, a.author.ID)
	e.Key, e.Reason, e.By = k, reason, holder
}

// claimKey grants one key, or returns the reason for refusing it and the holder, if any.
func (a *applier) claimKey(k Key) (Reason, InstanceID) {
	w := a.w
	if !k.valid() {
		return Malformed, InstanceID{}
	}
	t := w.topics.find(k.Topic)
	s := t.find(k.Partition)
	if s.heldBy(a.author) {
		a.keyEvent(Held, a.author.ID, k, s.epoch)
		return NoReason, InstanceID{}
	}
	if rule.Broken(rule.TopicConflict) && s != nil && s.held() && !a.mayTakeFrom(s.owner) {
		return HeldByOther, s.owner.ID
	}
	for h := range t.conflicts(k.Partition) {
		if !a.mayTakeFrom(h.owner) && !a.ignoresConflict(h, k.Partition) {
			return HeldByOther, h.owner.ID
		}
	}
	if s == nil && w.full() {
		return TooMany, InstanceID{}
	}
	if t == nil {
		t = w.topic(k.Topic)
	}
	s = w.makeSlot(t, k.Partition)
	from := a.endParked(s)
	w.saveForUndo(s)
	w.assign(s, a.author, a.rec.Offset)
	a.keyEvent(Granted, a.author.ID, s.key(), s.epoch).By = from
	return NoReason, InstanceID{}
}

// mayTakeFrom reports whether the author may take a key from holder, which must be parked and have
// the author's client ID.
func (a *applier) mayTakeFrom(holder *instance) bool {
	return (holder.Status == IsParked || rule.Broken(rule.LiveNamesake)) &&
		(holder.Client == a.author.Client || rule.Broken(rule.ParkedClient))
}

// endParked ends the parked leases that conflict with s, and returns the instance that s is taken
// from, if any. A lease on s itself is not ended, because it passes directly to the author.
func (a *applier) endParked(s *slot) (from InstanceID) {
	if s.held() {
		return s.owner.ID
	}
	w, first := a.w, len(a.w.journal)
	for h := range s.topic.conflicts(s.partition) {
		if a.ignoresConflict(h, s.partition) {
			continue
		}
		w.saveForUndo(h)
		a.keyEvent(Released, h.owner.ID, h.key(), h.epoch).By = a.author.ID
	}
	for _, g := range w.journal[first:] {
		w.free(g.slot)
	}
	if len(w.journal) > first {
		from = w.journal[first].owner.ID
	}
	return from
}
