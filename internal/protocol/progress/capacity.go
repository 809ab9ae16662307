package progress

import (
	"math/bits"
	"sort"
)

// Ranges are stored as the lengths of the ranges and of the holes between them, in Elias gamma code; see
// extension.EncodeRanges. Sizes here are in bits.

// MaxRangeBytes limits the encoded ranges of one partition in the coordination topic. It holds 10,000
// unfinished offsets with up to 8,191 finished ones after each, or 130,000 that alternate with finished ones.
const MaxRangeBytes = 32 << 10

// lengthBits returns the size of a positive length.
func lengthBits(n int64) int { return 2*bits.Len64(uint64(n)) - 1 }

// checkpointBits returns the size of the ranges of s in a checkpoint, where they are relative to s.Next.
func (s Set) checkpointBits() int {
	size, end := 1, s.Next-1
	for _, r := range s.Ranges {
		size += lengthBits(r.From-end) + lengthBits(r.To-r.From)
		end = r.To
	}
	return size
}

// Fit returns the set to commit in a checkpoint whose ranges may take capacity bytes. It keeps all of
// committed, the previous checkpoint, and adds the lowest offsets of wanted. A key's messages are
// therefore added in order. The message at the position always fits, because finishing it makes no
// number in the encoding larger.
func Fit(committed, wanted Set, capacity int) Set {
	fits := func(s Set) bool { return len(s.Ranges) == 0 || s.checkpointBits() <= 8*capacity }
	all := committed.Union(wanted)
	if fits(all) {
		return all
	}
	lowest := func(ranges int) Set {
		return committed.Union(Set{Next: all.Next, Ranges: all.Ranges[:ranges], LeaderEpoch: all.LeaderEpoch})
	}
	// The size need not grow with the count, but the search only ends after a count that fits, or at 0.
	return lowest(sort.Search(len(all.Ranges), func(i int) bool { return !fits(lowest(i + 1)) }))
}
