package member

import rules "github.com/kafka-marshal/marshal/internal/protocol/progress"

// ReportPlaceholders writes a heartbeat that names the next placeholder topic ID for each of the given
// partitions, which the member holds and has not started. It writes nothing for a placeholder that is already
// on its way. Only the key and the epoch of each position are used.
//
// A heartbeat changes neither the epoch nor the seek mark, so the claim and its transaction checkpoint stay valid.
func (m *Member) ReportPlaceholders(ps []Position, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	for _, p := range ps {
		recorded, _ := m.world().Progress(p.Key.Topic, p.Key.Partition)
		before := m.heartbeat.dirty[p.Key]
		m.notePosition(Position{Key: p.Key, Epoch: p.Epoch, TopicID: rules.NextPlaceholder(recorded)})
		if m.heartbeat.dirty[p.Key] != before {
			m.heartbeat.extraAt = m.now
		}
	}
	return m.advance(now)
}

// isPlaceholder reports whether p comes from ReportPlaceholders. Such a position is no offset to hand over.
func (p *Position) isPlaceholder() bool { return rules.IsPlaceholder(p.TopicID) }
