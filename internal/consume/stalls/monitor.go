// Package stalls watches whether the application keeps up with one consumer. From the messages that
// are in flight it decides when a partition has stalled, when the whole application hangs, and which
// conditions to publish for "marshal why". It only reports; the caller releases claims.
//
// Read monitor.go first. Monitor.Check is one round. Only the Marshaler's loop calls a Monitor and
// reads a Partition, unless a method says otherwise. Times marked Mono are readings of a monotonic clock.
package stalls

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// WarnAfter is how long a message may stay uncommitted or unread without a warning if StallTimeout
// is not set. Healthy is not affected: the application has set no limit on its handlers.
const WarnAfter = 20 * time.Second

// Config holds the options with the same names.
type Config struct {
	StallTimeout   time.Duration
	StrictOrdering bool
}

// Host receives a Monitor's findings, and tells it about the group.
type Host interface {
	// Stalled emits an event about p.
	Stalled(p *Partition, s Stall)
	// Report shows a stall in Healthy and in events if it lasts. It is repeated in every round.
	Report(key string, p *Partition, s Stall)
	// Clear ends a problem that was given to Report.
	Clear(key string)
	// Warn writes a log line.
	Warn(text string)
	// Group is called with the group's lock held.
	Group() Group
}

// Stall describes a partition that waits for the application.
type Stall struct {
	Offset int64
	Age    time.Duration // how long it had lasted when it was found, if that is known
	Text   string
	Err    error
}

// Monitor watches the partitions of one consumer.
type Monitor struct {
	Liveness

	config     Config
	host       Host
	watchdog   watchdog
	stop       stop
	marks      marks
	remindAt   time.Duration // Mono of the next warning that nothing is read
	conditions conditionWatch

	last         lastTaken
	overdue      lastOverdue
	stuckOn      *Hang // a skipped message that still hangs one reader of a pool
	awaited      bool  // a reader may be waiting for a message
	warnedOfPace bool
}

// New returns a Monitor.
func New(host Host, config Config) *Monitor { return &Monitor{host: host, config: config} }

// Check looks for stalls. running says that Consumer.Run reads the partitions.
func (m *Monitor) Check(parts []*Partition, running bool, now time.Duration) {
	polled := m.config.StallTimeout > 0 && m.polled() // first: a commit from here on counts in the next round
	m.survey(parts, now)
	inFlight := false
	for _, p := range parts {
		if m.checkOldest(p, now) {
			inFlight = true
			m.watchdog.message = Hang{key: p.Key, at: p.at, since: p.from}
		}
		if running {
			m.checkHungHandler(p, now)
		} else {
			m.checkMaxInFlight(p, now)
		}
	}
	m.checkIgnored(parts, now)
	m.watchdog.observe(polled, inFlight, now)
}

// stall describes p at the offset last seen.
func (m *Monitor) stall(p *Partition, format string, args ...any) Stall {
	text := fmt.Sprintf(format, args...)
	return Stall{Offset: p.at, Text: text, Err: fmt.Errorf("%w: %s", sentinel.ErrStalled, text)}
}

// checkOldest checks the age of the oldest message in flight, counted from when it became the oldest,
// and reports whether there is one.
func (m *Monitor) checkOldest(p *Partition, now time.Duration) bool {
	d, limit := p.seen, m.config.StallTimeout
	n := d.Held
	if p.Owner.GroupPaused() { // the application may be waiting for more messages before it commits
		n = 0
	}
	if d.Calls && n > 0 { // a running call is not waiting for an earlier message
		p.at, p.from = d.Oldest, d.Since
	} else if d.Oldest != p.at || n == 0 || p.from == 0 || p.offered {
		p.at, p.from = d.Oldest, now
	}
	p.offered = d.Held == 0 && d.InTransit > 0
	since := max(d.Since, p.from)
	switch {
	case n == 0 || now-since < cmp.Or(limit, WarnAfter):
		p.stalledSince.Store(0)
	case limit > 0:
		p.stalledSince.Store(int64(since))
	case now >= p.quietUntil || p.at != p.warnedOf && !d.Calls:
		p.quietUntil, p.warnedOf = now+problems.RemindEvery, p.at
		m.host.Stalled(p, m.stall(p, "%s: offset %d is still uncommitted after %v (%d in flight)%s; check for a hung handler or a missing Commit, "+
			"or set StallTimeout if handlers may take this long", p, p.at, (now-since).Round(time.Second), n, m.aboutLastTaken(now)))
	}
	return n > 0
}

