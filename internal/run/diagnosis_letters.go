package run

import (
	"math"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// Dead letters are reported from minLetters on, while at least one message in letterWeight becomes one.
const (
	minLetters   = 5
	letterWeight = 20
	maxLetters   = 10 // so that 100 successes end the report
	letterWindow = time.Minute

	// A message becomes a dead letter later than its neighbours succeed, so a few bad messages of a backlog
	// arrive in a burst. An episode is more than that once wideStreak messages have failed over this time.
	sustainedAfter = 5 * time.Second
)

// letterMeter follows the rate of dead letters.
type letterMeter struct {
	score   int64 // gains letterWeight with a dead letter, and loses 1 with a success
	handled int64 // Stats.Handled at the last dead letter
	dead    int64 // ahead of Stats.DeadLettered while they wait in the outbox
	lastAt  time.Duration
	class   string // of the last one's error
	why     extension.Detail

	episode     int           // counts the restarts
	from, to    time.Duration // Mono of the earliest and the latest first failure of the episode's messages
	own         countWindow   // begins with the episode at the earliest
	recent      countWindow   // see sample
	background  letterCount   // where recent began when the episode did
	exhaustedAt time.Duration // Mono when a message of the episode last used up MaxAttempts, or 0
}

type letterCount struct {
	at            time.Duration
	handled, dead int64
}

// countWindow holds the counts at the beginning of a period that is one to two letterWindows long.
type countWindow struct{ base, next letterCount }

func (w *countWindow) advance(count letterCount) {
	if count.at-w.next.at > letterWindow {
		w.base, w.next = w.next, count
	}
}

// sample must be called regularly, so that the meter knows the successes that precede an episode.
func (m *letterMeter) sample(handled int64, now time.Duration) {
	m.recent.advance(letterCount{now, handled, m.dead})
}

// letterShare is a partition's part in the dead letters of an episode.
type letterShare struct {
	episode int
	count   int64
	lastAt  time.Duration
}

// noteLetter counts a dead letter of the partition with the given share.
func (d *diagnosis) noteLetter(share *letterShare, f *failure, handled int64, now time.Duration) {
	d.recent.Add(f.cause.signature, now)
	m := &d.letters
	count := letterCount{now, handled, m.dead}
	m.dead++
	m.score = max(m.score-(count.handled-m.handled), 0)
	if m.score == 0 || now-m.lastAt > letterWindow {
		m.own, m.background = countWindow{count, count}, m.recent.base
		m.from, m.to, m.exhaustedAt = f.since, f.since, 0
		m.episode++
	}
	m.own.advance(count)
	m.score, m.handled = min(m.score+letterWeight, maxLetters*letterWeight), count.handled
	m.from, m.to = min(m.from, f.since), max(m.to, f.since)
	m.lastAt, m.class, m.why = now, f.cause.class, f.whyGivenUp()
	if m.why == extension.DetailAttempts {
		m.exhaustedAt = now
	}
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
	base, period := m.own.base, max(now-m.own.base.at, time.Second)
	own := m.dead - base.dead
	if own < wideStreak || m.to-m.from < sustainedAfter {
		period = max(period, letterWindow)
		if base == m.own.next {
			base = m.background
		}
	}
	dead, good := float64(m.dead-base.dead), float64(handled-base.handled)
	c := extension.Condition{
		Kind: extension.ConditionDeadLettering, Offset: -1, Percent: int(math.Round(100 * dead / (dead + good))), Detail: m.why,
		PerHour: int(min(math.Ceil(float64(own)/period.Hours()*fraction), math.MaxInt32)), Reason: extension.FailedWith + m.class,
	}
	if m.exhaustedAt != 0 && now-m.exhaustedAt <= letterWindow { // those may be good messages, so they decide the advice
		c.Detail = extension.DetailAttempts
	}
	if d.options.DeadLetterTopic == "" {
		c.Cause = extension.CauseCallback
	}
	return c, true
}
