package marshal

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/hooks"
	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// dispatcher delivers messages to the application. It tracks which partitions have messages and
// which calls are waiting. A Consumer has one, and so does each Claim that the application holds.
//
// A message counts as delivered when it leaves the dispatcher. It leaves only while the lease is
// valid, its claim is open and its partition is not paused.
type dispatcher struct {
	clock    clock.Clock
	deadline *leaseDeadline
	liveness *stalls.Liveness
	hooks    *hooks.Manager // nil without hooks, and for a Claim

	ready   readyQueue
	waiters atomic.Int32 // application calls that are waiting for a message

	mu          sync.Mutex
	stopped     bool
	current     *partition // owns the held messages, which are in its window and are delivered next
	back        []*Message // held messages that were requeued earlier
	chunk       []Message  // held messages that are newly decoded, from index at
	at          int
	turn        turn     // of current
	unyielded   []*claim // claims that Consumer.Claims has yet to yield
	problems    []*PartitionError
	reported    map[problemKey]time.Time
	delivered   int64         // counts deliveries
	deliveredAt time.Duration // Mono of the last message delivered
	takenFrom   *partition    // of the message or batch that the application took last
	taken       stalls.Taken  // its offsets
	wallSeen    atomic.Int64  // Mono when the wall clock last showed a valid lease

	delivery delivery
	batched  bool // the application has taken a batch
	polled   bool // the application has read from it
	replaced bool // delivery is no longer the dispatcher's own, so the application cannot read
	reserved bool // replaced is set in advance, because only Run may read

	channelState
}

// chunkSize is the number of messages decoded at a time. Chunks avoid a lock per message and are
// still in the CPU cache on delivery. One fits the allocator's largest size class.
const chunkSize = (32<<10 - 8) / messageBytes

// chunkBytes limits the total size of the record batches that are combined into one chunk.
const chunkBytes = 4 << 10

// Partitions take turns of one chunk. With a slow application the chunks shrink, so that a turn takes
// about usualTurn. A turn is cut short only after maxTurn, because the messages that it leaves keep
// their record batch in memory.
const (
	usualTurn = 20 * time.Millisecond
	maxTurn   = 100 * time.Millisecond
)

// turn sizes the chunks by the pace of the application.
type turn struct {
	quota     int           // messages
	began     time.Duration // Mono
	delivered int64         // the dispatcher's count at that time
}

// next ends a turn and begins another.
func (t *turn) next(now time.Duration, delivered int64) {
	if n := delivered - t.delivered; n > 0 {
		fit := n * int64(usualTurn) / int64(max(now-t.began, 1))
		t.quota = int(max(min(fit, int64(2*t.quota), int64(chunkSize)), 1))
	}
	t.began, t.delivered = now, delivered
}

// batchSize is the maximum number of messages in a Batch.
const batchSize = 1024

// batchBytes limits the total size of the record batches that are combined into one Batch, which
// keeps all of them in memory.
const batchBytes = 256 << 10

// messageBytes is the size of a message without its key and value.
const messageBytes = int(unsafe.Sizeof(Message{}))

// maxProblems is the maximum number of errors queued for the application.
const maxProblems = 64

func newDispatcher(clock clock.Clock, deadline *leaseDeadline, l *stalls.Liveness) *dispatcher {
	d := &dispatcher{
		clock: clock, deadline: deadline, liveness: l, turn: turn{quota: chunkSize},
		reported: map[problemKey]time.Time{}, channelState: channelState{channel: make(chan *Message, 1), dry: true},
	}
	d.delivery = readDelivery{d}
	return d
}

// stop ends delivery permanently. If the pump is running, it closes the channel.
func (d *dispatcher) stop() {
	d.mu.Lock()
	d.stopped = true
	d.delivery.stop()
	d.unyielded = nil
	d.ready.end()
	pumping := d.pumping.Swap(true) // prevents a later start
	d.mu.Unlock()
	if pumping {
		d.retract()
	} else {
		close(d.channel)
	}
}

// problemKey is equal for repeats of one failure of one partition.
type problemKey struct {
	lease.Key
	cause string
}

