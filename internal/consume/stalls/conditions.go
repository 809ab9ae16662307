package stalls

import (
	"cmp"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// conditionInterval is the least time between two rounds, however often offsets are collected.
const conditionInterval = 500 * time.Millisecond

// conditionWatch finds what holds a consumer's partitions back. Only the loop uses it.
type conditionWatch struct {
	now       time.Duration // Mono of the current round
	found     map[slot]Found
	threshold extension.StallThreshold
	movedAt   time.Duration // Mono of the last round in which a committed offset had moved

	committedAt time.Duration // like movedAt, but the start offset of a new partition does not count
	wallAtZero  time.Time     // the wall clock when Mono was 0
}

// Found is a condition of a partition.
type Found struct {
	extension.Condition
	Began    time.Duration // Mono
	passed   bool          // a later message of the partition has been finished
	timesOut time.Duration // Mono when the call reaches RunOptions.Timeout, or 0
	rank     int           // of a partition's conditions, the one with the lowest is its first
}

// An aspect is a set of conditions of which a partition has at most one. Those of different aspects
// concern different messages, so one does not hide another.
type aspect int

const (
	aspectObstacle    aspect = iota // a failure, or a limit that messages wait for
	aspectApplication               // see Partition.wait
	aspectLetters
	aspectRetryAfter
	aspectPostpone
	aspects
)

// slot is the place of a condition.
type slot struct {
	key    lease.Key
	aspect aspect
}

func (c *Found) slot() slot {
	switch {
	case c.waitsForApplication(), c.Kind == extension.ConditionPaused:
		return slot{c.Key, aspectApplication}
	case c.Kind == extension.ConditionDeadLettering:
		return slot{c.Key, aspectLetters}
	case c.Cause == extension.CausePostponed:
		return slot{c.Key, aspectRetryAfter}
	case c.Cause == extension.CauseDelayed:
		return slot{c.Key, aspectPostpone}
	}
	return slot{c.Key, aspectObstacle}
}

// waitsForApplication reports whether the application may just be slow.
func (c *Found) waitsForApplication() bool {
	return c.Kind == extension.ConditionStalled || c.Kind == extension.ConditionUnread
}

// timedOut reports whether a wait that has ended did so at Timeout, which says nothing about what is usual.
func (c *Found) timedOut(now time.Duration) bool { return c.timesOut != 0 && now >= c.timesOut }

// continues reports whether c is the same condition as one of the previous round.
func (c *Found) continues(old *Found) bool {
	return c.Kind == old.Kind && c.Epoch == old.Epoch && (c.Offset == old.Offset || !c.Kind.NamesMessage())
}

// Condition completes c as a condition of p that began at the given time (Mono).
func (p *Partition) Condition(began time.Duration, c extension.Condition) Found {
	mayFill := c.Kind.NamesMessage() || c.Kind == extension.ConditionHotKey || c.Cause == extension.CauseDelayed
	c.Key, c.Epoch, c.Full = p.Key, p.Epoch, mayFill && p.Buffer.Full()
	return Found{Condition: c, Began: began}
}

// ConditionsDue reports whether it is time for UpdateConditions.
func (m *Monitor) ConditionsDue(now time.Duration) bool {
	return now-m.conditions.now >= conditionInterval
}

// UpdateConditions finds what holds each partition back. It runs after Check. known holds the conditions
// that the caller has found; they take precedence, the earlier ones first. wall is the time at now.
func (m *Monitor) UpdateConditions(parts []*Partition, known []Found, now time.Duration, wall time.Time) {
	w := &m.conditions
	before := w.found
	w.now, w.found = now, map[slot]Found{}
	if zero := wall.Round(0).Add(-now); zero.Sub(w.wallAtZero).Abs() > time.Second { // a report that changes is written again
		w.wallAtZero = zero
	}
	for i, c := range known {
		if c.rank = i; c.Cause == extension.CauseDelayed {
			c.rank = len(known) + 1
		}
		w.add(c)
	}
	for _, p := range parts {
		if position := p.Buffer.Position(); position != p.position {
			if p.position, w.movedAt = position, now; p.hasPosition {
				w.committedAt = now
			}
		}
		p.hasPosition = true
	}
	suspect, passed := m.singleOut(parts, now)
	for _, p := range parts {
		wait, ok := p.wait(now)
		if !ok || p.Buffer.Closed() || w.explains(&wait) {
			continue
		}
		wait.passed, wait.rank = p.Buffer.Status().Passed, len(known)
		if wait.Kind == extension.ConditionStalled && !p.seen.Calls {
			if wait.Batch = p != suspect; p == suspect && passed {
				wait.Successes = extension.SuccessesAmong
			}
		}
		w.add(wait)
	}
	for at, old := range before {
		if found := w.found[at]; found.continues(&old) {
			found.Since, found.Began, found.passed = old.Since, old.Began, found.passed || old.passed
			w.found[at] = found
		} else if old.waitsForApplication() && (found.Kind == 0 || found.Kind == old.Kind) && !w.isHeldBack(at.key) && !old.timedOut(now) &&
			!m.skippedSince(old.Began) { // a wait that an operator has ended is not a usual one
			w.threshold.Observe(old.Began, now)
		}
	}
	for at, found := range w.found {
		if found.Since == 0 {
			found.Since = wall.Add(found.Began - now).UnixMilli()
			w.found[at] = found
		}
	}
}

// add records c, unless its slot is taken.
func (w *conditionWatch) add(c Found) {
	if _, taken := w.found[c.slot()]; !taken {
		w.found[c.slot()] = c
	}
}

// isHeldBack reports whether a partition has a failure or waits for a limit.
func (w *conditionWatch) isHeldBack(k lease.Key) bool {
	return w.found[slot{k, aspectObstacle}].Kind != 0 || w.found[slot{k, aspectRetryAfter}].Kind != 0
}

// explains reports whether another condition of its partition accounts for a wait for the application.
// A message that fails does not account for the slow call of another.
func (w *conditionWatch) explains(wait *Found) bool {
	obstacle := w.found[slot{wait.Key, aspectObstacle}]
	switch {
	case obstacle.Kind != 0 && (!obstacle.Kind.NamesMessage() || obstacle.Batch || wait.Kind != extension.ConditionStalled):
		return true
	case wait.Kind == extension.ConditionStalled:
		return wait.Count == 0 && w.isHeldBack(wait.Key)
	}
	return false
}

// wait returns how p waits for the application, if it does.
func (p *Partition) wait(now time.Duration) (Found, bool) {
	if now-p.from >= extension.MinStall {
		d := p.Owner.Deliveries()
		if began := max(d.Since, p.from); d.Held > 0 && d.Oldest == p.at && now-began >= extension.MinStall {
			found := p.Condition(began, d.stalled(now))
			if d.Timeout > 0 {
				found.timesOut = d.Since + d.Timeout
			}
			return found, true
		}
	}
	switch {
	case p.Owner.PausedLocally():
		return p.Condition(now, extension.Condition{Kind: extension.ConditionPaused, Offset: p.Buffer.Position(), Reason: "the application called Pause"}), true
	case now-p.ignored >= extension.MinStall:
		return p.Condition(p.ignored, extension.Condition{Kind: extension.ConditionUnread, Offset: p.Buffer.Position(), Reason: "the application is busy or not reading"}), true
	}
	return Found{}, false
}

// stalled describes the message that has been held longest.
func (d Deliveries) stalled(now time.Duration) extension.Condition {
	c := extension.Condition{Kind: extension.ConditionStalled, Offset: d.Oldest, Reason: extension.ReasonUncommitted}
	if !d.Calls {
		return c
	}
	c.Reason, c.Batch, c.Count = extension.ReasonHandlerRunning, d.Batch, d.Slow
	switch {
	case d.Timeout <= 0:
		c.Detail = extension.DetailNoTimeout
	case now-d.Since < d.Timeout+time.Second: // a handler needs a moment to return
		c.Detail = extension.DetailWithinTimeout
	default:
		c.Detail = extension.DetailPastTimeout
	}
	return c
}

// maxPatience limits what judge learns from an application's long waits.
const maxPatience = 30 * time.Minute

// judge says how much a wait for the application means. One that commits in batches looks stalled
// between them. So a wait is a fault only after StallTimeout or, without that, after a minute and after
// twice the time that the application has taken repeatedly.
func (m *Monitor) judge(c *Found) extension.Cause {
	w := &m.conditions
	wait := w.now - c.Began
	once, twice := w.threshold.Seen(c.Began)
	switch limit := cmp.Or(m.config.StallTimeout, min(max(2*twice, extension.MaxStall), maxPatience)); {
	case c.Kind == extension.ConditionUnread && wait < min(2*once, limit):
		return extension.CauseUsual
	case c.Kind == extension.ConditionUnread:
		return extension.CauseNone
	case wait >= limit && !c.passed && w.now-w.movedAt > wait/2:
		return extension.CauseOutage
	case wait >= limit:
		return extension.CauseNone
	case c.passed && wait >= 2*once:
		return extension.CausePassed
	}
	return extension.CauseUsual
}

// Conditions returns those that have lasted long enough to publish, in no order. A partition may have
// one for each aspect, of which all but the first are marked as Further. Remarks are among them.
func (m *Monitor) Conditions() (lasting []extension.Condition) {
	w, waits := &m.conditions, false
	for at, found := range w.found {
		c, ok := m.lasting(found)
		if !ok {
			continue
		}
		waits = waits || found.waitsForApplication()
		for a := range aspects {
			if other, exists := w.found[slot{at.key, a}]; exists && other.rank < found.rank && !c.Further {
				_, c.Further = m.lasting(other)
			}
		}
		lasting = append(lasting, c)
	}
	return append(lasting, m.remarks(waits)...)
}

// lasting returns a condition as it is published, and whether it is time for that.
func (m *Monitor) lasting(found Found) (extension.Condition, bool) {
	w := &m.conditions
	after := problems.LastsAfter
	switch {
	case found.Kind == extension.ConditionBlocked, found.Cause == extension.CauseDelayed:
		return found.Condition, true
	case found.waitsForApplication():
		after = min(w.threshold.At(w.now), cmp.Or(m.config.StallTimeout, clock.Never))
		found.Cause = m.judge(&found)
		if found.Cause == extension.CauseUsual && w.isHeldBack(found.Key) {
			return found.Condition, false
		}
		if found.Cause == extension.CauseUsual || found.Batch { // one message can hold up its whole batch
			found.Count = 0
		}
	}
	return found.Condition, w.now-found.Began >= after
}
