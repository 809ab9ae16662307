package keyqueue

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStartAheadPassesOnlyOtherKeysAndTakesNoRetry(t *testing.T) {
	var q Queue[string, int]
	p := new(Partition[string, int])
	for i, key := range []Key{1, 2, 3, 4, 5, 2} {
		q.Add(p, &Task[int]{Value: i, Key: key})
	}
	q.Wake(p)
	require.Nil(t, q.StartAhead(q.NextUntried(), 1), "the source may have newer tasks")
	newest := q.StartAhead(q.NextUntried(), 1)
	assert.Equal(t, 4, newest.Value, "the last waits for its key")
	assert.Equal(t, 2, q.StartAhead(q.NextUntried(), 0.5).Value)
	for _, oldest := range []int{0, 1, 3} {
		assert.Equal(t, oldest, q.Start(p).Value)
	}
	q.Block(p, newest)
	q.Unblock(p, newest)
	assert.Nil(t, q.NextUntried())
}