// problem queues an error of a partition or topic for the next read. A repeat is dropped for a
// second, and while the earlier error is still queued. The caller holds d.mu.
func (d *dispatcher) problem(of lease.Key, offset int64, err error) {
	now, k := time.Now(), problemKey{of, problems.CauseOf(err)}
	same := func(e *PartitionError) bool {
		return e.Topic == k.Topic && e.Partition == k.Partition && problems.CauseOf(e.Err) == k.cause
	}
	if now.Sub(d.reported[k]) < time.Second || len(d.problems) >= maxProblems || slices.ContainsFunc(d.problems, same) {
		return
	}
	if len(d.reported) > 10_000 {
		clear(d.reported)
	}
	d.reported[k] = now
	d.problems = append(d.problems, &PartitionError{Topic: k.Topic, Partition: k.Partition, Offset: offset, Err: err})
	d.ready.wake()
}

// next returns the next deliverable message, or nil. The caller holds d.mu.
func (d *dispatcher) next() *Message {
	for d.held() == 0 || !d.current.Open() || d.deliveredAt-d.turn.began > maxTurn {
		d.requeue()
		if !d.refill() {
			return nil
		}
	}
	now, valid := d.leaseValid() // checked last, because decoding takes time
	if !valid {
		return nil
	}
	var m *Message
	if d.at < len(d.chunk) {
		m = &d.chunk[d.at]
		d.at++
	} else {
		m, d.back = d.back[0], d.back[1:]
	}
	d.current.ages.Note(m.Offset, m.Offset, now, d.delivered)
	d.delivered++
	d.deliveredAt = now
	return m
}

// take is next for a call of the application, which gets the message at once. The caller holds d.mu.
func (d *dispatcher) take() *Message {
	m := d.next()
	if m != nil {
		d.took(m, m)
	}
	return m
}

// took records that the application has taken the messages from first to last. The caller holds d.mu.
func (d *dispatcher) took(first, last *Message) {
	d.takenFrom, d.taken = first.from, stalls.Taken{From: first.offset, To: last.offset + 1}
}

// held returns the number of messages taken from the current partition and not yet delivered.
func (d *dispatcher) held() int { return len(d.back) + len(d.chunk) - d.at }

// refill takes messages from the next ready partition. The caller holds d.mu, and held is 0.
func (d *dispatcher) refill() bool {
	d.turn.next(d.clock.Mono(), d.delivered)
	for p := d.ready.pop(); p != nil; p = d.ready.pop() {
		if !p.Open() || p.ended() { // reopening queues it again; an ended one's unsent messages are void
			continue
		}
		d.back, p.unsent = p.unsent, nil
		d.chunk, d.at = nil, 0
		if len(d.back) == 0 {
			d.chunk = takeMessages(&p.buffer, p, d.turn.quota, chunkBytes)
		}
		if d.held() > 0 {
			d.current = p
			d.ready.last(p)
			return true
		}
	}
	return false
}

// requeue returns the held messages to their partition, in order. The caller holds d.mu.
func (d *dispatcher) requeue() {
	if p := d.current; p != nil {
		unsent := slices.Clone(d.back)
		for ; d.at < len(d.chunk); d.at++ {
			unsent = append(unsent, &d.chunk[d.at])
		}
		p.unsent = append(unsent, p.unsent...)
	}
	d.forget()
}

// forget drops the held messages. The caller holds d.mu.
func (d *dispatcher) forget() { d.current, d.back, d.chunk, d.at = nil, nil, nil, 0 }

// nextBatch returns the next deliverable messages of one partition, or nil. The caller holds d.mu.
func (d *dispatcher) nextBatch() []Message {
	if !d.deadline.validAt(d.clock.Now()) {
		return nil
	}
	if d.held() > 0 {
		d.requeueFirst()
	}
	for p := d.ready.pop(); p != nil; p = d.ready.pop() {
		if !p.Open() || p.ended() { // as in refill
			continue
		}
		var ms []Message
		if len(p.unsent) > 0 {
			for _, m := range p.unsent {
				ms = append(ms, *m)
			}
			p.unsent = nil
		} else {
			ms = takeMessages(&p.buffer, p, batchSize, batchBytes)
		}
		if len(ms) > 0 {
			d.ready.last(p)
			now := d.clock.Now()
			if !d.deadline.validAt(now) { // it expired during decoding
				d.current, d.chunk, d.at = p, ms, 0
				d.requeue()
				return nil
			}
			p.ages.Note(ms[0].Offset, ms[len(ms)-1].Offset, now.Mono, d.delivered)
			d.delivered++
			d.batched = true
			d.took(&ms[0], &ms[len(ms)-1])
			return ms
		}
	}
	return nil
}

