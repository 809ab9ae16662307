package flow

import "time"

const (
	minProxyTimeout = time.Second // an error that comes sooner is no timeout
	proxyMemory     = time.Hour   // in case the proxy's timeout has been raised
	enoughSigns     = 3
	tightAnswers    = 64 // in a row, which show that a timeout is not real; the queue of other forwarders causes fewer
)

// deadline knows how long a request may take. A proxy may give up before the forwarder does, and answers 502, 503 or
// 504 then. Those have other causes too, but only a timeout comes later than every success.
type deadline struct {
	timeout   time.Duration // the proxy's, or else own
	own       time.Duration
	learnedAt time.Duration
	signs     int // errors in a row that came later than every success
	tight     int // lone requests in a row that have needed nearly all of timeout

	slowest [2]time.Duration // of the successes in this period and the one before
	period  time.Duration    // its start
}

func newDeadline(own time.Duration) deadline { return deadline{timeout: own, own: own} }

// safePart returns how much of a timeout a request may take with a margin of safety.
func safePart(timeout time.Duration) time.Duration { return timeout * 5 / 6 }

func (d *deadline) longest() time.Duration { return safePart(d.timeout) }

// met records a success. alone says that no other request was in flight at its start.
func (d *deadline) met(took time.Duration, alone bool, now time.Duration) {
	d.age(now)
	d.slowest[0] = max(d.slowest[0], took)
	d.tight++
	if !alone || took <= d.longest() {
		d.tight = 0
	}
	if took > withMargin(d.timeout) || d.tight >= tightAnswers || now-d.learnedAt > proxyMemory {
		d.timeout = d.own
	}
}

// withMargin allows for the time that connecting and the network add to some requests.
func withMargin(timeout time.Duration) time.Duration { return timeout + timeout/16 }

func (d *deadline) age(now time.Duration) {
	if now-d.period > 2*d.own {
		d.slowest, d.period = [2]time.Duration{0, d.slowest[0]}, now
	}
}

// missed records a 502, 503 or 504, and reports whether it means that a proxy gave up. silence is the time since the
// last success.
func (d *deadline) missed(took, usual, silence, now time.Duration) bool {
	if took < max(minProxyTimeout, withMargin(usual)) {
		return false
	}
	d.age(now)
	slowest := max(d.slowest[0], d.slowest[1])
	// usual is unknown at first. It may include the queue of other forwarders, and so be close to the proxy's timeout.
	late := usual > 0 || silence > d.own || withMargin(took) > d.timeout
	d.signs++
	if !late || took+took/100 < slowest {
		d.signs = 0
	}
	if d.signs >= enoughSigns {
		d.timeout, d.learnedAt = min(took, d.own), now
	}
	return late && withMargin(took)+usual >= slowest // a timeout may cover only the proxy's own queue
}
