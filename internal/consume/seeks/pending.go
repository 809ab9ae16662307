package seeks

import (
	"errors"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

var errRefused = errors.New("the group's state has reached its size limit")

// Pending holds the seeks that callers are waiting for, by partition. The group lock guards it.
type Pending map[lease.Key][]*Seek

// Add starts to follow seeks.
func (p Pending) Add(batch []*Seek) {
	for _, s := range batch {
		p[s.Key] = append(p[s.Key], s)
	}
}

// Remove undoes Add.
func (p Pending) Remove(batch []*Seek) {
	for _, s := range batch {
		p[s.Key] = slices.DeleteFunc(p[s.Key], func(other *Seek) bool { return other == s })
		if len(p[s.Key]) == 0 {
			delete(p, s.Key)
		}
	}
}

// Written assigns the sequence number of r, a record of the given instance, to the unwritten seeks of
// its partition. Only the latest is written, and it stands for all of them.
func (p Pending) Written(r *lease.Record, by lease.InstanceID) {
	if r.Kind != lease.KindDirective || r.Directive.Kind != lease.Seek || r.Directive.Epoch != lease.NoEpoch {
		return
	}
	for _, s := range p[r.Directive.Key] {
		if s.by == by && s.seq == 0 {
			s.seq = r.Seq
		}
	}
}

// Applied completes the seeks that a Sought event resolves.
func (p Pending) Applied(e *lease.Event, tokenBase int64) {
	for _, s := range p.resolvedBy(e) {
		s.applied, s.token = true, tokenBase+e.Offset
		s.newest = s.Next == e.Next // otherwise the later seek commits to Kafka
		s.free = e.Instance.IsZero()
	}
}

// Refused fails the seeks whose record had no effect. oldTopic is the error for a replaced topic ID.
func (p Pending) Refused(e *lease.Event, oldTopic error) {
	for _, s := range p.resolvedBy(e) {
		s.Err = errRefused
		if e.Reason == lease.OldTopic {
			s.Err = oldTopic
		}
	}
}

// resolvedBy returns the seeks that an event resolves. Its sequence number can be higher than theirs,
// because a void record is rewritten or superseded. The offset cannot identify a seek, because an
// earlier seek to the same offset may be in flight.
func (p Pending) resolvedBy(e *lease.Event) (resolved []*Seek) {
	for _, s := range p[e.Key] {
		if s.by == e.Author && s.seq != 0 && s.seq <= e.Seq && !s.Over() {
			resolved = append(resolved, s)
		}
	}
	return resolved
}
