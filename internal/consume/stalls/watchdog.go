package stalls

import "time"

// minProbeAfter is the shortest time after which a withdrawn reader of ConsumeChannel subscribes
// again on trial. A goroutine that waits on a channel is invisible until it is sent a message.
const minProbeAfter = 30 * time.Second

// watchdog decides when a consumer withdraws its subscription because the application hangs: it was
// given a message, and has neither polled nor committed for StallTimeout. Only the loop writes to it.
type watchdog struct {
	busy      bool          // a message has been in flight since the last sign of life
	message   Hang          // the last one seen in flight
	since     time.Duration // monotonic; when busy or withdrawn last changed
	observed  time.Duration // monotonic; when observe was last called
	withdrawn bool          // guarded by the group's lock
}

// HangFacts is what a watchdog decides on, apart from time.
type HangFacts struct {
	Others  bool // another member subscribes to the consumer's topics
	Channel bool // the application reads ConsumeChannel
	Offered bool // a message waits in that channel, so no goroutine is receiving
}

// observe records whether the application has shown life since the last call, and has a message now.
func (w *watchdog) observe(polled, inFlight bool, now time.Duration) {
	w.observed = now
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
	case w.withdrawn:
		return !f.Channel || now-w.since < max(minProbeAfter, 10*limit)
	}
	return w.expired(limit) && (!f.Channel || f.Offered)
}

// Withdrawn reports whether the consumer's subscription is withdrawn. The caller holds the group's lock.
func (m *Monitor) Withdrawn() bool { return m.watchdog.withdrawn }

// CheckHang withdraws or restores the subscription, and reports whether it did either. It calls facts
// only if it needs them. The caller holds the group's lock.
func (m *Monitor) CheckHang(facts func() HangFacts, now time.Duration) bool {
	w, limit := &m.watchdog, m.config.StallTimeout
	if !w.withdrawn && !(w.expired(limit) && m.doubts.Load()&doubtQuiet != 0) || w.withdraws(facts(), limit, now) == w.withdrawn {
		return false
	}
	if w.withdrawn, w.since = !w.withdrawn, now; w.withdrawn {
		m.NoteHang(new(w.message)) // its claim may have ended before it timed out
	}
	return true
}
