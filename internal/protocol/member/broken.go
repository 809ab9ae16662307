package member

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// This file holds the deliberately wrong behaviour for those BREAK rules that need more than a
// skipped comparison. None of it has any effect without the build tag marshalbreak.

// countUnprovenSilence counts time as a peer's silence although no read-back has shown that the log
// was available. It does nothing unless a rule is broken.
func (m *Member) countUnprovenSilence() {
	switch {
	case rule.Broken(rule.LogLive):
		for _, p := range m.detector.peers {
			p.silent = m.now - p.readAt
			m.checkExpiry(p, m.now)
		}
	case rule.Broken(rule.OpenGap):
		since := m.now - m.own.readAt
		for _, p := range m.detector.peers {
			if m.own.anyRead && m.gapCounts(since, p) && p.silent+min(since, m.now-p.readAt) >= p.ttl && !p.expired {
				p.expiredAt = m.now
				m.setLiveness(p, p.parked, true)
			}
		}
	}
}

// compareTimestamps wrongly measures a peer's silence as the difference between the broker's
// timestamps of our latest record and the peer's.
func (m *Member) compareTimestamps(p *peer, now time.Duration) {
	ours, theirs := m.self(), m.world().Instance(p.id)
	if ours != nil && theirs != nil && ours.RenewedTime != 0 && theirs.RenewedTime != 0 { // a snapshot has no timestamps
		p.silent = time.Duration(ours.RenewedTime-theirs.RenewedTime) * time.Millisecond
		m.checkExpiry(p, now)
	}
}

// resetStartTime wrongly treats a retry as the start of writing a record.
func (m *Member) resetStartTime(seq uint64, now Now) {
	for i := range m.own.sent {
		if m.own.sent[i].seq == seq {
			m.own.sent[i].started = m.withBootTime(now)
		}
	}
}