// requeueFirst is requeue, and puts the partition at the front of the ready queue. The caller holds
// d.mu.
func (d *dispatcher) requeueFirst() {
	p := d.current
	d.requeue()
	if p != nil {
		d.ready.first(p)
	}
}

// ask is get on behalf of the application, which counts as a sign of life.
func (d *dispatcher) ask(ctx context.Context, take func() bool) error {
	d.liveness.Touch()
	return d.get(ctx, true, take)
}

// get calls take under the lock until it returns true, and waits between calls. byApplication says
// that the application itself is waiting for a message.
func (d *dispatcher) get(ctx context.Context, byApplication bool, take func() bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if ok, err := d.poll(byApplication, take); ok { // the usual case
		return err
	} else if d.hooks.BlocksDelivery(ctx) {
		return hooks.ErrReadInHook
	}
	if byApplication {
		d.liveness.Asking.Add(1)
		defer d.liveness.Asking.Add(-1)
		d.waiters.Add(1)
		defer d.waiters.Add(-1)
	}
	for {
		changed := d.ready.watch()
		if ok, err := d.poll(byApplication, take); ok {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// poll reports whether get is done: take succeeded, the dispatcher stopped, or an error is queued.
// For the application it first withdraws the message in the channel, which would otherwise hold
// back its partition's committed offset.
func (d *dispatcher) poll(byApplication bool, take func() bool) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if byApplication {
		d.withdrawAll()
	}
	if d.stopped {
		return true, ErrTerminated
	}
	if d.replaced {
		return true, ErrRunConflict
	}
	d.polled = true
	if len(d.problems) > 0 { // errors come first, so that a busy reader sees them too
		err := d.problems[0]
		d.problems = d.problems[1:]
		return true, err
	}
	return take(), nil
}

func (d *dispatcher) fetch(ctx context.Context) (m *Message, err error) {
	must(d != nil, zeroConsumer)
	d.liveness.Touch()
	if ctx == nil {
		return nil, ErrNilContext
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	d.mu.Lock()
	if !d.stopped && !d.replaced && len(d.problems) == 0 && d.first == nil && d.second == nil { // the usual case
		m = d.take()
	}
	d.mu.Unlock()
	if m != nil {
		return m, nil
	}
	return d.awaitMessage(ctx)
}

// awaitMessage is the slow path of fetch.
func (d *dispatcher) awaitMessage(ctx context.Context) (*Message, error) {
	var m *Message
	err := d.get(ctx, true, func() bool { m = d.take(); return m != nil })
	return m, err
}

// nextUnyielded returns a claim that the application has not received yet, or nil. The caller holds
// d.mu.
func (d *dispatcher) nextUnyielded() *Claim {
	for i, cl := range d.unyielded {
		if !cl.open.Load() {
			continue
		}
		if handle := cl.newHandle(newDispatcher(d.clock, d.deadline, d.liveness)); handle != nil {
			d.unyielded = slices.Delete(d.unyielded, i, i+1)
			cl.moveTo(handle.dispatcher)
			return handle
		}
	}
	return nil
}

// list makes a claim available to Consumer.Claims once its first partition has started.
func (d *dispatcher) list(c *claim) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped || slices.Contains(d.unyielded, c) || c.hasHandle() || c.isOver() { // if it ends later, unlist removes it
		return
	}
	d.unyielded = append(d.unyielded, c)
	d.ready.wake()
}

// unlist removes a claim that has ended.
func (d *dispatcher) unlist(c *claim) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unyielded = slices.DeleteFunc(d.unyielded, func(o *claim) bool { return o == c })
}
