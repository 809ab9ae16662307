package run

import (
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
)

// failureLog reports failures, except those that repeat a recent one.
type failureLog struct {
	options   *Options
	limits    map[logKind]*logLimit
	blockedAt time.Duration // Mono when a blocked key was last reported
}

// logKind is what the failures that share a logLimit have in common.
type logKind struct {
	state failureState
	class string // see errorClass
}

// logLimit allows one log line per cause in each interval of problems.ReportEvery. It stops at
// maxLoggedCauses, because an application's error may have a different text for every message.
type logLimit struct {
	until   time.Duration // Mono
	causes  []uint64      // those logged in this interval
	skipped int           // failures since the last line
}

const maxLoggedCauses = 8

func (l *logLimit) allow(cause uint64, now time.Duration) bool {
	if now >= l.until {
		l.until, l.causes = now+problems.ReportEvery, l.causes[:0]
	}
	if len(l.causes) == maxLoggedCauses || slices.Contains(l.causes, cause) {
		l.skipped++
		return false
	}
	l.causes = append(l.causes, cause)
	return true
}

// summary returns what a line says about the failures that were left out before it.
func (l *logLimit) summary() string {
	skipped := l.skipped
	l.skipped = 0
	if skipped == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d similar failures were not logged)", skipped)
}

// add passes the last failure of m to trouble, which is its partition's Owner.Trouble.
func (l *failureLog) add(f *failure, m *record, trouble func(offset int64, err error, text string), now time.Duration) {
	kind := logKind{f.state, f.last.class}
	limit := l.limits[kind]
	if limit == nil {
		limit = new(logLimit)
		l.limits[kind] = limit
	}
	if !limit.allow(f.last.cause, now) {
		return
	}
	if f.state == blocked {
		l.blockedAt = now
	}
	text := fmt.Sprintf("%s/%d: offset %d failed, %s: %s", m.Topic, m.Partition, m.Offset, f.describe(l.options), f.last.redacted(m))
	text += limit.summary()
	if f.last.stack != nil {
		text += "\n" + string(f.last.stack)
	}
	trouble(m.Offset, f.report(l.options), text)
}

// reminderDue reports whether a blocked key should be reported again.
func (l *failureLog) reminderDue(now time.Duration) bool {
	return now >= l.blockedAt+problems.RemindEvery
}
