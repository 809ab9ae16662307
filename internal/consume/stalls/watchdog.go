package stalls

import "time"

// A goroutine that waits on a channel is invisible until it is sent a message. So a withdrawn reader of
// ConsumeChannel subscribes again on trial, and withdraws again if nobody takes its first message.
const (
	// minTrialInterval, or StallTimeout if that is longer, is the time in which an idle worker gets its share back.
	minTrialInterval = 30 * time.Second
	// trialPatience is how long that message may wait in the channel. It is well below the second between
	// two checks, so that the first check after the handover can end the trial.
	trialPatience = 500 * time.Millisecond
	// cheapTrial is the longest trial that is repeated at that interval although it has held messages up.
	cheapTrial = 3 * time.Second
)

// watchdog decides when a consumer withdraws its subscription because the application hangs: it was
// given a message, and has neither polled nor committed for StallTimeout. Only the loop writes to it.
type watchdog struct {
	busy      bool          // a message has been in flight since the last sign of life
	message   Hang          // the last one seen in flight
	since     time.Duration // monotonic; when busy or withdrawn last changed
	observed  time.Duration // monotonic; when observe was last called
	withdrawn bool          // guarded by the group's lock
	certain   bool          // the silent application cannot be waiting on the channel
	trial     trial         // the latest, or the next while withdrawn
}

// trial is a subscription that was restored without a sign of life.
type trial struct {
	began      time.Duration // monotonic; 0 until it has begun
	givenUp    int64         // Group.Offsets when the partitions were given up
	unanswered bool          // the application has shown no life since
	silentFrom time.Duration // monotonic; the first withdrawal since its last sign of life
	cost       time.Duration // how long the previous trial held messages up until the withdrawal
	drain      time.Duration // how long its partitions then took to leave, as when OnRevoked hangs too
}

// wait returns the time from a withdrawal to the next trial.
func (t trial) wait(limit time.Duration) time.Duration {
	switch {
	case t.cost == 0:
		return firstTrialAfter(limit)
	case t.cost+t.drain <= cheapTrial:
		return max(limit, minTrialInterval)
	}
	return max(10*limit, minTrialInterval)
}

// patience returns how long a message may wait in the channel. Short trials can all miss a loop that looks at
// its channel only now and then, so trials become longer after nine times StallTimeout.
func (t trial) patience(limit time.Duration) time.Duration {
	if t.began-t.silentFrom < 9*limit {
		return trialPatience
	}
	return max(limit/3, trialPatience)
}

// firstTrialAfter leaves a fifth of the interval for the handovers.
func firstTrialAfter(limit time.Duration) time.Duration { return max(limit, minTrialInterval) / 5 * 4 }

// HangFacts is what a watchdog decides on, apart from time.
type HangFacts struct {
	Others   bool          // another member subscribes to the consumer's topics
	Channel  bool          // the application reads ConsumeChannel
	Offered  bool          // a message waits in that channel, so no goroutine is receiving
	Waited   time.Duration // for how long
	Draining bool          // one of its claims is being released
}

// observe records whether the application has shown life since the last call, and has a message now.
func (w *watchdog) observe(polled, inFlight bool, now time.Duration) {
	w.observed = now
	if polled {
		w.certain, w.trial.unanswered = false, false
	}
	if polled || !w.busy {
		w.busy, w.since = inFlight && !(polled && w.withdrawn), now
	}
}

// expired reports whether the application has been busy and silent for limit. The time since the
// last observation does not count, because the application may have spent it waiting for a message.
func (w *watchdog) expired(limit time.Duration) bool { return w.busy && w.observed-w.since >= limit }

// withdraws reports whether the subscription should be withdrawn at this time.
func (w *watchdog) withdraws(f HangFacts, limit, now time.Duration) bool {
	switch {
	case !w.busy || !f.Others:
		return false
	case w.withdrawn: // a partition that has stayed here may make a trial needless
		return !f.Channel || f.Offered || now-w.since < w.trial.wait(limit)
	case w.trial.unanswered && f.Waited >= w.trial.patience(limit):
		return true
	}
	return w.expired(limit) && (!f.Channel || f.Offered)
}

// nextTrial is called at a withdrawal. The last trial has held messages up unless the application then kept
// committing for StallTimeout; an early commit proves little, because some messages may not need the store.
// In an outage, trials cost nothing.
func (m *Monitor) nextTrial(last trial, now time.Duration) trial {
	g := m.host.Group()
	next := trial{givenUp: g.Offsets, silentFrom: now}
	if last.unanswered {
		next.silentFrom = last.silentFrom
	}
	failed := last.began > 0 && m.conditions.committedAt < last.began+m.config.StallTimeout
	if failed && (g.Offsets != m.stop.offsets || g.OthersIdle && g.Offsets != last.givenUp) {
		next.cost = now - last.began
	}
	return next
}

// Withdrawn reports whether the consumer's subscription is withdrawn. The caller holds the group's lock.
func (m *Monitor) Withdrawn() bool { return m.watchdog.withdrawn }

// CheckHang withdraws or restores the subscription, and reports whether it did either. It calls facts
// only if it needs them. The caller holds the group's lock.
func (m *Monitor) CheckHang(facts func() HangFacts, now time.Duration) bool {
	w, limit := &m.watchdog, m.config.StallTimeout
	m.noteStop(now)
	if suspect := w.expired(limit) || w.trial.unanswered; !w.withdrawn && !(suspect && m.doubts.Load()&doubtQuiet != 0) {
		return false
	}
	f := facts()
	w.certain = w.certain || !f.Channel || w.withdrawn && min(f.Waited, now-w.since) >= trialPatience
	if w.withdrawn && f.Draining {
		w.trial.drain = now - w.since
	}
	if w.withdraws(f, limit, now) == w.withdrawn {
		return false
	}
	w.withdrawn, w.since = !w.withdrawn, now
	if w.withdrawn {
		w.certain, w.trial = w.certain || w.trial.unanswered, m.nextTrial(w.trial, now)
		m.NoteHang(new(w.message)) // its claim may have ended before it timed out
	} else if w.busy && f.Others {
		w.trial.began, w.trial.unanswered = now, true
		m.stop.offsets = m.host.Group().Offsets
	}
	return true
}
