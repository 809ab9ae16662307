package progress

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/window"
)

// random returns a Set in which each offset from start to end is finished with probability p.
func random(r *rand.Rand, start, end int64, p float64) Set {
	var offsets []int64
	for offset := start; offset < end; offset++ {
		if r.Float64() < p {
			offsets = append(offsets, offset)
		}
	}
	return Set{Next: start}.With(offsets)
}

func requireNormal(t *testing.T, p Set) {
	end := p.Next
	for _, r := range p.Ranges {
		require.True(t, end < r.From && r.From < r.To, "%v", p)
		end = r.To
	}
}

func TestUnionOfFinishedOffsetsMatchesSetSemantics(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		a, b := random(r, r.Int64N(8), 16, r.Float64()), random(r, r.Int64N(8), 16, r.Float64())
		u, includes := a.Union(b), true
		requireNormal(t, u)
		for offset := range int64(18) {
			require.Equal(t, a.Covers(offset) || b.Covers(offset), u.Covers(offset), "%v and %v at %d", a, b, offset)
			includes = includes && (a.Covers(offset) || !b.Covers(offset))
		}
		require.Equal(t, includes, a.Includes(b), "%v and %v", a, b)
	}
}

func TestUnionKeepsTheLeaderEpochOfTheHighestOffset(t *testing.T) {
	near, far := Set{Next: 5, LeaderEpoch: 3}, Set{Next: 2, Ranges: window.Ranges{{From: 7, To: 9}}, LeaderEpoch: -1}
	assert.EqualValues(t, -1, near.Union(far).LeaderEpoch, "epoch 3 may end at offset 5")
	assert.EqualValues(t, -1, far.Union(near).LeaderEpoch)
	assert.EqualValues(t, 3, Set{Next: 5, LeaderEpoch: -1}.Union(near).LeaderEpoch)
}
