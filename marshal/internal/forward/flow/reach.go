package flow

import "time"

// Requests show whether the service can be reached. A forwarder that has none to send checks that by connecting,
// but only if the answer matters. A service that sleeps while it is idle is otherwise left alone.

const (
	checkWhileDown   = time.Second
	checkForOthers   = 5 * time.Second // while another forwarder may want to hand partitions over
	othersGoFirstFor = 15 * time.Second
)

// reach records whether connections to the service can be made.
type reach struct {
	connected bool // at least once
	down      bool
	since     time.Duration // when down last changed
	learnedAt time.Duration // of the last result
}

// record takes the result of an attempt to connect, or of a request that shows as much.
func (r *reach) record(connected bool, began, now time.Duration) {
	switch {
	case connected && r.down:
		r.since = now
	case !connected && !r.down:
		r.since = max(began, r.learnedAt)
	}
	r.connected, r.down, r.learnedAt = r.connected || connected, !connected, now
}

// foundNoService reports whether no connection could be made.
func (r Result) foundNoService() bool { return r.Outcome == Down && r.Delay == 0 }

func (r *reach) ended(q Request, result Result, now time.Duration) {
	if result.Outcome != TimedOut && result.Outcome != Abandoned { // the connection may lead to a host that is gone
		r.record(!result.foundNoService(), q.began, now)
	}
}

// Reach describes the forwarder's connection to its service.
type Reach struct {
	Connected bool // at least once
	Down      bool // the last attempt has failed
	DownFor   time.Duration
}

// Reach returns what is known at present.
func (c *Controller) Reach(now time.Duration) Reach {
	if !c.reach.down {
		return Reach{Connected: c.reach.connected}
	}
	return Reach{Connected: c.reach.connected, Down: true, DownFor: now - c.reach.since}
}

// CheckIsDue reports whether the forwarder should connect without a request, and pass the result to Checked.
func (c *Controller) CheckIsDue(othersAreDown bool, now time.Duration) bool {
	age := now - c.reach.learnedAt
	return c.reach.down && age >= checkWhileDown || othersAreDown && age >= checkForOthers
}

// Checked records the result of a check.
func (c *Controller) Checked(connected bool, began, now time.Duration) {
	c.reach.record(connected, began, now)
}

// HoldBack returns a verdict if a message must not be sent yet. That applies to one that may crash the service as
// soon as it is back, after the forwarder has handed its other partitions over. Its breaks would then never count,
// so other messages get time to arrive and go first.
func (c *Controller) HoldBack(h History, now time.Duration) (Verdict, bool) {
	switch wait := c.reach.since + othersGoFirstFor - now; {
	case !h.travelled || h.isProven(c.traffic):
		return Verdict{}, false
	case c.reach.down:
		return Verdict{Action: WorkerWaits, Delay: probeInterval, History: h}, true
	case c.reach.since > 0 && wait > 0:
		return Verdict{Action: Repeat, Delay: wait, History: h}, true
	}
	return Verdict{}, false
}
