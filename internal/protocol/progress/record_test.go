package progress

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/window"
)

// ranges returns the ranges between pairs of bounds.
func ranges(bounds ...int64) (rs window.Ranges) {
	for i := 0; i < len(bounds); i += 2 {
		rs = append(rs, window.Range{From: bounds[i], To: bounds[i+1]})
	}
	return rs
}

// inherit returns a Record that has inherited finished ranges of leader epoch 3 from an earlier owner.
func inherit(checkpoint window.Ranges) *Record {
	r := NewRecord(window.New(0, 100), Finished{Ranges: ranges(2, 4, 6, 8, 10, 12), LeaderEpoch: 3})
	r.InheritCheckpoint(checkpoint)
	return &r
}

func TestInheritedFinishedRangesAreCheckedForTruncationAfterAnElection(t *testing.T) {
	all := ranges(2, 4, 6, 8, 10, 12)
	for name, test := range map[string]struct {
		checkpoint window.Ranges
		next       int64
		end        EpochEnd
		want       window.Ranges
	}{
		"confirmed":                       {nil, 0, EpochEnd{4, 3, 12}, all},
		"truncated":                       {nil, 0, EpochEnd{4, 3, 7}, ranges(2, 4, 6, 7)},
		"another epoch":                   {nil, 0, EpochEnd{4, 2, 12}, nil},
		"unknown, after a fetch":          {nil, 3, noEnd(4), ranges(2, 3)},
		"unknown, with a checkpoint":      {all, 0, noEnd(4), all},
		"unknown, partly in a checkpoint": {ranges(2, 4), 0, noEnd(4), ranges(2, 4)},
		"a truncated checkpoint":          {all, 0, EpochEnd{4, 2, 7}, ranges(2, 4, 6, 7)},
	} {
		r := inherit(test.checkpoint)
		require.Equal(t, Ask, r.Fetched(test.next, 12, 4), name)
		assert.False(t, r.MayFetch(), name)
		dropped := test.want.End() < all.End()
		assert.Equal(t, dropped, r.Answered(test.next, test.end) == Withdraw, name)
		assert.Equal(t, Finished{Ranges: test.want, LeaderEpoch: 4, Withdrawing: dropped}, r.Finished(4), name)
		assert.Equal(t, !dropped, r.MayFetch(), name)
		assert.Equal(t, Proceed, r.Fetched(test.next, 5, 4), "%s: a new leader's high watermark may lag", name)
	}
}

func TestFailedTruncationChecksDropFinishedRangesUnlessFromATransaction(t *testing.T) {
	failuresUntilDrop := func(r *Record) int {
		for failures := 1; failures < 1000; failures++ {
			require.Equal(t, Ask, r.Fetched(0, 12, 4))
			if r.Unanswered(0) == Withdraw {
				return failures
			}
		}
		return math.MaxInt
	}
	assert.Equal(t, maxUnanswered, failuresUntilDrop(inherit(nil)))
	assert.Equal(t, math.MaxInt, failuresUntilDrop(inherit(ranges(2, 4))))
}

func TestAdvancingTheOffsetDropsInheritedRangesOnlyBeforeTheFirstFetch(t *testing.T) {
	assert.Equal(t, Withdraw, inherit(nil).Advance(1, 0, false))
	assert.Equal(t, Proceed, inherit(nil).Advance(0, 0, false))
	assert.Equal(t, Proceed, inherit(nil).Advance(1, 0, true))
	assert.Equal(t, Proceed, inherit(ranges(2, 4, 6, 8, 10, 12)).Advance(1, 0, false))
}
