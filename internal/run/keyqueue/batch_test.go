package keyqueue

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// appendKeys appends a task for each key. The tasks are held, as while a batch is filling: they occupy
// their keys, but the queue does not offer them.
func appendKeys(q *Queue[int, int], p *Partition[int, int], keys ...Key) (tasks []*Task[int]) {
	for _, key := range keys {
		tasks = append(tasks, &Task[int]{Key: key})
		q.Append(p, tasks[len(tasks)-1])
	}
	return tasks
}

func TestAKeyIsFreeOnlyAfterAllOfItsTasksInABatch(t *testing.T) {
	var q Queue[int, int]
	var p Partition[int, int]
	tasks := appendKeys(&q, &p, 1, 1, 1)
	assert.Nil(t, p.First(), "the queue must not offer held tasks")
	q.StartBatch(&p, tasks[:2]...)
	q.Offer(&p, tasks[2])
	q.DoneBatch(&p, tasks[:1])
	assert.Nil(t, p.First())
	assert.False(t, tasks[1].Behind())
	q.DoneBatch(&p, tasks[1:2])
	assert.Same(t, tasks[2], p.First())
	assert.Same(t, &p, q.Next())
}

func TestNewTaskWaitsForItsKeysRunningBatchAfterThePartitionIsReset(t *testing.T) {
	var q Queue[int, int]
	var p Partition[int, int]
	old := appendKeys(&q, &p, 1, 1, 1)
	q.StartBatch(&p, old[1], old[0]) // running tasks have no order
	assert.Equal(t, old[2:], q.Reset(&p))
	next := &Task[int]{Key: 1}
	assert.Same(t, old[1], q.Append(&p, next))
	q.Done(&p, old[0])
	assert.Nil(t, p.First())
	q.Done(&p, old[1])
	assert.Same(t, next, p.First())
}

func TestTaskHeldForABatchLeavesTheReadyAndRetryQueues(t *testing.T) {
	var q Queue[int, int]
	var p Partition[int, int]
	tasks := appendKeys(&q, &p, 1, 2, 3, 4)
	q.Offer(&p, tasks[0])
	for _, task := range tasks[1:] {
		q.Delay(&p, task, 1)
	}
	q.Advance(1)
	assert.Same(t, tasks[1], p.NextRetry())
	assert.Nil(t, p.NextRetry(), "retries must alternate with new work")
	for _, i := range []int{2, 3, 1, 0} {
		p.Hold(tasks[i])
	}
	q.Served(&p, true)
	assert.Nil(t, q.Next())
	assert.Equal(t, 4, p.Len())
}
