package fetch

import (
	"sync/atomic"

	"github.com/kafka-marshal/marshal/internal/consume/budget"
)

// This file counts the memory that package budget decides about.
//
// An owner that keeps messages after Take, as Run does, counts them with Hold, and the record batches
// that they point into with Pin. Both use up the budget.

// memory holds the sums over all partitions.
type memory struct {
	queued, reserved               [budget.Lanes]atomic.Int64
	held, heldPeak, pinned, shared atomic.Int64
	sharers                        atomic.Int64  // len(Fetcher.partitions)
	waiting                        atomic.Int64  // the sum of broker.waiting
	unread                         atomic.Int64  // new partitions that may be behind, and have had no batch yet
	pace                           atomic.Uint32 // a budget.Pace; changes under Fetcher.mu
	topicShare                     atomic.Int64  // see budget.Limits
	onlyQueues                     atomic.Bool   // likewise
}

func load(lanes *[budget.Lanes]atomic.Int64) [budget.Lanes]int {
	return [...]int{budget.Main: int(lanes[budget.Main].Load()), budget.Express: int(lanes[budget.Express].Load())}
}

func (f *Fetcher) usage() budget.Usage {
	m := &f.memory
	return budget.Usage{
		Queued: load(&m.queued), Reserved: load(&m.reserved),
		Held: int(m.held.Load()), HeldPeak: int(m.heldPeak.Load()), Pinned: int(m.pinned.Load()), Shared: int(m.shared.Load()),
	}
}

// isShort reports whether watchMemory is at work.
func (f *Fetcher) isShort() bool { return budget.Pace(f.memory.pace.Load()) != budget.Unhindered }

func (f *Fetcher) limits() budget.Limits {
	m := &f.memory
	return budget.Limits{
		Memory: f.config.MaxBufferedBytes, Response: f.config.MaxBytes,
		Partitions: int(m.sharers.Load()), Waiting: int(max(m.waiting.Load(), m.unread.Load())), Pace: budget.Pace(m.pace.Load()),
		TopicShare: int(m.topicShare.Load()), OnlyQueues: m.onlyQueues.Load(),
	}
}

// HoldsNothing says that no owner of the Fetcher's partitions will call Hold, so batches can have that memory too.
func (p *Partition) HoldsNothing() {
	if f := p.fetcher; !f.memory.onlyQueues.Load() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.memory.onlyQueues.Store(true)
		f.wakeStarved()
	}
}

// use adds to the memory that the topic of p uses.
func (p *Partition) use(bytes int) {
	if t := p.siblings.Load(); t != nil {
		t.used.Add(int64(bytes))
	}
}

func (p *Partition) holder() budget.Holder {
	h := budget.Holder{Held: int(p.held.Load())}
	if t := p.siblings.Load(); t != nil {
		h.TopicUsed, h.TopicSize = int(t.used.Load()), int(t.partitions.Load())
	}
	return h
}

// account returns the account of p, ready for a decision. The caller holds Fetcher.mu.
func (p *Partition) account() *budget.Account {
	p.route.account.Topic.Used = p.holder().TopicUsed
	return &p.route.account
}

// reserve adds bytes to the reservation of a.
func (b *broker) reserve(a *requestPart, bytes int) {
	if bytes != 0 {
		a.reserved += bytes
		a.p.use(bytes)
		b.reserved[a.lane].Add(int64(bytes))
		b.f.memory.reserved[a.lane].Add(int64(bytes))
	}
}

// unreserve returns bytes of the reservation of a to the budget.
func (b *broker) unreserve(a *requestPart, bytes int) { b.reserve(a, -bytes) }

// setWaiting records the broker's part of budget.Limits.Waiting. The caller holds Fetcher.mu.
func (b *broker) setWaiting(partitions int) {
	if partitions != b.waiting {
		b.f.memory.waiting.Add(int64(partitions - b.waiting))
		b.waiting = partitions
	}
}

// setUnread says whether p counts in memory.unread.
func (p *Partition) setUnread(unread bool) {
	switch {
	case p.unread.Load() == unread || p.unread.Swap(unread) == unread:
	case unread:
		p.fetcher.memory.unread.Add(1)
	default:
		p.fetcher.memory.unread.Add(-1)
	}
}

// buffer accounts for bytes that enter or leave the queue. The caller holds p.mu.
func (p *Partition) buffer(lane budget.Lane, bytes int) {
	p.queued += bytes
	p.use(bytes)
	if lane == budget.Express {
		p.express += bytes
	}
	p.fetcher.memory.queued[lane].Add(int64(bytes))
}

// wants reports whether p should be fetched if it has that many bytes queued. The caller holds both locks.
func (p *Partition) wants(l budget.Limits, queued int) bool {
	return p.closed == nil && p.record.MayFetch() && !p.suspended && !(p.stalled && p.queued == 0) && l.Wants(&p.route.account, queued, p.allowance(l))
}

// isIdle reports whether p has no queued batch and holds no message. It takes p.mu.
func (p *Partition) isIdle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queued == 0 && p.held.Load() == 0
}

// wantsMore is wants for the present queue. It takes p.mu.
func (p *Partition) wantsMore() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.wants(p.fetcher.limits(), p.queued)
}

