package stalls

import (
	"cmp"
	"maps"
	"slices"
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
	found     map[lease.Key]Found
	postponed map[lease.Key]Found // published only for a partition that has no other lasting condition
	threshold extension.StallThreshold
	movedAt   time.Duration // Mono of the last round in which a committed offset had moved
}

// Found is a condition of a partition.
type Found struct {
	extension.Condition
	Began  time.Duration // Mono
	passed bool          // a later message of the partition has been finished
}

// waitsForApplication reports whether the application may just be slow.
func (c *Found) waitsForApplication() bool {
	return c.Kind == extension.ConditionStalled || c.Kind == extension.ConditionUnread
}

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

// UpdateConditions finds what holds each partition back. It runs after Check. known holds the failures
// that the caller has found; they take precedence, the earlier ones first. wall is the time at now.
func (m *Monitor) UpdateConditions(parts []*Partition, known []Found, now time.Duration, wall time.Time) {
	w := &m.conditions
	before := w.found
	w.now, w.found = now, map[lease.Key]Found{}
	for _, p := range parts {
		status := p.Buffer.Status()
		if status.Position != p.position {
			p.position, w.movedAt = status.Position, now
		}
		if wait, ok := p.wait(now); ok && !p.Buffer.Closed() {
			wait.passed = status.Passed
			w.found[p.Key] = wait
		}
	}
	postponed := map[lease.Key]Found{}
	for _, c := range slices.Backward(known) {
		if c.Cause != extension.CauseDelayed {
			w.found[c.Key] = c
			continue
		}
		c.Since = wall.UnixMilli()
		if old := w.postponed[c.Key]; c.continues(&old) {
			c.Since = old.Since
		}
		postponed[c.Key] = c
	}
	w.postponed = postponed
	for key, old := range before {
		if found := w.found[key]; found.continues(&old) {
			found.Since, found.Began, found.passed = old.Since, old.Began, found.passed || old.passed
			w.found[key] = found
		} else if old.waitsForApplication() && (found.Kind == 0 || found.Kind == old.Kind) {
			w.threshold.Observe(old.Began, now)
		}
	}
	for key, found := range w.found {
		if found.Since == 0 {
			found.Since = wall.Add(found.Began - now).UnixMilli()
			w.found[key] = found
		}
	}
}

// wait returns how p waits for the application, if it does.
func (p *Partition) wait(now time.Duration) (Found, bool) {
	if now-p.from >= extension.MinStall {
		d := p.Owner.Deliveries()
		if began := max(d.Since, p.from); d.Held > 0 && d.Oldest == p.at && now-began >= extension.MinStall {
			reason := "the message was delivered and is not committed"
			if d.Calls {
				reason = "the handler has not returned"
			}
			return p.Condition(began, extension.Condition{Kind: extension.ConditionStalled, Offset: d.Oldest, Batch: d.Batch, Reason: reason}), true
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

// Conditions returns those that have lasted long enough to publish, in no order.
func (m *Monitor) Conditions() (lasting []extension.Condition) {
	w := &m.conditions
	postponed := maps.Clone(w.postponed)
	for key, found := range w.found {
		after := problems.LastsAfter
		if found.waitsForApplication() {
			after = min(w.threshold.At(w.now), cmp.Or(m.config.StallTimeout, clock.Never))
			found.Cause = m.judge(&found)
		}
		if w.now-found.Began >= after || found.Kind == extension.ConditionBlocked {
			lasting = append(lasting, found.Condition)
			delete(postponed, key)
		}
	}
	for _, found := range postponed {
		lasting = append(lasting, found.Condition)
	}
	return lasting
}
