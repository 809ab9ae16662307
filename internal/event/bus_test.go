package event

import (
	"context"
	"iter"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSlowSubscriberLosesTheOldestEventsAndGetsTheirCount(t *testing.T) {
	var bus Bus[int]
	slow := bus.Subscribe(t.Context(), nil, make(chan struct{}))
	for i := range QueueSize + 10 {
		bus.Publish(i)
	}
	var got []Delivery[int]
	for d := range slow {
		got = append(got, d)
		if len(got) == 5 {
			for i := range 3 {
				bus.Publish(QueueSize + 10 + i)
			}
		}
		if len(got) == QueueSize+3 {
			break
		}
	}
	assert.EqualValues(t, 10, got[0].Missed)
	for i, d := range got {
		require.Equal(t, i+10, d.Event)
		if i > 0 {
			require.Zero(t, d.Missed)
			require.False(t, d.Time.Before(got[i-1].Time))
		}
	}
	assert.False(t, bus.HasSubscribers(), "leaving the loop ends the subscription")
}

func drain(deliveries iter.Seq[Delivery[int]]) (events []int) {
	for d := range deliveries {
		events = append(events, d.Event)
	}
	return events
}

func TestEndingOneOwnersSubscriptionsStillDeliversTheirQueuedEvents(t *testing.T) {
	var bus Bus[int]
	first, second := make(chan struct{}), make(chan struct{})
	odd := bus.Subscribe(t.Context(), func(n int) bool { return n%2 == 1 }, first)
	all := bus.Subscribe(t.Context(), nil, second)
	bus.Publish(1)
	bus.Publish(2)
	close(first)
	bus.End(first)
	late := bus.Subscribe(t.Context(), nil, first)
	bus.Publish(3)
	bus.EndAll()
	bus.Publish(4)
	assert.Equal(t, []int{1}, drain(odd))
	assert.Equal(t, []int{1, 2, 3}, drain(all))
	assert.Empty(t, drain(late))
}

func TestASubscriptionEndsWithItsContext(t *testing.T) {
	var bus Bus[int]
	ctx, cancel := context.WithCancel(t.Context())
	events := bus.Subscribe(ctx, nil, make(chan struct{}))
	bus.Publish(1)
	cancel()
	assert.Empty(t, drain(events))
	assert.False(t, bus.HasSubscribers())
}
