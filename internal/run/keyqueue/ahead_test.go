package keyqueue

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTaskStartedOutOfOrderOvertakesOnlyOtherKeysAndIsNeverARetry(t *testing.T) {
	var q Queue[string, int]
	p := new(Partition[string, int])
	for i, key := range []Key{1, 2, 3, 4, 5, 2} {
		q.Add(p, &Task[int]{Value: i, Key: key})
	}
	q.Wake(p)
	require.Nil(t, q.StartAhead(q.NextUntried(), 1), "nothing may start ahead while the partition may have newer tasks to load")
	newest := q.StartAhead(q.NextUntried(), 1)
	assert.Equal(t, 4, newest.Value, "the last task must wait for the earlier one with its key")
	assert.Equal(t, 2, q.StartAhead(q.NextUntried(), 0.5).Value)
	for _, oldest := range []int{0, 1, 3} {
		assert.Equal(t, oldest, q.Start(p).Value)
	}
	q.Block(p, newest)
	q.Unblock(p, newest)
	assert.Nil(t, q.NextUntried())
}

func TestTaskStartedOutOfOrderComesFromTheRequestedPartOfTheQueue(t *testing.T) {
	var q Queue[string, int]
	p := new(Partition[string, int])
	var waiting []int
	for i := range 1000 {
		q.Add(p, &Task[int]{Value: i, Key: Key(i + 1)})
		waiting = append(waiting, i)
	}
	for len(waiting) > 0 {
		i := slices.Index(waiting, q.StartAhead(p, 0.25).Value)
		require.InDelta(t, len(waiting)/4, i, float64(len(waiting))/8)
		waiting = slices.Delete(waiting, i, i+1)
		require.Equal(t, waiting[0], q.Start(p).Value)
		waiting = waiting[1:]
	}
}
