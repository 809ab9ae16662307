package lease

// directive applies a Seek. Every other kind, known or not, only renews its author here.
func (a *applier) directive() {
	if a.rec.Directive.Kind == Seek {
		a.seek()
	}
}

// seek sets progress, and is the only way to lower it. It gives the affected leases a new epoch,
// which invalidates everything in flight under the old one.
func (a *applier) seek() {
	w, d := a.w, &a.rec.Directive
	if !d.Key.valid() || d.Next < 0 {
		a.skipped(d.Key, Malformed)
		return
	}
	t := w.topics.find(d.Key.Topic)
	if reason := a.checkSeek(t); reason != NoReason {
		a.skipped(d.Key, reason)
		return
	}
	if t == nil {
		t = w.topic(d.Key.Topic)
	}
	if d.Key.Partition == WholeTopic {
		a.seekTopic(t)
		return
	}
	w.setProgress(w.makeSlot(t, d.Key.Partition), d.TopicID, d.Next)
	a.finishSeek(d.Key, t.cover(d.Key.Partition))
}

// checkSeek returns the reason to skip the Seek, or NoReason.
func (a *applier) checkSeek(t *topic) Reason {
	w, d := a.w, &a.rec.Directive
	whole := d.Key.Partition == WholeTopic
	holder := t.cover(d.Key.Partition) // for a whole-topic key, only a lease on the whole topic
	missing := 0
	switch {
	case d.Epoch != NoEpoch && holder == nil:
		return NotHeld
	case d.Epoch != NoEpoch && holder.epoch != d.Epoch:
		return OldEpoch
	case t == nil && whole:
		return NoReason
	case whole:
		for s := range t.slots.partitions() {
			if s.idChain.replaces(d.TopicID) {
				return OldTopic
			}
		}
		for p := range t.partitions() {
			if t.slots.at(p) == nil {
				missing++
			}
		}
	default:
		s := t.find(d.Key.Partition)
		if s == nil {
			missing = 1
		} else if s.idChain.replaces(d.TopicID) {
			return OldTopic
		}
	}
	if w.keys+missing > MaxKeys {
		return TooMany
	}
	return NoReason
}

// seekTopic sets the progress of every partition that is below the topic's partition count or
// already has a slot.
func (a *applier) seekTopic(t *topic) {
	w, d := a.w, &a.rec.Directive
	for p := range t.partitions() {
		w.makeSlot(t, p)
	}
	for s := range t.slots.partitions() {
		w.setProgress(s, d.TopicID, d.Next)
	}
	if t.cover(WholeTopic) == nil {
		a.finishSeek(d.Key, nil)
	}
	for s := range t.leases() {
		a.finishSeek(s.key(), s)
	}
	w.prune(t)
}

// finishSeek reports the Seek of k, and gives the covering lease, if any, its new epoch.
func (a *applier) finishSeek(k Key, covering *slot) {
	e := a.keyEvent(Sought, InstanceID{}, k, NoEpoch)
	e.Next = a.rec.Directive.Next
	if covering != nil {
		a.w.assign(covering, covering.owner, a.rec.Offset)
		e.Instance, e.Epoch = covering.owner.ID, covering.epoch
	}
}
