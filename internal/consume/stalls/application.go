package stalls

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/window"
)

// Outside Run, Marshal sees only which messages the application takes and commits. The oldest uncommitted
// one may simply wait in a buffer for a flush, while the loop hangs on a later one or in the flush itself.
// This file works out what can be said about such an application.

// Taken is the message or batch that the application took last. It is zero if that is committed, or is of
// another partition.
type Taken struct{ From, To int64 } // To is exclusive

// lastTaken is a consumer's latest Taken. It outlasts the claim, as a hang does.
type lastTaken struct {
	Taken
	p           *Partition
	at          time.Duration // Mono when it was first seen
	uncommitted int           // in all partitions
}

// survey looks at the messages that are in flight, for the rest of a round.
func (m *Monitor) survey(parts []*Partition, now time.Duration) {
	uncommitted := 0
	m.awaited = false
	for _, p := range parts {
		before := p.seen.Taken
		p.seen = p.Owner.Deliveries()
		uncommitted += p.seen.Held
		m.awaited = m.awaited || p.seen.Awaited
		switch taken := p.seen.Taken; {
		case taken.To != 0 && taken != before:
			m.last = lastTaken{Taken: taken, p: p, at: now}
		case taken.To == 0 && (p.seen.Latest || m.last.p == p) && !p.Buffer.Closed():
			m.last = lastTaken{}
		}
	}
	if m.last.uncommitted == 0 || !m.lostSince(m.last.at) {
		m.last.uncommitted = uncommitted
	}
	m.overdue = m.findOverdue(parts, now)
}

// lastOverdue takes the place of lastTaken in a pool whose other readers go on. The reader that hangs took
// nothing after the message that it hangs on, so that is the last of the overdue ones.
type lastOverdue struct {
	window.Delivery
	p       *Partition // nil if it would tell nothing new
	applies bool
}

// findOverdue returns the lastOverdue of this round. A reader fills its buffer over some time, so a message
// counts as overdue at half the age of the oldest. The last one must be well beyond that. Otherwise messages are
// still piling up, as in a healthy buffer or in a queue behind the oldest. Such a queue also stops growing
// once its partition is full.
//
// If that last message has been skipped, the others are probably good. It is then m.stuckOn, until they are committed.
func (m *Monitor) findOverdue(parts []*Partition, now time.Duration) lastOverdue {
	oldest, limit := oldestOf(parts), cmp.Or(m.config.StallTimeout, extension.MaxStall)
	if !m.stuckOn.follows(oldest) {
		m.stuckOn = nil
	}
	if oldest == nil || oldest.seen.Batch || now-oldest.seen.Since < min(extension.MinStall, limit) {
		return lastOverdue{}
	}
	stopped := !m.awaited && now-m.last.at >= min(extension.MinStall, limit/2)
	if m.last.p != nil && (stopped || m.stuckOn == nil && (!m.isPassed(oldest, now) || m.skippedSince(m.last.at))) { // no reader seems to go on
		return lastOverdue{}
	}
	last, several := lastOverdue{applies: true}, false
	age := min((now-oldest.seen.Since)/2, limit)
	by := now - age
	for _, p := range parts {
		if p.seen.Held == 0 || p.seen.Since > by {
			continue
		}
		if d, found := p.Owner.LastHeld(by); found {
			several = several || last.p != nil || d.Offset != p.seen.Oldest
			if last.p == nil || d.Compare(last.Delivery) > 0 {
				last.Delivery, last.p = d, p
			}
		}
	}
	skip := m.skipped.Load()
	skipped := skip.follows(oldest) && cmp.Or(skip.delivery.Compare(last.Delivery), cmp.Compare(skip.at, last.Offset)) >= 0
	if skipped {
		last.Delivery = skip.delivery
	}
	pilingUp := now-last.At < age+age/2 || oldest.Buffer.Full() && !oldest.Buffer.Status().Passed
	if skipped && !pilingUp && m.othersGoOn(parts, skip) {
		m.stuckOn = skip
	}
	if !several || pilingUp || skipped || m.stuckOn != nil && last.Compare(m.stuckOn.delivery) <= 0 {
		last.p = nil
	}
	return last
}

// follows reports whether the application took a skipped message after the oldest one of p. Both may be nil.
func (h *Hang) follows(p *Partition) bool {
	return h != nil && p != nil && p.seen.Since <= h.delivery.At
}

// othersGoOn reports whether readers have passed a skipped message. Otherwise the application may be one idle
// loop with a buffer. isPassed cannot tell, because it takes the skip for a commit.
func (m *Monitor) othersGoOn(parts []*Partition, skip *Hang) bool {
	named := m.overdue.p != nil && m.overdue.Delivery == skip.delivery
	return named || m.conditions.committedAt-skip.since >= extension.MinStall || slices.ContainsFunc(parts, func(p *Partition) bool {
		status := p.Buffer.Status()
		return p.seen.Newest > skip.delivery.At && status.Taken-status.Pending > 1
	})
}

// oldestOf returns the partition with the oldest message in flight. It returns nil if there is none, and under Run.
func oldestOf(parts []*Partition) (oldest *Partition) {
	for _, p := range parts {
		if p.seen.Held > 0 && !p.seen.Calls && (oldest == nil || p.seen.Since < oldest.seen.Since) {
			oldest = p
		}
	}
	return oldest
}

