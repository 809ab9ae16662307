package extension

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/window"
)

// spaced returns n ranges of the given length, each after one unfinished offset.
func spaced(n, length int64) (ranges window.Ranges) {
	for i := range n {
		from := 1<<40 + i*(length+1)
		ranges = append(ranges, window.Range{From: from, To: from + length})
	}
	return ranges
}

func TestFinishedRangeEncodingIsStable(t *testing.T) {
	ranges := window.Ranges{{From: 3, To: 6}, {From: 7, To: 10}}
	assert.Equal(t, string([]byte{0b1_00100_01, 0b1_1_011_000}), EncodeRanges(0, ranges))
	assert.Empty(t, EncodeRanges(-1, ranges))
	assert.Empty(t, EncodeRanges(0, nil))
}

func TestEncodeRangesDropsTheHighestRangesAtTheSizeLimit(t *testing.T) {
	for _, fits := range []window.Ranges{spaced(10_000, 8191), spaced(130_000, 1), {{From: 0, To: math.MaxInt64}}} {
		epoch, got := DecodeRanges(EncodeRanges(math.MaxInt32, fits))
		assert.EqualValues(t, math.MaxInt32, epoch)
		assert.True(t, slices.Equal(fits, got))
	}
	all := spaced(200_000, 1)
	encoded := EncodeRanges(0, all)
	_, got := DecodeRanges(encoded)
	assert.Len(t, encoded, MaxRangeBytes)
	assert.True(t, slices.Equal(all[:len(got)], got))
	assert.True(t, Covers(0, encoded, all))
	assert.False(t, Covers(0, encoded, spaced(1, 2)))
	assert.False(t, Covers(0, encoded[:100], all))
	assert.True(t, Covers(all.End(), "", all))
}

func FuzzDecodeRanges(f *testing.F) {
	f.Add(EncodeRanges(7, spaced(20, 300)))
	f.Add(EncodeRanges(7, window.Ranges{{From: 5, To: math.MaxInt64}}) + "\xff")
	f.Add("\x80\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff")
	f.Fuzz(func(t *testing.T, encoded string) {
		_, ranges := DecodeRanges(encoded)
		for i, r := range ranges {
			require.True(t, 0 <= r.From && r.From < r.To && (i == 0 || ranges[i-1].To < r.From))
		}
		for n := 0; n < min(len(encoded), 100) && ranges != nil; n++ {
			_, lowest := DecodeRanges(encoded[:n])
			require.True(t, slices.Equal(ranges[:len(lowest)], lowest), "truncated to %d bytes", n)
		}
	})
}
