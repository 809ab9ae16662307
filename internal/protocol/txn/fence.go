package txn

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Fences decides whose transactional IDs a member fences: those of the instances that it evicts, and of
// evicted instances whose keys it gets. A fence aborts an open transaction before its timeout. Safety
// does not depend on it. The zero value is ready to use.
type Fences struct {
	orphans map[lease.Key]lease.InstanceID // free keys, by the evicted instance that held them
}

// Observe returns the instances that self should fence after these events, each once.
func (f *Fences) Observe(events []lease.Event, self lease.InstanceID) (targets []lease.InstanceID) {
	add := func(id lease.InstanceID) {
		if id != self && !slices.Contains(targets, id) {
			targets = append(targets, id)
		}
	}
	for i := range events {
		switch e := &events[i]; {
		case e.Kind == lease.Evicted && e.By == self:
			add(e.Instance)
		case e.Kind == lease.Released && e.Record == lease.KindEvict:
			if f.orphans == nil {
				f.orphans = map[lease.Key]lease.InstanceID{}
			}
			f.orphans[e.Key] = e.Instance
		case e.Kind == lease.Granted:
			if evicted, ok := f.orphans[e.Key]; ok && e.Instance == self {
				add(evicted)
			}
			delete(f.orphans, e.Key)
		case e.Kind == lease.Rebased:
			f.orphans = nil
		}
	}
	return targets
}
