package kafka

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVarintSizeMatchesTheEncodingAtEachBoundary(t *testing.T) {
	for shift := range 31 {
		for _, n := range []int{1<<shift - 1, 1 << shift} {
			require.Len(t, binary.AppendVarint(nil, int64(n)), varintSize(n), n)
		}
	}
}
