package main

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOffsetSetDetectsDuplicatesAndMergesAdjacentRanges(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var s offsets
	seen := map[int64]bool{}
	for len(seen) < 100 {
		offset := random.Int64N(100)
		require.Equal(t, !seen[offset], s.add(offset), "offset %d", offset)
		seen[offset] = true
	}
	require.Equal(t, offsets{0, 100}, s, "ranges that meet are joined")
}
