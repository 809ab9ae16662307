package outage

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRetryQueueKeepsItsOrderWhenMessagesAreRemoved(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	q := queue[int]{less: func(a, b *Message[int]) bool { return a.Value < b.Value }}
	messages := make([]Message[int], 100)
	for _, i := range random.Perm(len(messages)) {
		messages[i].Value = i
		q.add(&messages[i])
	}
	order := random.Perm(len(messages))
	for _, i := range order[:50] {
		q.remove(&messages[i])
	}
	for _, i := range slices.Sorted(slices.Values(order[50:])) {
		require.Same(t, &messages[i], q.first())
		require.Same(t, &messages[i], heap.Pop(&q))
	}
	require.Nil(t, q.first())
}
