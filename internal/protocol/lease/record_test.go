package lease

import (
	"cmp"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCompareKeysOrdersByTopicThenPartition(t *testing.T) {
	keys := []Key{{"a", WholeTopic}, {"a", 0}, {"a", math.MaxInt32}, {"b", WholeTopic}, {"b", 2}}
	for i, a := range keys {
		for j, b := range keys {
			assert.Equal(t, cmp.Compare(i, j), CompareKeys(a, b), "%v and %v", a, b)
		}
	}
}
