package budget

import (
	"cmp"
	"math"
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

// Growth returns the bytes of memory to expect for each byte that is fetched for the partition.
func (a *Account) Growth() float64 { return cmp.Or(a.Sizes.growth, a.Topic.growth, assumedGrowth) }

// usual returns how many bytes on the wire fill a share of the memory.
func (l Limits) usual(share int, growth float64) int {
	memory := max(share, min(MinPartBytes, l.sixteenths(1)))
	return max(min(int(float64(memory)/growth), MaxPartBytes, l.Response), 1)
}

// reduced is like usual, for a lane that is unused but has no room for the usual request.
func (l Limits) reduced(u Usage, lane Lane, growth float64) int {
	memory := l.floor()
	if lane == Main {
		memory = max(memory, l.free(u, Main))
	}
	return min(int(float64(memory)/growth), l.usual(l.Share(), growth))
}

// Poll returns how many bytes to request for a partition that is not known to be behind.
func (l Limits) Poll(a *Account) int {
	if a.Sizes.growth == 0 {
		return min(firstPartBytes, l.Response, l.capacity(Express))
	}
	return l.usual(l.Share(), a.Sizes.growth)
}

// request returns how many bytes to request for a partition that is behind: whole batches within
// usual, and at least one. It also returns the memory that they will take.
func (l Limits) request(w *Want, usual int) (bytes, memory int) {
	bytes = l.wholeBatches(w, usual)
	return bytes, int(min(float64(bytes)*w.Account.Growth(), maxEstimate))
}

func (l Limits) wholeBatches(w *Want, usual int) int {
	s := &w.Account.Sizes
	first := l.nextBatch(w.Account) + peekBytes
	uneven, largest := s.uneven > 0, s.largest
	if topic := w.Account.Topic; s.responses < 3 { // too few to tell
		uneven, largest = uneven || topic.uneven > 0, max(largest, topic.largest)
	}
	switch {
	case s.dropped:
		return first
	case largest == 0, uneven && largest <= usual/8: // little is lost wherever it ends
		return max(first, usual)
	case !uneven:
		return first + max(usual-first, 0)/largest*largest
	case s.next > 0 && !w.Streaming: // any further amount could end in a large batch, and more requests cost no time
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