// checkHungHandler replaces checkMaxInFlight under Run, where a backlog or waiting retries may fill
// a partition. Without StallTimeout a handler may take any time, so the problem is not ErrStalled.
func (m *Monitor) checkHungHandler(p *Partition, now time.Duration) {
	age := now - p.from
	if m.config.StallTimeout == 0 && !m.config.StrictOrdering && age >= WarnAfter && p.Buffer.Full() {
		s := m.stall(p, "%s is paused at MaxInFlight or its share of MaxBufferedBytes: the handler of offset %d has run for %v",
			p, p.at, age.Round(time.Second))
		s.Err = errors.New("marshal: " + s.Text)
		m.host.Report("stalled "+p.String(), p, s)
	}
}

// checkMaxInFlight reports a partition that is stuck at MaxInFlight, or slowed by it.
func (m *Monitor) checkMaxInFlight(p *Partition, now time.Duration) {
	status := p.Buffer.Status()
	m.checkCommitPace(p, status, now)
	stuck := status.Blocked && p.full && p.fullAt == status.Position // a full partition whose offset moves is only busy
	p.full, p.fullAt = status.Blocked, status.Position
	unread := func() bool { _, waiting := p.Owner.Ignored(); return waiting } // false while delivery is suspended
	if stuck && !p.Owner.GroupPaused() && !m.config.StrictOrdering && (p.Owner.Deliveries().Held > 0 || unread()) {
		s := m.stall(p, "%s is paused at MaxInFlight: %d messages were delivered from offset %d, which is uncommitted", p, status.Taken, p.fullAt)
		s.Err = fullError{s.Err}
		m.host.Report("stalled "+p.String(), p, s)
	}
}

type fullError struct{ error }

func (e fullError) Unwrap() error { return e.error }

// OnlyFull reports whether err is an ErrStalled that only means that a partition is at MaxInFlight.
func OnlyFull(err error) bool {
	_, ok := errors.AsType[fullError](err)
	return ok
}

// checkIgnored reports messages that have been ready for too long while none is in flight: the
// application has stopped reading. That may be deliberate, so nothing is released.
func (m *Monitor) checkIgnored(parts []*Partition, now time.Duration) {
	limit := cmp.Or(m.config.StallTimeout, WarnAfter)
	var longest *Partition
	for _, p := range parts {
		delivered, ignored := p.Owner.Ignored()
		if !ignored || delivered != p.delivered || p.ignored == 0 || p.Owner.Deliveries().Held > 0 {
			p.delivered, p.ignored = delivered, now
		}
		if now-p.ignored >= limit && (longest == nil || p.ignored < longest.ignored) {
			longest = p
		}
	}
	const key = "ignored"
	if longest == nil {
		m.host.Clear(key)
		return
	}
	age := now - longest.ignored
	if m.config.StallTimeout > 0 {
		s := m.stall(longest, "the application is not reading: messages of %s have been ready for %v", longest, age.Round(time.Millisecond))
		s.Age = age
		m.host.Report(key, longest, s)
	} else if now >= m.remindAt {
		m.remindAt = now + problems.RemindEvery
		m.host.Warn(fmt.Sprintf("%s: offset %d has been ready for %v and the application is not reading; check for a hung handler, or call Pause",
			longest, longest.at, age.Round(time.Second)))
	}
}
