package budget

import (
	"cmp"
	"math"
	"time"
)

const (
	// MaxPartBytes and MinPartBytes bound the usual request for one partition.
	MaxPartBytes = 1 << 20
	MinPartBytes = 16 << 10

	firstPartBytes = 64 << 10 // a partition's first request is small, because a handover waits for it
	peekBytes      = 17       // of a further batch, which tell its size
	unevenFor      = 16       // responses
	maxEstimate    = 1 << 28  // so that sums of estimates cannot overflow
	assumedGrowth  = 10       // until a batch of the topic has been decompressed

	demandFetches = 8                    // see NoteDemand
	slowFetch     = 5 * time.Millisecond // after quicker ones, larger requests would only cost memory
)

// Batches describes one partition's part of a response, by the sizes of its batches on the wire.
type Batches struct {
	Smallest, Largest int // of the complete batches, or 0 if there is none
	Cut               int // the whole size of a last batch that the broker has cut short, or 0
}

// Sizes is what to expect of the next batches of a partition or a topic. The zero value knows nothing.
//
// Kafka sends nothing for a partition whose first batch exceeds the request, unless that would be the
// first batch of the response. It fills the rest of a request with the start of a further batch. Those
// bytes are wasted, but they tell that batch's size.
type Sizes struct {
	next      int     // the next batch, if that is known
	last      int     // the largest of the last response
	largest   int     // the largest lately
	uneven    int     // counts down the responses since one had a batch that is much smaller than that
	responses int     // that had records
	dropped   bool    // the next batch has arrived once, when there was no memory for it
	tooSmall  int     // a request of this size has brought nothing
	growth    float64 // bytes in memory for each byte on the wire; the highest lately
}

// Saw learns from a response that has records.
func (s *Sizes) Saw(b Batches) {
	smallest := min(cmp.Or(b.Smallest, b.Cut), cmp.Or(b.Cut, b.Smallest), cmp.Or(s.last, math.MaxInt))
	s.next, s.last, s.dropped, s.tooSmall = b.Cut, max(b.Largest, b.Cut), false, 0
	s.largest = max(s.last, s.largest-s.largest/16)
	s.responses, s.uneven = min(s.responses+1, unevenFor), max(s.uneven-1, 0)
	if smallest < s.largest-s.largest/8 {
		s.uneven = unevenFor
	}
}

// Grew learns how much memory the batches of a response have taken.
func (s *Sizes) Grew(wire, memory int) {
	s.growth = max(float64(memory)/float64(max(wire, 1)), s.growth*(1-1.0/32), 1)
}

// Dropped learns that a batch with this size on the wire must be fetched again.
func (s *Sizes) Dropped(wire int) { s.next, s.dropped = wire, true }

// Missed learns that a request brought nothing, although the partition had records and the response had room.
func (s *Sizes) Missed(requested int) { s.next, s.tooSmall = 0, requested }

// Saw learns from a response before it is queued, so that a review does not take its batches for old ones.
func (a *Account) Saw(b Batches, now time.Duration) {
	a.Sizes.Saw(b)
	a.Topic.Saw(b)
	a.arrivedAt = now
}

// Growth returns the bytes of memory to expect for each byte that is fetched for the partition.
func (a *Account) Growth() float64 { return cmp.Or(a.Sizes.growth, a.Topic.growth, assumedGrowth) }

// usual returns how many bytes on the wire fill a partition's share of the memory.
func (l Limits) usual(growth float64) int {
	memory := max(l.Share(), min(MinPartBytes, l.sixteenths(1)))
	return max(min(int(float64(memory)/growth), MaxPartBytes, l.Response), 1)
}

// NoteDemand estimates how much a partition handles in the time of a few fetches, once it is idle after
// a response. That exceeds the usual request only if fetches are what limits the partition.
func (l Limits) NoteDemand(a *Account, idle bool, latency, now time.Duration) {
	if idle && !a.usedUp {
		most := l.Memory / 4
		if latency < slowFetch {
			most = min(most/max(l.Waiting, 1), MaxPartBytes)
		}
		fetches := demandFetches * float64(latency) / float64(max(now-a.queuedAt, 1))
		a.demand, a.usedUp = int(min(float64(a.got)*fetches, float64(most))), true
	}
	if now < a.Topic.shortenedUntil {
		a.demand = min(a.demand, l.Share())
	}
}

// size is like usual, for a partition that is behind and has that much room. It gets more if it has the
// demand, but little more than its backlog, and more than MaxPartBytes only if few others are behind.
func (l Limits) size(w *Want, room, behind int) int {
	a := w.Account
	wanted := int(min(float64(a.demand)/a.Growth(), w.Backlog*1.25, float64(max(MaxPartBytes, l.Response/behind)), float64(l.Response)))
	return min(max(wanted, l.usual(a.Growth())), int(float64(room)/a.Growth()))
}

// Poll returns how many bytes to request for a partition that is not known to be behind.
func (l Limits) Poll(a *Account) int {
	if a.Sizes.growth == 0 {
		return min(firstPartBytes, l.Response, l.capacity(Express))
	}
	return l.usual(a.Sizes.growth)
}

// request returns how many bytes to request for a partition that is behind: whole batches within
// usual, and at least one. It also returns the memory that they will take.
func (l Limits) request(a *Account, usual int) (bytes, memory int) {
	bytes = l.wholeBatches(a, usual)
	return bytes, int(min(float64(bytes)*a.Growth(), maxEstimate))
}

func (l Limits) wholeBatches(a *Account, usual int) int {
	s := &a.Sizes
	first := l.nextBatch(a) + peekBytes
	uneven, largest := s.uneven > 0, s.largest
	if topic := a.Topic; s.responses < 3 { // too few to tell
		uneven, largest = uneven || topic.uneven > 0, max(largest, topic.largest)
	}
	switch {
	case s.dropped:
		return first
	case largest == 0, uneven && largest <= usual/8: // little is lost wherever it ends
		return max(first, usual)
	case !uneven:
		return first + max(usual-first, 0)/largest*largest
	case s.next > 0 && float64(a.demand) <= float64(s.next)*a.Growth(): // any further amount could end in a large batch, and more requests cost no time
		usual = 0
	}
	return first + max(usual-first, 0)/largest*largest + min(largest/32, l.Share()) // small batches may follow
}

// nextBatch returns the size of a partition's next batch on the wire, or a guess that is likely to be enough.
func (l Limits) nextBatch(a *Account) int {
	s := &a.Sizes
	if s.next > 0 {
		return min(s.next, maxEstimate) // a corrupt length may be any number
	}
	for _, size := range [...]int{s.last, s.largest, a.Topic.largest} {
		if size += size / 16; size > s.tooSmall {
			return min(size, maxEstimate)
		}
	}
	if s.tooSmall == 0 {
		return 0
	}
	// Tiered storage also sends nothing for a while, so a guess may not take all the memory. A larger
	// batch arrives when its partition is the first of a response.
	return min(max(2*s.tooSmall, MaxPartBytes), l.Response, int(float64(l.Memory/4)/a.Growth()))
}
