package stalls

import "time"

// A worker that stalls in an outage of its store is not at fault, and must get its share back soon. One that stalls
// while the others commit must not keep holding their messages up. This file tells the two apart.

// Group describes the progress of a consumer's group.
type Group struct {
	Offsets    int64 // the sum of the committed offsets of the consumer's topics
	OthersIdle bool  // other members own partitions, and have no lag
}

// stop holds the group's offsets from when the application's own had stopped, or a trial began. Any later
// change is another member's commit.
type stop struct {
	at      time.Duration // Mono of the application's last commit, or of that trial
	offsets int64
}

// noteStop keeps m.stop current. It waits for half of StallTimeout, so that it costs a busy consumer nothing.
func (m *Monitor) noteStop(now time.Duration) {
	if at := max(m.watchdog.trial.began, m.conditions.committedAt, 1); at > m.stop.at && now-at >= m.config.StallTimeout/2 {
		m.stop = stop{at, m.host.Group().Offsets}
	}
}

// marks describes the unfit marks of partitions that were given up while the application could commit nothing.
// Those partitions were not the cause, but the marks keep them from returning.
type marks struct {
	gaveUpAt time.Duration // Mono of the last, or 0 if there are none
	outage   bool          // the other members could not commit either
}

// GaveUp records that a claim is released as unfit. The caller holds the group's lock.
func (m *Monitor) GaveUp(now time.Duration) {
	if now != m.marks.gaveUpAt && now-m.conditions.committedAt > m.config.StallTimeout/2 {
		g := m.host.Group()
		m.marks = marks{gaveUpAt: now, outage: m.marks.outage || g.Offsets == m.stop.offsets && !g.OthersIdle}
	}
}

// ClearsMarks reports, once, that it is time to clear those marks. That is when a trial would begin, and only
// after an outage. A commit proves nothing, because some messages may not need the store.
func (m *Monitor) ClearsMarks(now time.Duration) bool {
	if !m.marks.outage || now-m.marks.gaveUpAt < firstTrialAfter(m.config.StallTimeout) {
		return false
	}
	m.marks = marks{}
	return true
}
