package extension

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	conditionEvery   = 5 * time.Second  // between a member's reports, on average
	conditionBurst   = 4                // reports that may follow each other sooner
	conditionRefresh = 10 * time.Second // before a report in which only counts have changed
	conditionResend  = 3 * time.Second  // before a report that was not read back is written again
)

// ConditionPublisher decides when a member writes its report. The zero value is ready to use.
type ConditionPublisher struct {
	sent     ConditionReport
	sentAt   time.Duration
	awaiting bool          // sent has not been read back
	spent    time.Duration // when the full burst is available again
}

// Next returns the directive that member id should write now, if any, for s to hold want. It
// compares with s, so a report that is lost, or hidden by a snapshot, is repeated.
func (p *ConditionPublisher) Next(s *State, id lease.InstanceID, want ConditionReport, now time.Duration) (lease.Directive, bool) {
	stored := s.conditions[id]
	inEffect := stored == storedReport{body: p.sent.body}
	p.awaiting = p.awaiting && !inEffect
	switch age := now - p.sentAt; {
	case stored == storedReport{body: want.body},
		p.awaiting && age < conditionResend,
		inEffect && want.outline == p.sent.outline && age < conditionRefresh,
		p.spent-now > (conditionBurst-1)*conditionEvery:
		return lease.Directive{}, false
	}
	*p = ConditionPublisher{sent: want, sentAt: now, awaiting: true, spent: max(p.spent, now) + conditionEvery}
	return directive(ReportConditions, "", []byte(want.body)), true
}

// MinStall is the shortest wait for the application that counts as a condition.
const MinStall = 3 * time.Second

// MaxStall is the longest wait for the application that may go unreported.
const MaxStall = time.Minute

const stallMemory = 10 * time.Minute

// StallThreshold learns how long an application normally takes, so that one with slow handlers or
// large batches is not reported as stalled all day. The zero value is ready to use.
type StallThreshold struct {
	waits   [3]time.Duration // the latest ones, newest first
	endedAt time.Duration
}

// Observe records a wait of at least MinStall that has ended. Waits that overlap count as one,
// because a single outage stalls many partitions.
func (t *StallThreshold) Observe(began, now time.Duration) {
	switch wait := now - began; {
	case began-t.endedAt > stallMemory:
		t.waits, t.endedAt = [3]time.Duration{wait}, now
	case began < t.endedAt:
		t.waits[0] = max(t.waits[0], wait)
	default:
		t.waits, t.endedAt = [3]time.Duration{wait, t.waits[0], t.waits[1]}, now
	}
}

// At returns how long a wait must be to count: twice the shortest of the last three, within limits.
func (t *StallThreshold) At(now time.Duration) time.Duration {
	if now-t.endedAt > stallMemory {
		return MinStall
	}
	return min(max(2*slices.Min(t.waits[:]), MinStall), MaxStall)
}

// Seen returns the longest of the last three waits before one that began at the given time, and the
// longest that two of them have reached.
func (t *StallThreshold) Seen(began time.Duration) (once, twice time.Duration) {
	if began-t.endedAt > stallMemory {
		return 0, 0
	}
	waits := t.waits
	slices.Sort(waits[:])
	return waits[2], waits[1]
}
