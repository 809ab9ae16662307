package window

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRangesReportTheNextUncoveredOffsetAndTheirEnd(t *testing.T) {
	rs := Ranges{{2, 3}, {5, 6}}
	for offset, want := range []int64{0, 1, 3, 3, 4, 6, 6, 7} {
		assert.Equal(t, want, rs.Next(int64(offset)))
	}
	assert.EqualValues(t, 6, rs.End())
	assert.Zero(t, Ranges{}.End())
}

// Each bit of a set stands for an offset. The test tries all sets of six offsets.
func TestOffsetRangeOperationsMatchABitSetModel(t *testing.T) {
	const offsets = 6
	rangesOf := func(set int) (rs Ranges) {
		for offset := range int64(offsets) {
			if set>>offset&1 == 1 {
				rs = rs.add(offset, offset+1)
			}
		}
		return rs
	}
	for set := range 1 << offsets {
		rs := rangesOf(set)
		for offset := range int64(offsets + 1) {
			require.Equal(t, rangesOf(set&(1<<offset-1)), rs.Below(offset), "%v below %d", rs, offset)
			require.Equal(t, rangesOf(set), rs, "Below changed its receiver")
			for other := range 1 << offsets {
				if want := (other&^set)>>offset == 0; rs.Cover(rangesOf(other), offset) != want {
					t.Fatalf("%v.Cover(%v, %d) is not %v", rs, rangesOf(other), offset, want)
				}
			}
		}
	}
}

func TestFinishedRangesCoverEverythingButTheOffsetsInFlight(t *testing.T) {
	const limit = 20
	rng := rand.New(rand.NewPCG(1, 2))
	w := New(0, limit)
	w.LimitPending()
	var pending []int64
	var next int64
	for range 2000 {
		if offset := next + rng.Int64N(4)/3; len(pending) == 0 || rng.IntN(5) < 3 {
			require.Equal(t, len(pending) < limit, w.Add(offset))
			if len(pending) < limit {
				pending, next = append(pending, offset), offset+1
			}
		} else {
			i := max(rng.IntN(len(pending)), rng.IntN(len(pending)))
			require.True(t, w.Done(pending[i]))
			require.False(t, w.Done(pending[i]))
			pending = slices.Delete(pending, i, i+1)
		}
		var want Ranges
		bounds := append(slices.Clone(pending), next)
		for i, offset := range pending {
			if offset+1 < bounds[i+1] {
				want = append(want, Range{offset + 1, bounds[i+1]})
			}
		}
		require.Equal(t, want, w.Finished())
		require.Equal(t, bounds[0], w.Position())
		require.Equal(t, next, w.Next())
		require.Equal(t, limit-len(pending), w.Room())
	}
}

func TestWindowMemoryDependsOnlyOnTheOffsetsInFlight(t *testing.T) {
	for stuck, ring := range map[int64]int{1: minRingSize, 7: minRingSize, 8: 2 * minRingSize} {
		w := New(0, 10)
		w.LimitPending()
		for offset := range int64(100_000) {
			if w.Add(offset); offset >= stuck {
				w.Done(offset)
			}
		}
		assert.Equal(t, Ranges{{stuck, 100_000}}, w.Finished())
		assert.Equal(t, ring, len(w.ring))
	}
}

func TestEarlierOwnersFinishedRangesDoNotAdvanceTheCommitOffset(t *testing.T) {
	w, inherited := New(2, 10), Ranges{{0, 3}, {5, 8}, {9, 10}}
	w.Inherit(inherited)
	assert.EqualValues(t, 2, w.Position())
	assert.Equal(t, Ranges{{2, 3}, {5, 8}, {9, 10}}, w.Finished())
	w.Add(3)
	w.Add(4)
	w.Done(4)
	assert.Equal(t, Ranges{{4, 8}, {9, 10}}, w.Finished())
	w.Add(8)
	assert.Equal(t, inherited, w.Inherited())
	w.Skip(10)
	assert.Nil(t, w.Inherited())
	assert.Equal(t, Ranges{{4, 8}, {9, 10}}, w.Finished())
}

func TestDeliveryTimesOfFinishedOffsetsAreForgotten(t *testing.T) {
	var a Ages
	for i := range int64(8) {
		a.Note(2*i, 2*i+1, time.Duration(i)*time.Second, i)
	}
	a.Since(2)
	require.Equal(t, 7, a.Len())
	a.Forget(Ranges{{4, 6}, {7, 11}, {12, 16}})
	assert.Equal(t, 3, a.Len())
	for _, offset := range []int64{2, 6, 11} {
		at, _ := a.Since(offset)
		assert.Equal(t, time.Duration(offset/2)*time.Second, at)
	}
}