// allowance returns budget.Limits.Allowance. If there is none, the next Release that makes room reports it.
func (p *Partition) allowance(l budget.Limits) int {
	bytes := l.Allowance(p.holder(), int(p.fetcher.memory.held.Load()))
	if bytes <= 0 && !p.wasFull.Swap(true) {
		bytes = l.Allowance(p.holder(), int(p.fetcher.memory.held.Load())) // a Release may just have missed the flag
	}
	return bytes
}

// wakeStarved wakes all connections if there is memory for a partition that was refused some. The
// caller holds f.mu.
func (f *Fetcher) wakeStarved() {
	if f.isShort() && f.budget.MayProceed(f.limits(), f.usage()) {
		f.wakeAll()
	}
}

// wakeAll makes all connections look for work. The caller holds f.mu.
func (f *Fetcher) wakeAll() {
	for _, b := range f.brokers {
		b.wake()
	}
}

// Share returns the bytes that each partition may queue, and also those that it may hold.
func (f *Fetcher) Share() int { return f.limits().Share() }

// Buffered returns the size of the queued batches.
func (f *Fetcher) Buffered() int64 {
	return f.memory.queued[budget.Main].Load() + f.memory.queued[budget.Express].Load()
}

// Hold counts taken messages against the budget until Release, even after Close.
func (p *Partition) Hold(bytes int) {
	p.held.Add(int64(bytes))
	p.use(bytes)
	m := &p.fetcher.memory
	if held := m.held.Add(int64(bytes)); bytes > 0 && held > m.heldPeak.Load() {
		m.heldPeak.Store(held)
	}
}

// ExpectWave says that the owners may soon hold that many bytes at once, so the first batches must leave
// room for them. The size of later waves is measured.
func (f *Fetcher) ExpectWave(bytes int64) {
	f.memory.heldPeak.Store(max(f.memory.heldPeak.Load(), min(bytes, int64(f.config.MaxBufferedBytes/2))))
}

// Release undoes Hold. If reopened is true, there is room again and the caller must call
// Fetcher.Wake.
func (p *Partition) Release(bytes int) (reopened bool) {
	p.Hold(-bytes)
	// Room can also appear between two calls, when other partitions release memory or leave.
	if reopened = p.wasFull.Load() && p.room() > 0; reopened {
		p.wasFull.Store(false)
	}
	return reopened
}

// Room returns how much more the partition may hold. It may be negative. If there is none, the next
// Release that makes room reports it.
func (p *Partition) Room() int {
	room := p.room()
	if room <= 0 {
		p.wasFull.Store(true)
	}
	return room
}

func (p *Partition) room() int {
	return p.fetcher.limits().Room(p.fetcher.usage(), p.holder())
}

// OwnRoom returns what is left of the partition's share. It may be negative.
func (p *Partition) OwnRoom() int { return int(max(int64(p.fetcher.Share())-p.held.Load(), -1)) }

// HoldsTooMuch reports whether partitions may take only messages that fit in their OwnRoom. That happens
// if many hold more than their share: they have large messages, or their share has shrunk.
func (f *Fetcher) HoldsTooMuch() bool { return f.limits().HoldsTooMuch(int(f.memory.held.Load())) }

// Pins is what messages keep in memory beside themselves: record batches, and chunks that were decoded
// from them. The zero value is nothing.
type Pins struct {
	bytes  int
	shared int   // those of them that are the first batch in the queue
	first  int64 // Partition.firsts at that time
}

// Pin adds to pins, which count against the budget until Unpin. The batches must be those of the last Take,
// and may be added only to empty pins. If Pin refuses, the caller must copy the messages that it keeps. For
// a slow partition that costs little, and lets its batches be trimmed.
func (p *Partition) Pin(pins *Pins, chunkBytes, batchBytes int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	f, bytes, shared := p.fetcher, chunkBytes+batchBytes, 0
	if len(p.queue) > 0 && p.queue[0].started {
		shared = min(batchBytes, p.queue[0].bytes)
	}
	if p.slow.Load() || !f.limits().MayPin(f.usage(), bytes, shared) {
		return false
	}
	if pins.bytes += bytes; shared > 0 {
		pins.shared, pins.first = shared, p.firsts
	}
	p.addPinned(bytes-shared, shared)
	return true
}

// Unpin undoes all calls of Pin for pins.
func (p *Partition) Unpin(pins Pins) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pins.first != p.firsts {
		pins.shared = 0
	}
	p.addPinned(pins.shared-pins.bytes, -pins.shared)
}

// unshare notes that the first batch leaves the queue, so that pins alone keep it in memory. The caller
// holds p.mu.
func (p *Partition) unshare() {
	p.firsts++
	if p.shared > 0 {
		p.addPinned(p.shared, -p.shared)
	}
}

func (p *Partition) addPinned(alone, shared int) {
	p.pinned, p.shared = p.pinned+alone, p.shared+shared
	p.use(alone)
	p.fetcher.memory.pinned.Add(int64(alone))
	p.fetcher.memory.shared.Add(int64(shared))
}

// Full reports whether unfinished messages keep further ones from being taken.
func (p *Partition) Full() bool { return p.Status().Blocked || p.Room() <= 0 }
