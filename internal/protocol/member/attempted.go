//go:build marshalbreak

package member

import "github.com/kafka-marshal/marshal/internal/protocol/rule"

// Attempted reports another attempt to write our record with this seq. It exists only to break a
// rule. In a normal build a retry keeps the start time of the first attempt, so the member need not
// be told.
func (m *Member) Attempted(seq uint64, now Now) {
	if rule.Broken(rule.Attempt) && m.stage != ended {
		m.observeTime(now)
		m.resetStartTime(seq, now)
	}
}
