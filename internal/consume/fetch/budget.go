package fetch

import "time"

// Buffering is bounded in two ways. Normally each partition stops fetching at its equal share of
// half of MaxBufferedBytes, so a slow partition cannot take the space of others.
//
// A batch may be larger than a share, and many such batches can exhaust the budget. Fetching then
// waits for the application, except that one empty partition at a time may exceed the budget. If
// its messages cannot be delivered or are not read soon, they are discarded and fetched again
// later, so that a stalled partition does not block the rest.
//
// An owner that keeps messages after Take, as Run does, counts them with Hold, and the record batches
// that they point into with Pin. Both use up the budget. A partition may always hold its share, and
// may borrow what the other partitions leave of theirs.

// overBudgetFor is how long a partition may exceed the budget while another is waiting.
const overBudgetFor = time.Second

// recheckBudget is how often a partition with queued batches looks for space that Release has freed.
const recheckBudget = 100 * time.Millisecond

// full reports whether the budget is used up.
func (f *Fetcher) full() bool {
	return f.buffered.Load()+f.held.Load()+f.pinned.Load() >= int64(f.config.MaxBufferedBytes)
}

// mayExceed reports whether another partition may exceed the budget now, and if not, how long to
// wait. The caller holds f.mu.
func (f *Fetcher) mayExceed(now time.Duration) (bool, time.Duration) {
	if f.overBudget == nil || f.overBudget.idle() || now-f.overBudgetAt >= overBudgetFor {
		return true, 0
	}
	return false, overBudgetFor - (now - f.overBudgetAt)
}

// admit reports whether records fetched for p may be queued.
func (f *Fetcher) admit(p *Partition) bool {
	if !f.full() {
		return true
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.starved = true
	now := f.config.Clock.Mono()
	if ok, _ := f.mayExceed(now); !ok || !p.isEmpty() {
		return false
	}
	if f.overBudget != nil && f.overBudget != p {
		f.overBudget.discard()
	}
	f.overBudget, f.overBudgetAt = p, now
	return true
}

// admitSmall reports whether a batch that admit has refused may be queued because it fits in p's share.
// While too much is held, many partitions may wait for their turn to exceed the budget with messages that
// cannot be taken. A partition whose messages can be taken must not wait behind them.
func (f *Fetcher) admitSmall(p *Partition, bytes int) bool {
	return f.HoldsTooMuch() && bytes <= p.OwnRoom() && p.isEmpty()
}

// wakeStarved wakes all connections if a partition is waiting for space. The caller holds f.mu.
func (f *Fetcher) wakeStarved() {
	if !f.starved {
		return
	}
	f.starved = false
	for _, b := range f.brokers {
		b.wake()
	}
}

// Share returns the bytes that each partition can count on, queued or held.
func (f *Fetcher) Share() int {
	return max(f.config.MaxBufferedBytes/2/max(int(f.sharers.Load()), 1), 1)
}

// Buffered returns the size of the queued batches.
func (f *Fetcher) Buffered() int64 { return f.buffered.Load() }

// Hold counts taken messages against the budget until Release, even after Close.
func (p *Partition) Hold(bytes int) {
	p.held.Add(int64(bytes))
	p.fetcher.held.Add(int64(bytes))
}

// Release undoes Hold. If reopened is true, there is room again and the caller must call
// Fetcher.Wake.
func (p *Partition) Release(bytes int) (reopened bool) {
	p.Hold(-bytes)
	// Room can also appear between two calls, when other partitions release memory or leave.
	room := p.room()
	if reopened = room > 0 && (room <= bytes || p.wasFull.Load()); reopened {
		p.wasFull.Store(false)
	}
	return reopened
}

// Room returns how much more the partition may hold. It may be negative.
func (p *Partition) Room() int {
	room := p.room()
	if room <= 0 {
		p.wasFull.Store(true)
	}
	return room
}

func (p *Partition) room() int {
	f := p.fetcher
	return max(p.OwnRoom(), int(max(int64(f.config.MaxBufferedBytes/2)-f.held.Load(), -1)))
}

// OwnRoom is Room without what the partition may borrow.
func (p *Partition) OwnRoom() int { return int(max(int64(p.fetcher.Share())-p.held.Load(), -1)) }

// minHoldLimit keeps a single message from blocking all partitions under a very small budget.
const minHoldLimit = 4 << 20

// HoldsTooMuch reports whether partitions may take only messages that fit in their OwnRoom. That happens
// if many hold more than their share: they have large messages, or their share has shrunk.
func (f *Fetcher) HoldsTooMuch() bool {
	return f.held.Load() >= int64(max(f.config.MaxBufferedBytes, minHoldLimit))
}

// Pin counts record batches against the budget until Unpin. It refuses if more than a quarter of the
// budget would be pinned. The caller must then copy the messages that it keeps.
func (p *Partition) Pin(bytes int) bool {
	if p.fetcher.pinned.Load()+int64(bytes) > int64(p.fetcher.config.MaxBufferedBytes/4) {
		return false
	}
	p.pinned.Add(int64(bytes))
	p.fetcher.pinned.Add(int64(bytes))
	return true
}

// Unpin undoes Pin.
func (p *Partition) Unpin(bytes int) {
	p.pinned.Add(int64(-bytes))
	p.fetcher.pinned.Add(int64(-bytes))
}

// Full reports whether unfinished messages keep further ones from being taken.
func (p *Partition) Full() bool { return p.Status().Blocked || p.Room() <= 0 }
