package member

import (
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// interruption is a change to a partition's mark that has not been read back.
type interruption struct {
	marked bool
	seq    uint64 // 0 if it has yet to be written
}

// Interrupted is extension.State.Interrupted with this member's changes that are not read back yet.
func (m *Member) Interrupted(partition lease.Key) bool {
	if i, pending := m.interruptions[partition]; pending {
		return i.marked
	}
	return m.shared.Log.Extension().Interrupted(partition)
}

// SetInterrupted sets or removes the mark of a partition that this member holds. It may be called while
// an Output is carried out. The next call that returns an Output writes the change, ahead of any Release
// or Leave.
func (m *Member) SetInterrupted(partition lease.Key, marked bool) {
	if m.stage != joined || m.Interrupted(partition) == marked {
		return
	}
	if m.interruptions == nil {
		m.interruptions = map[lease.Key]interruption{}
	}
	m.interruptions[partition] = interruption{marked: marked}
}

// writeInterruptions writes the changes that are new or whose record had no effect. Like a Release, it
// does so even while a read-back is overdue, because that is when drains time out.
func (m *Member) writeInterruptions(now Now) {
	if len(m.interruptions) == 0 {
		return
	}
	if m.now < m.pending.retryAt {
		m.reconcileAt(m.pending.retryAt)
		return
	}
	type group struct {
		topic  string
		marked bool
	}
	var order []group
	partitions := map[group][]int32{}
	for _, k := range slices.SortedFunc(maps.Keys(m.interruptions), lease.CompareKeys) {
		i := m.interruptions[k]
		if _, l, owned := m.world().Owner(k.Topic, k.Partition); !owned || l.Instance != m.cfg.Instance {
			delete(m.interruptions, k)
		} else if i.seq == 0 {
			g := group{k.Topic, i.marked}
			if partitions[g] == nil {
				order = append(order, g)
			}
			partitions[g] = append(partitions[g], k.Partition)
		}
	}
	for _, g := range order {
		for _, d := range extension.InterruptionDirectives(g.topic, partitions[g], g.marked) {
			seq := m.write(lease.Record{Kind: lease.KindDirective, Directive: d}, now)
			written, _ := extension.DecodeInterruptions(d.Body)
			for _, id := range written {
				m.interruptions[lease.Key{Topic: g.topic, Partition: id}] = interruption{g.marked, seq}
			}
		}
	}
}

// resolveInterruptions forgets the changes that were read back.
func (m *Member) resolveInterruptions(r resolution) {
	for k, i := range m.interruptions {
		switch r.of(i.seq) {
		case accepted:
			delete(m.interruptions, k)
		case noEffect:
			m.interruptions[k] = interruption{marked: i.marked}
		}
	}
}
