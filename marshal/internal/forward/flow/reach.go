package flow

import "time"

// An outage begins when no connection can be made, and only a response ends it. A connection does not, because a
// service in a crash loop can open its port long before it fails to boot.
//
// Requests show both. A forwarder that has none to send makes a check, but only if the answer matters. A service that
// sleeps while it is idle is otherwise left alone.

const (
	checkWhileDown   = time.Second
	checkForOthers   = 5 * time.Second // while another forwarder may want to hand partitions over
	othersGoFirstFor = 15 * time.Second
)

// Contact is how far a request or a check has got.
type Contact int

// The contacts.
const (
	NoConnection Contact = iota
	NoResponse           // it has had a connection
	Response             // with any status
)

// Reach is what the forwarder knows of its service's outages.
type Reach struct {
	Connected bool          // the service has been up at least once
	Down      bool          // it is in an outage
	Since     time.Duration // when Down last changed

	learnedAt time.Duration // of the last check, or of the last request that showed whether it is down
}

func (r *Reach) record(c Contact, began, now time.Duration) {
	switch {
	case c == NoResponse && r.Down:
		return
	case c == Response && r.Down:
		r.Since = now
	case c == NoConnection && !r.Down:
		r.Since = max(began, r.learnedAt)
	}
	r.Down, r.learnedAt = c == NoConnection, now
	r.Connected = r.Connected || !r.Down
}

// foundNoService reports whether no connection could be made.
func (r Result) foundNoService() bool { return r.Outcome == Down && r.Delay == 0 }

func (r *Reach) ended(q Request, result Result, now time.Duration) {
	switch {
	case result.Outcome == TimedOut, result.Outcome == Abandoned: // the connection may lead to a host that is gone
	case result.Outcome == Broken:
		r.record(NoResponse, q.began, now)
	case result.foundNoService():
		r.record(NoConnection, q.began, now)
	default:
		r.record(Response, q.began, now)
	}
}

// Reach returns what is known at present.
func (c *Controller) Reach() Reach { return c.reach }

// CheckIsDue reports whether the forwarder should make a check, and pass the result to Checked. During an outage, the
// check must ask for a response. Otherwise, it only connects.
func (c *Controller) CheckIsDue(othersAreDown bool, now time.Duration) bool {
	age := now - c.reach.learnedAt
	return c.reach.Down && age >= checkWhileDown || othersAreDown && age >= checkForOthers
}

// Checked records the result of a check.
func (c *Controller) Checked(contact Contact, began, now time.Duration) {
	c.reach.record(contact, began, now)
	c.reach.learnedAt = now // also if it has shown nothing new, so that the next check waits
}

// HoldBack returns a verdict if a message must not be sent yet. That applies to one that may crash the service as
// soon as it is back, after the forwarder has handed its other partitions over. Its breaks would then never count,
// so other messages get time to arrive and go first.
func (c *Controller) HoldBack(h History, now time.Duration) (Verdict, bool) {
	switch wait := c.reach.Since + othersGoFirstFor - now; {
	case !h.travelled || h.isProven(c.traffic):
		return Verdict{}, false
	case c.reach.Down:
		return Verdict{Action: WorkerWaits, Delay: probeInterval, History: h}, true
	case c.reach.Since > 0 && wait > 0:
		return Verdict{Action: Repeat, Delay: wait, History: h}, true
	}
	return Verdict{}, false
}
