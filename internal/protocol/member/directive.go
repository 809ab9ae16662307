package member

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Publish writes a directive that only feeds the extension state. Unlike a Seek, it is not written
// again if it is lost, and it is dropped while the member cannot read its own records.
func (m *Member) Publish(d lease.Directive, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	if m.stage == joined && !m.writesSuspended() && m.unreadHeartbeats() < maxUnread {
		m.write(lease.Record{Kind: lease.KindDirective, Directive: d}, now)
	}
	return m.advance(now)
}
