package offsetrules

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Orphans tracks the claims whose owner one consumer saw alive and then evicted. The group was
// running throughout, so a commit by another client on such a partition is not a reset. The zero
// value is ready to use.
type Orphans struct {
	alive  map[lease.InstanceID]bool
	claims map[lease.Key]bool
}

// Observe takes the events of whole records, from the time that the consumer was created.
func (o *Orphans) Observe(events []lease.Event) {
	if o.alive == nil {
		o.alive, o.claims = map[lease.InstanceID]bool{}, map[lease.Key]bool{}
	}
	var evicted lease.InstanceID
	for i := range events {
		switch e := &events[i]; e.Kind {
		case lease.Renewed:
			o.alive[e.Instance] = true
		case lease.Left, lease.Evicted:
			if e.Kind == lease.Evicted && o.alive[e.Instance] {
				evicted = e.Instance
			}
			delete(o.alive, e.Instance)
		case lease.Released:
			if e.Instance == evicted {
				o.claims[e.Key] = true
			}
		}
	}
}

// Has reports whether the claim has been orphaned.
func (o *Orphans) Has(key lease.Key) bool { return o.claims[key] }
