package flow

import "time"

const (
	minProxyTimeout = time.Second // an error that comes sooner is no timeout
	proxyMemory     = time.Hour   // in case the proxy's timeout has been raised
	tightAnswers    = 8           // in a row, which show that a timeout cannot be the real one
)

// deadline knows how long a request may take. A proxy may give up before the forwarder does, and answers 502, 503 or
// 504 then. Those have other causes too, but only a timeout comes later than every success.
type deadline struct {
	timeout   time.Duration // the proxy's, or else own
	own       time.Duration
	learnedAt time.Duration
	tight     int // lone requests in a row that have needed nearly all of timeout

	slowest [2]time.Duration // of the successes in this period and the one before
	period  time.Duration    // its start
}

func newDeadline(own time.Duration) deadline { return deadline{timeout: own, own: own} }

// longest returns how long a request may take with a margin of safety.
func (d *deadline) longest() time.Duration { return d.timeout * 5 / 6 }

// met records a success. alone says that no other request was in flight at its start.
func (d *deadline) met(took time.Duration, alone bool, now time.Duration) {
	d.age(now)
	d.slowest[0] = max(d.slowest[0], took)
	if d.tight++; !alone || took <= d.longest() {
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

// isTimeout reports whether a proxy's error means that it gave up. silence is the time since the last success.
func (d *deadline) isTimeout(took, usual, silence, now time.Duration) bool {
	d.age(now)
	if took < max(minProxyTimeout, withMargin(usual)) || withMargin(took) < max(d.slowest[0], d.slowest[1]) {
		return false
	}
	return usual > 0 && took > usual*5/4 || silence > d.own || withMargin(took) > d.timeout
}

// learn records a proxy's timeout.
func (d *deadline) learn(took, now time.Duration) { d.timeout, d.learnedAt = min(took, d.own), now }
