package fetch

import "time"

// A reset skips or repeats messages, and brokers can be briefly wrong around an election. So Fetch
// and ListOffsets must agree several times, and for some time, that an offset is out of range.
const (
	resetChecks       = 3
	confirmBelowStart = time.Second // shorter, because retention keeps deleting meanwhile
	confirmBeyondEnd  = 3 * time.Second
)

// ResetPolicy says what to do about an offset that is confirmed to be out of range.
type ResetPolicy int

// The values match the public OutOfRange constants.
const (
	ResetToEarliest ResetPolicy = iota
	ResetToLatest
	FailOutOfRange
)

// offsetCheck is what ListOffsets showed after Fetch rejected an offset.
type offsetCheck struct {
	offset     int64 // the rejected offset
	committed  int64 // every message below it is finished
	read       int64 // earlier owners have read every message below it; 0 if unknown
	divergesAt int64 // where the leader's log diverges from what was read; -1 if it did not say so
	start, end int64 // log start offset and high watermark
	latest     int64 // end, or the last stable offset under ReadCommitted
	sameLeader bool  // Fetch and ListOffsets were served in the same leader epoch
}

// offsetFinding classifies an offsetCheck.
type offsetFinding int

const (
	offsetUnknown offsetFinding = iota
	offsetInRange
	offsetBelowStart
	offsetBeyondEnd
	offsetTruncated
)

func (c offsetCheck) finding() offsetFinding {
	switch {
	case !c.sameLeader || c.start < 0 || c.end < c.start || c.latest < 0:
		return offsetUnknown
	case c.divergesAt >= 0 && c.divergesAt < c.offset:
		return offsetTruncated
	case c.offset < c.start:
		return offsetBelowStart
	case c.offset > c.end:
		return offsetBeyondEnd
	}
	return offsetInRange
}

// resetEvidence is a run of checks with the same finding. A successful fetch discards it.
type resetEvidence struct {
	finding     offsetFinding
	checks      int
	first, last time.Duration // Mono
}

// add returns the evidence after one more check.
func (e resetEvidence) add(finding offsetFinding, now time.Duration) resetEvidence {
	if finding == offsetUnknown {
		return e
	}
	if finding != e.finding {
		e = resetEvidence{finding: finding, first: now}
	}
	e.checks, e.last = e.checks+1, now
	return e
}

// confirmed reports whether the evidence is enough to act on.
func (e resetEvidence) confirmed() bool {
	var needed time.Duration
	switch e.finding {
	case offsetTruncated:
		// The current leader's epoch history is proof. Ignoring it would skip messages.
		return true
	case offsetBelowStart:
		needed = confirmBelowStart
	case offsetBeyondEnd:
		needed = confirmBeyondEnd
	}
	return e.checks >= resetChecks && e.last-e.first >= needed
}

// resetAction is what to do about a rejected offset.
type resetAction int

const (
	resetRetry     resetAction = iota // fetch the same offset again
	resetDropEpoch                    // the same, without the last fetched epoch, which the leader rejects
	resetFail                         // stay, and return an error to readers
	resetRewind                       // resume at a lower offset
	resetSkip                         // resume at a higher offset
)

// decideReset returns what to do after check c, which e includes, and the offset to resume at.
func decideReset(c offsetCheck, e resetEvidence, policy ResetPolicy) (resetAction, int64) {
	to := c.start
	switch finding := c.finding(); {
	case finding == offsetUnknown || !e.confirmed():
		return resetRetry, c.offset
	case finding == offsetInRange:
		return resetDropEpoch, c.offset
	case finding == offsetBelowStart && c.start <= c.read:
		// No unread message is gone, so an owner that had kept running would not apply the policy either.
	case policy == FailOutOfRange:
		return resetFail, c.offset
	case finding == offsetTruncated:
		to = max(c.start, c.divergesAt)
	case policy == ResetToLatest:
		to = max(c.start, min(c.latest, c.end))
	}
	switch {
	case to < c.offset: // a rewind drops unfinished messages, so it must not pass them
		return resetRewind, max(c.start, min(to, c.committed))
	case to > c.offset:
		return resetSkip, to
	}
	return resetDropEpoch, to
}
