package keyqueue

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPartitionListsItsRunningAndWaitingTasks(t *testing.T) {
	var q Queue[int, int]
	var p Partition[int, int]
	first, second := &Task[int]{Value: 1}, &Task[int]{Value: 2}
	q.Add(&p, first, second)
	q.Start(&p)
	assert.Equal(t, []*Task[int]{first}, p.Running())
	assert.Equal(t, []*Task[int]{second}, p.Waiting())
}

func TestTaskWithoutAGoroutineDoesNotCountTowardsItsPartitionsShare(t *testing.T) {
	var q Queue[int, int]
	var p, other Partition[int, int]
	q.Add(&p, new(Task[int]), new(Task[int]))
	q.Add(&other, new(Task[int]), new(Task[int]))
	q.Start(&other)
	task := q.Start(&p)
	q.Detach(&p, task)
	assert.Same(t, &p, q.Next())
	q.Attach(&p, task)
	assert.Same(t, &other, q.Next())
	q.Done(&p, task)
	assert.Same(t, &p, q.Next())
}

func TestKeyTableGrowsWithItsKeys(t *testing.T) {
	var table keyTable[int]
	for key := range Key(1000) {
		table.swap(&Task[int]{Key: key})
	}
	assert.Equal(t, 1000, table.len)
	assert.Equal(t, 4096, len(table.buckets), "a lookup must not walk a long chain")
}