// isPassed reports whether the application has committed later messages than the oldest of p.
func (m *Monitor) isPassed(p *Partition, now time.Duration) bool {
	return p.Buffer.Status().Passed || now-m.conditions.committedAt < (now-p.seen.Since)/2
}

// lastTaken returns the remark on what the stuck reader took last, if that adds to naming the oldest
// message. wall is the time at now.
func (m *Monitor) lastTaken(now time.Duration, wall time.Time) (extension.Remark, bool) {
	if o := &m.overdue; o.p != nil {
		return extension.Remark{Kind: extension.LastOverdue, Key: o.p.Key, Offset: o.Offset, Last: o.Offset, Since: wall.Add(o.At - now)}, true
	}
	l := &m.last
	if m.overdue.applies || l.p == nil || l.uncommitted < 2 {
		return extension.Remark{}, false
	}
	return extension.Remark{
		Kind: extension.LastTaken, Key: l.p.Key, Offset: l.From, Last: l.To - 1, Uncommitted: l.uncommitted, Since: wall.Add(l.at - now),
	}, true
}

// aboutLastTaken returns what to add to a log line about an uncommitted message.
func (m *Monitor) aboutLastTaken(now time.Duration) string {
	if r, ok := m.lastTaken(now, time.Time{}); ok {
		return "; " + r.Text(time.Time{})
	}
	return ""
}

// remarks returns what there is to say about the application. waits says that it holds a partition back.
func (m *Monitor) remarks(waits bool) (remarks []extension.Condition) {
	w := &m.conditions
	add := func(kind extension.RemarkKind, h *Hang) {
		remarks = append(remarks, extension.Remark{Kind: kind, Key: h.key, Offset: h.at, Since: w.wallAtZero.Add(h.since)}.Condition())
	}
	hung, skipped := m.unanswered(doubtHung, &m.hung), m.unanswered(doubtSkipped, &m.skipped)
	if hung != nil && m.watchdog.certain {
		add(extension.Hung, hung)
	} else if hung != nil {
		add(extension.MayHang, hung)
	}
	if waits && skipped != nil && !m.awaited && w.now-skipped.since >= extension.MinStall {
		add(extension.StuckAfterSkip, skipped)
	} else if waits && m.stuckOn != nil {
		add(extension.StuckAfterSkip, m.stuckOn)
	}
	if r, ok := m.lastTaken(0, w.wallAtZero); ok && (hung != nil || waits && (m.overdue.applies || w.now-m.last.at >= extension.MinStall)) {
		remarks = append(remarks, r.Condition())
	}
	return remarks
}

// companyShare is the part of a message's age that another message must have reached to be as much in doubt.
const companyShare = 4

// singleOut returns the partition whose oldest message stands out from all that are in flight, or nil. Either
// it is the only one, or later messages have passed it and keep coming, and those in flight are much younger.
func (m *Monitor) singleOut(parts []*Partition, now time.Duration) (oldest *Partition, passed bool) {
	if oldest = oldestOf(parts); oldest == nil {
		return nil, false
	}
	held, next := 0, now // when the second oldest was delivered
	for _, p := range parts {
		if held += p.seen.Held; p != oldest && p.seen.Held > 0 {
			next = min(next, p.seen.Since)
		}
	}
	// The application may still hang on a message that is no longer in flight, or in a flush that included it.
	since, committedAt := oldest.seen.Since, m.conditions.committedAt
	age := now - since
	if age < extension.MinStall || m.skippedSince(since) || m.lostSince(min(since, committedAt)) {
		return nil, false
	}
	if oldest.seen.Held > 1 {
		next = min(next, cmp.Or(oldest.Owner.SecondSince(), now))
	}
	passed = m.isPassed(oldest, now)
	stopped := m.last.p != nil && now-m.last.at >= m.conditions.threshold.At(now) // so it may hang on the last one
	if held == 1 || passed && now-next < age/companyShare && !stopped {
		return oldest, passed
	}
	return nil, false
}

// fillsBeforeWarning is how often a partition must wait for a commit of its whole window before it is reported.
const fillsBeforeWarning = 3

// checkCommitPace warns once if MaxInFlight limits an application that commits many messages at a time. Such an
// application takes a whole window quickly, and then waits for more. One with a slow handler commits as it goes,
// so that its window is refilled bit by bit.
func (m *Monitor) checkCommitPace(p *Partition, status fetch.Status, now time.Duration) {
	d := p.seen
	switch {
	case status.Lag == 0:
		p.fills = 0
	case status.Blocked && d.Awaited && d.Held > 1 && 2*d.Held > status.Taken && d.Since > p.filledAt && now-d.Newest > d.Newest-d.Since:
		p.fills, p.filledAt = p.fills+1, d.Newest
	}
	if p.fills >= fillsBeforeWarning && !m.warnedOfPace {
		m.warnedOfPace = true
		m.host.Warn(fmt.Sprintf("MaxInFlight limits how fast %s is read: the application takes %d messages, and then waits for more until it "+
			"commits them; unless it needs that time to process them, raise ConsumerOptions.MaxInFlight or commit more often", p, status.Taken))
	}
}
