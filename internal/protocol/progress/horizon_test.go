package progress

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/internal/window"
)

// A hole is a run of unfinished offsets between finished ranges. Whichever of its offsets finish, the
// checkpoint must not grow beyond what holeBits allows for.
func TestCheckpointSizeEstimateHoldsWhicheverOffsetsFinish(t *testing.T) {
	lengths := []int64{1, 2, 3, 4, 7, 15}
	for length := int64(1); length <= 9; length++ {
		for _, before := range lengths {
			for _, after := range lengths {
				start := 1 + before
				s := Set{Ranges: ranges(1, start, start+length, start+length+after)}
				around := s.checkpointBits() - lengthBits(length)
				for choice := range 1 << length {
					var finished []int64
					var first int64
					for i := range length {
						if choice>>i&1 == 1 {
							finished, first = append(finished, start+i), i+1
						}
					}
					require.LessOrEqual(t, s.With(finished).checkpointBits(), around+holeBits(length, first), "%v with %v", s, finished)
				}
			}
		}
	}
}

// owner simulates a partition's owner, which starts messages as Run does.
type owner struct {
	Record
	next    int64
	pending []int64
}

func newOwner(capacity int, from Set) *owner {
	w := window.New(from.Next, math.MaxInt32)
	o := &owner{Record: NewRecord(w, Finished{Ranges: from.Ranges}), next: from.Next}
	o.InheritCheckpoint(from.Ranges)
	o.TrackRanges()
	o.LimitToRecordable(func() window.Ranges { return nil })
	o.UseCheckpoint(capacity)
	return o
}

// take starts the messages below the given end offset, as far as the read-ahead limit (Record.Horizon)
// allows. The gap function returns how many offsets to skip before the next message.
func (o *owner) take(end int64, gap func() int64) {
	for o.next < end && o.next < o.Horizon(o.next) {
		offset := o.next + gap()
		o.next = offset + 1
		if o.window.Inherited().Next(offset) == offset {
			o.window.Add(offset)
			o.pending = append(o.pending, offset)
		}
	}
}

func (o *owner) finish(done func(offset int64) bool) {
	o.pending = slices.DeleteFunc(o.pending, func(offset int64) bool { return done(offset) && o.window.Done(offset) })
}

func (o *owner) recorded() Set {
	return o.ForCheckpoint(o.Finished(0)).Union(Set{Next: -1, Ranges: o.checkpoint})
}

func noGap() int64 { return 0 }

func TestReadAheadLimitKeepsTheCheckpointWithinItsSizeWithoutStalling(t *testing.T) {
	const capacity, end = 100, 20_000
	for seed := range rounds.Count(60, 12) {
		rng := rand.New(rand.NewPCG(seed, 0))
		gap := noGap
		if seed%3 == 0 {
			gap = func() int64 { return rng.Int64N(1 << rng.IntN(6)) }
		}
		for o := newOwner(capacity, Set{}); o.window.Position() < end; {
			o.take(end, gap)
			require.True(t, len(o.pending) > 0 || o.next >= end, "seed %d: the message at the committed offset cannot start", seed)
			share, period := rng.Float64(), 2+rng.Int64N(4)
			o.finish(func(offset int64) bool { return seed%2 == 0 && offset%period < period/2 || rng.Float64() < share*share })
			o.window.Skip(o.next)
			require.LessOrEqual(t, o.recorded().checkpointBits(), 8*capacity, "seed %d", seed)
			if rng.IntN(10) == 0 && seed%3 != 0 {
				o = newOwner(capacity, o.recorded())
			}
		}
	}
}

func TestReadAheadPastABlockedKeyMayNearlyFillTheCheckpoint(t *testing.T) {
	const capacity = 3000
	for _, every := range []int64{2, 3, 10, 100} {
		o := newOwner(capacity, Set{})
		for before := int64(-1); before < o.next; {
			before = o.next
			o.take(math.MaxInt64, noGap)
			o.finish(func(offset int64) bool { return offset%every != 0 })
		}
		assert.InEpsilon(t, 8*capacity-spareBits, o.recorded().checkpointBits(), 1.0/128, "every %d", every)

		successor := newOwner(capacity, o.recorded())
		successor.take(math.MaxInt64, noGap)
		assert.GreaterOrEqual(t, len(successor.pending), len(o.pending), "every %d: the holes may belong to other keys", every)
	}
}

func TestReadAheadLimitAlwaysAdmitsTheMessageAtTheCommittedOffset(t *testing.T) {
	o := newOwner(0, Set{Next: 5, Ranges: ranges(15, 16)})
	for want := range int64(3) {
		o.take(100, noGap)
		require.Equal(t, []int64{5 + want}, o.pending)
		o.finish(func(int64) bool { return true })
	}
}

func TestReadAheadIsUnlimitedWithoutACheckpointSizeLimit(t *testing.T) {
	r := NewRecord(window.New(0, 1), Finished{})
	r.UseCheckpoint(0)
	assert.EqualValues(t, int64(math.MaxInt64), r.Horizon(0))
}
