package marshal

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// channelState is the state behind ConsumeChannel. The channel buffers one message. The fetcher
// fills it when new messages arrive, and Commit refills it, so that usually no goroutine stands
// between the socket and the application: a goroutine switch costs more than the rest of a delivery.
// The pump does the rest.
type channelState struct {
	channel    chan *Message
	pumping    atomic.Bool
	retracting sync.Mutex // makes a second retract wait until the messages are requeued in order

	// The dispatcher's lock guards the rest.
	//
	// first and second have passed the lease check, but the application may receive them much later.
	// They are remembered so that retract can withdraw them. A receive takes no lock, so either may
	// be gone already. Only the pump sets second, and while it is set no other goroutine sends.
	// Only the pump clears it too, so the pump may read it without the lock, as it does to send.
	first    *Message      // the buffered message; nil once known to be received or withdrawn
	second   *Message      // the message that sendAhead is sending or has just sent
	dry      bool          // the last fill found no message
	filledAt time.Duration // Mono when first was sent
	withdraw chan struct{} // closed and set to nil to withdraw second
	settled  chan struct{} // closed when sendAhead returns

	// Nothing signals a receive, so the pump polls while the last fill has left the channel full.
	pollTimer *time.Timer // nil until the pump runs
	pollMin   time.Duration
	pollDue   bool  // pollTimer is set
	lastOffer int64 // the delivery count after the last offer or sendAhead
	late      bool  // receivers have waited for an offer, so the pump must send ahead
	pace      pollPace
}

const (
	pumpPollMin      = time.Millisecond // the first poll interval; it grows by up to pumpPollFactor
	pumpPollFactor   = 8
	pumpPollShare    = 16   // the interval is this fraction of the time since the pump was needed
	steadyRefills    = 1024 // after these, the interval grows by up to steadyPollFactor
	steadyPollFactor = 64
	maxSendAhead     = 1 << 14 // messages per sendAhead; a receiver then waits for one poll
	manyRefills      = 32      // between two offers; such frequent commits serve waiting receivers soon enough
)

// pollPace slows the pump's polls while no receiver needs them. Even a cancelled timer wakes
// threads, unless the next response arrives before it was due.
type pollPace struct {
	neededAt time.Duration // Mono when the pump started, or a receiver last waited for it
	refills  int           // by Commit since then, up to steadyRefills
}

func (p pollPace) interval(now, shortest time.Duration) time.Duration {
	longest := pumpPollFactor * shortest
	if p.refills >= steadyRefills {
		longest = steadyPollFactor * shortest
	}
	return min(max((now-p.neededAt)/pumpPollShare, shortest), longest)
}

// pump fills the channel when neither the fetcher nor Commit does.
func (d *dispatcher) pump(poll time.Duration) {
	defer close(d.channel)
	timer := time.NewTimer(clock.Never)
	defer timer.Stop()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pollTimer, d.pollMin, d.pace = timer, poll, pollPace{neededAt: d.clock.Mono()}
	for !d.stopped {
		changed := d.ready.watch()
		if len(d.channel) == 0 {
			d.problems = nil // the channel does not carry them
		}
		d.pollDue = false
		timer.Stop()
		d.offer()
		late := d.late
		d.mu.Unlock()
		if late {
			d.sendAhead()
		} else {
			select {
			case <-changed:
			case <-timer.C:
			}
		}
		d.mu.Lock()
	}
}

// offer is fill for callers other than Commit. It notes if receivers were waiting for messages that
// were already there.
func (d *dispatcher) offer() bool {
	before := d.delivered
	var empty time.Duration // at most this long
	if len(d.channel) == 0 && !d.dry {
		empty = d.clock.Mono() - d.filledAt
	}
	full := d.fill()
	if received := d.delivered - before - int64(len(d.channel)); received > 0 && empty > pumpPollMin/4 {
		d.late = d.late || before-d.lastOffer < manyRefills
		d.pace = pollPace{neededAt: d.deliveredAt}
	}
	d.lastOffer = d.delivered
	return full
}

// mayFill reports whether a goroutine other than the pump may fill the channel. The caller holds d.mu.
func (d *dispatcher) mayFill() bool {
	return d.pollTimer != nil && !d.stopped && len(d.problems) == 0 && d.second == nil
}

// fill sends messages until one stays in the channel, and reports whether the channel is full. The
// caller holds d.mu, and d.second is nil.
func (d *dispatcher) fill() bool {
	for len(d.channel) == 0 {
		d.received()
		m := d.next()
		if d.dry = m == nil; d.dry {
			d.setPoll(false)
			return false
		}
		d.first, d.filledAt = m, d.deliveredAt
		d.channel <- m // does not block, because there is no other sender
	}
	d.setPoll(true)
	return true
}

// setPoll starts or cancels the pump's next poll. The caller holds d.mu.
func (d *dispatcher) setPoll(due bool) {
	switch {
	case due == d.pollDue:
		return
	case due:
		d.pollTimer.Reset(d.pace.interval(d.clock.Mono(), d.pollMin))
	default:
		d.pollTimer.Stop()
	}
	d.pollDue = due
}

// received records that the application has received the buffered message. The caller holds d.mu.
func (d *dispatcher) received() {
	if d.first != nil {
		d.took(d.first, d.first)
		d.first = nil
		d.liveness.Touch()
	}
}

