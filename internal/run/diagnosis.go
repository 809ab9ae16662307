package run

import (
	"iter"
	"math"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// diagnosis follows a worker's failures and dead letters, for "marshal why". It steers nothing. Successful
// calls are only counted, by the caller, which passes their number as handled.
type diagnosis struct {
	options    *Options
	streaks    streakMeter
	letters    letterMeter
	recent     deadletter.Recent
	heldBackAt time.Duration // Mono when the rate limit or a pause last kept a call from starting
}

// A streak is a period in which more than four of five messages fail.
type streak struct{ began, seen time.Duration } // Mono

// streakSlack is how long a streak must last to count. Failures that precede it by less belong to it,
// because calls that were already running still succeed when an outage begins.
const streakSlack = time.Second

// streakMeter follows the current streak.
type streakMeter struct {
	score   int64 // gains 1 with a message's first failure, and loses 4 with a success
	handled int64 // Stats.Handled when score was computed
	current *streak
}

// update counts the successes since the last call, and a message's first failure if failed is set.
func (m *streakMeter) update(failed bool, handled int64, now time.Duration) {
	m.score, m.handled = max(m.score-4*(handled-m.handled), 0), handled
	if m.score == 0 {
		m.current = nil
	}
	if failed {
		m.score = min(m.score+1, 40)
		if m.current == nil {
			m.current = &streak{began: now}
		}
	}
	if m.current != nil {
		m.current.seen = now
	}
}

// of returns the current streak if a message that first failed at the given time belongs to it.
func (m *streakMeter) of(since time.Duration) *streak {
	if m.current == nil || since < m.current.began-streakSlack {
		return nil
	}
	return m.current
}

// noteFailure is called before a failed call is recorded. A message keeps its streak until it fails
// again, so that it is not blamed while it waits for its retry after an outage.
func (d *diagnosis) noteFailure(f *failure, handled int64, now time.Duration) {
	if f.state == retrying {
		d.streaks.update(f.cause == nil, handled, now)
		f.streak = d.streaks.of(f.since)
	}
}

// causeOf says whether something other than the message explains worst, one of a partition's failures.
func (d *diagnosis) causeOf(worst *failure, all iter.Seq[*failure]) extension.Cause {
	if delay := worst.last.delay; delay != nil && delay.worker {
		return extension.CauseUnavailable
	} else if delay != nil {
		return extension.CausePostponed
	}
	inStreak := false
	for f := range all {
		if current := d.streaks.of(f.since); current != nil || f.state != retrying {
			f.streak = current
		}
		inStreak = f.streak != nil && f.streak.seen-f.streak.began >= streakSlack
		if inStreak {
			break
		}
	}
	switch {
	case d.options.MaxOutage > 0 && worst.state == retrying && (inStreak || worst.uncounted):
		return extension.CauseUnproven
	case inStreak:
		return extension.CauseOutage
	}
	return extension.CauseNone
}

// Dead letters are reported from minLetters on, while at least one message in letterWeight becomes one.
const (
	minLetters   = 5
	letterWeight = 20
	maxLetters   = 10 // so that 100 successes end the report
	letterWindow = time.Minute
)

// letterMeter follows the rate of dead letters.
type letterMeter struct {
	score      int64 // gains letterWeight with a dead letter, and loses 1 with a success
	handled    int64 // Stats.Handled at the last dead letter
	dead       int64 // ahead of Stats.DeadLettered while they wait in the outbox
	lastAt     time.Duration
	class      string      // of the last one's error
	base, next letterCount // the rate counts from base, which is one to two windows old
	episode    int         // counts the restarts
}

type letterCount struct {
	at            time.Duration
	handled, dead int64
}

// letterShare is a partition's part in the dead letters of an episode.
type letterShare struct {
	episode int
	count   int64
	lastAt  time.Duration
}

// sameLetters returns how many recent dead letters had the error with which a message is being retried.
func (d *diagnosis) sameLetters(f *failure) int {
	if f.state != retrying {
		return 0
	}
	return d.recent.Count(f.cause.signature, f.since)
}

// noteLetter counts a dead letter of the partition with the given share.
func (d *diagnosis) noteLetter(share *letterShare, cause *callError, handled int64, now time.Duration) {
	d.recent.Add(cause.signature, now)
	m := &d.letters
	count := letterCount{now, handled, m.dead}
	m.dead++
	m.score = max(m.score-(count.handled-m.handled), 0)
	switch {
	case m.score == 0 || now-m.lastAt > letterWindow:
		m.base, m.next = count, count
		m.episode++
	case now-m.next.at > letterWindow:
		m.base, m.next = m.next, count
	}
	m.score, m.handled = min(m.score+letterWeight, maxLetters*letterWeight), count.handled
	m.lastAt, m.class = now, cause.class
	if share.episode != m.episode {
		*share = letterShare{episode: m.episode}
	}
	share.count, share.lastAt = share.count+1, now
}

// isCurrent reports whether a partition has recent dead letters in the current episode.
func (d *diagnosis) isCurrent(share letterShare, now time.Duration) bool {
	return share.episode == d.letters.episode && now-share.lastAt <= letterWindow
}

// letterCondition describes the dead letters of a partition that has the given fraction of the worker's.
// It returns false if the worker has too few to report.
func (d *diagnosis) letterCondition(fraction float64, handled int64, now time.Duration) (extension.Condition, bool) {
	m := &d.letters
	if m.score-(handled-m.handled) < minLetters*letterWeight || now-m.lastAt > letterWindow {
		return extension.Condition{}, false
	}
	dead, good := m.dead-m.base.dead, handled-m.base.handled
	perHour := float64(dead) / max(now-m.base.at, time.Second).Hours()
	c := extension.Condition{
		Kind: extension.ConditionDeadLettering, Offset: -1, Percent: int(100 * dead / (dead + good)),
		PerHour: int(min(math.Ceil(perHour*fraction), math.MaxInt32)), Reason: "the handler failed with " + m.class,
	}
	if d.options.DeadLetterTopic == "" {
		c.Cause = extension.CauseCallback
	}
	return c, true
}
