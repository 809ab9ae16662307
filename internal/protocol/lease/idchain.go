package lease

// idChain is a topic's current ID, linked to the remembered IDs that it had before it was
// re-created. A chain is immutable, so partitions with the same history share one.
type idChain struct {
	id     TopicID
	before *idChain
}

// topicID returns the current ID, or zero if it is unknown. l may be nil.
func (l *idChain) topicID() TopicID {
	if l == nil {
		return TopicID{}
	}
	return l.id
}

// replaced returns the earlier IDs, oldest first. l may be nil.
func (l *idChain) replaced() []TopicID {
	if l == nil || l.before == nil {
		return nil
	}
	return append(l.before.replaced(), l.before.id)
}

// replaces reports whether id is one of the earlier IDs. l may be nil.
func (l *idChain) replaces(id TopicID) bool {
	if l == nil || id.IsZero() {
		return false
	}
	for b := l.before; b != nil; b = b.before {
		if b.id == id {
			return true
		}
	}
	return false
}

// newest returns the chain truncated to its n newest IDs. l may be nil.
func (l *idChain) newest(n int) *idChain {
	if l == nil || n == 0 {
		return nil
	}
	before := l.before.newest(n - 1)
	if before == l.before {
		return l
	}
	return &idChain{l.id, before}
}

func (l *idChain) equal(o *idChain) bool {
	for ; l != o; l, o = l.before, o.before {
		if l == nil || o == nil || l.id != o.id {
			return false
		}
	}
	return true
}

// internChain returns the chain of id followed by before. It reuses the topic's latest chain if
// that is equal.
func (t *topic) internChain(id TopicID, before *idChain) *idChain {
	if t.idChain == nil || t.idChain.id != id || !t.idChain.before.equal(before) {
		t.idChain = &idChain{id, before}
		t.chainHash = t.idChain.hashOf(t.name)
	}
	return t.idChain
}