// committed runs after every Commit, successful or not. It refills the channel, or withdraws the
// buffered message if the lease has expired.
func (d *dispatcher) committed() {
	if !d.pumping.Load() || len(d.channel) == 0 && d.refilled() {
		return
	}
	if _, ok := d.leaseValid(); !ok {
		d.retract()
	}
}

// refilled fills the channel unless the pump must act first, and reports whether it did. A message that
// the pump has sent meanwhile does not count, because its lease check may be old.
func (d *dispatcher) refilled() bool {
	if !d.mu.TryLock() {
		lockSoon(&d.mu)
	}
	full := d.mayFill() && len(d.channel) == 0 && d.fill()
	if full && d.pace.refills < steadyRefills {
		d.pace.refills++
	}
	d.mu.Unlock()
	return full
}

// lockSoon tries for about as long as a fill takes before it blocks. Lock does not spin while other
// goroutines are runnable, so the workers of a large pool would keep parking and waking each other.
func lockSoon(mu *sync.Mutex) {
	for range 500 {
		if mu.TryLock() {
			return
		}
	}
	mu.Lock()
}

// sendAhead keeps a second message waiting behind the buffered one, until one is withdrawn or it
// has sent maxSendAhead. A blocked send completes as soon as the application receives, so a
// receiver that does not commit need not wait for the pump's next poll.
func (d *dispatcher) sendAhead() {
	// Publish both channels before second is set, so that withdrawAll can always interrupt the
	// send.
	withdraw, settled := make(chan struct{}), make(chan struct{})
	d.mu.Lock()
	d.withdraw, d.settled = withdraw, settled
	d.mu.Unlock()
	defer func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.sent() // records the last send if the loop ran out or the dispatcher stopped
		d.late, d.pace, d.lastOffer = false, pollPace{neededAt: d.clock.Mono()}, d.delivered
		close(settled)
	}()

	for range maxSendAhead {
		// Record the previous send, and take the next message, under the lock. If that send
		// completed just as withdrawAll asked for it back, take no other: the message is now first,
		// and withdrawAll takes it from the channel.
		done := false
		err := d.get(context.Background(), false, func() bool {
			d.sent()
			if done = d.withdraw == nil; !done {
				d.second = d.next()
			}
			return done || d.second != nil
		})
		if done || errors.Is(err, ErrTerminated) {
			return
		}
		if err != nil { // a *PartitionError, which the channel does not carry
			continue
		}

		// Send without the lock, which Commit and retract need while the application is busy.
		select {
		case d.channel <- d.second:
		case <-withdraw:
			d.mu.Lock()
			d.takeBack(d.second)
			d.second = nil // takeBack may unlock, and withdrawAll must wait until the message is requeued
			d.mu.Unlock()
			return
		}
	}
}

// sent records that the second message, if any, has replaced the first in the channel. The caller
// holds d.mu.
func (d *dispatcher) sent() {
	if d.second != nil {
		d.received()
		d.first, d.second, d.filledAt = d.second, nil, d.deliveredAt
	}
}

// offered counts the messages of p that were sent but not yet received. The caller holds d.mu.
func (d *dispatcher) offered(p *partition) (n int) {
	if d.first != nil && d.first.from == p && len(d.channel) > 0 {
		n++
	}
	if d.second != nil && d.second.from == p {
		n++
	}
	return n
}

// retract withdraws the offered messages if one of them may no longer be delivered. An ending claim
// calls it under the group lock, so nothing that the pump waits for may need that lock.
func (d *dispatcher) retract() {
	d.retracting.Lock()
	defer d.retracting.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.allowed(d.first) || !d.allowed(d.second) { // any later change calls retract again
		d.withdrawAll()
	}
}

// withdrawAll withdraws the offered messages. The caller holds d.mu, which is released meanwhile.
func (d *dispatcher) withdrawAll() {
	// The second goes back first, or it would enter the emptied channel. Each goes to the front of
	// its partition's queue, so this also restores their order. Only the pump knows whether its
	// send has completed, so ask it to stop, and wait.
	for d.second != nil {
		if d.withdraw != nil {
			close(d.withdraw)
			d.withdraw = nil
		}
		settled := d.settled
		d.mu.Unlock()
		<-settled
		d.mu.Lock()
	}

	// Compete with the application for the buffered message. If the application is faster, the
	// message is in flight like any other.
	if d.first == nil {
		return
	}
	select {
	case m, open := <-d.channel:
		d.first = nil
		if open {
			d.takeBack(m)
		}
	default:
		d.received()
	}
}

// allowed reports whether m is nil or may still be delivered. The caller holds d.mu.
func (d *dispatcher) allowed(m *Message) bool {
	return m == nil || !d.stopped && m.from.Open() && !m.from.ended() && m.from.claim.dispatcher.Load() == d && d.deadline.validAt(d.clock.Now())
}

// takeBack requeues a message ahead of all others of its partition. The caller holds d.mu.
func (d *dispatcher) takeBack(m *Message) {
	p := m.from
	home := d
	if p.claim.dispatcher.Load() != d { // Consumer.Claims has yielded the claim meanwhile
		d.mu.Unlock()
		defer d.mu.Lock()
		home = p.claim.lockDispatcher()
		defer home.mu.Unlock()
	}
	if home.current == p {
		home.requeue()
	}
	p.unsent = append([]*Message{m}, p.unsent...)
	home.ready.first(p)
}

// mayBeAwaited reports whether the application can be waiting on ConsumeChannel. Only a message would reveal that.
func (d *dispatcher) mayBeAwaited() bool { return d.pumping.Load() && len(d.channel) == 0 }
