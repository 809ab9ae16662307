package lease

import "github.com/kafka-marshal/marshal/internal/protocol/rule"

// evict ends each target that has not renewed since the renewal that the record names. This is
// where an expired lease ends for the group.
func (a *applier) evict() {
	for _, target := range a.rec.Evict.Targets {
		t := a.w.instances[target.Instance]
		if reason := a.checkTarget(t, target.Renewed); reason != NoReason {
			a.event(Ignored, target.Instance).Reason = reason
			continue
		}
		a.event(Evicted, t.ID).By = a.author.ID
		if a.rec.Evict.Takeover {
			a.takeOver(t)
		}
		a.end(t)
	}
}

// checkTarget returns the reason why t may not be evicted, or NoReason.
func (a *applier) checkTarget(t *instance, renewed int64) Reason {
	switch {
	case t == nil:
		return TargetUnknown
	case t == a.author:
		return TargetSelf
	case t.Status == Ended:
		return TargetEnded
	case t.Renewed != renewed && !rule.Broken(rule.CAS):
		return RenewedSince
	case a.rec.Evict.Takeover && !a.mayTakeOver(t):
		return NoTakeover
	}
	return NoReason
}

// mayTakeOver reports whether the author may take over the keys of t: an earlier instance with the
// same client ID that has written nothing since the author joined.
func (a *applier) mayTakeOver(t *instance) bool {
	return (t.Client == a.author.Client || rule.Broken(rule.TakeoverClient)) &&
		t.FirstJoin < a.author.FirstJoin &&
		t.Status == Alive &&
		(t.Renewed < a.author.FirstJoin || rule.Broken(rule.TakeoverOrder)) &&
		(len(a.w.clients[t.Client]) == 2 || rule.Broken(rule.TakeoverClient)) // no third instance has the client ID
}

func (a *applier) takeOver(t *instance) {
	for _, s := range t.held.ordered() {
		a.keyEvent(TakenOver, a.author.ID, s.key(), a.rec.Offset).By = t.ID
	}
	for s := t.held.last(); s != nil; s = t.held.last() {
		a.w.assign(s, a.author, a.rec.Offset)
	}
}
