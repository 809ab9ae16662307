package lease

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Members with equal subscriptions share one copy of them, which is removed when the last of those members leaves.
func TestEqualSubscriptionsAreStoredOnce(t *testing.T) {
	s := newScript(t)
	two, one := subscribe("client", TopicInterest{"t", 4, 0}, TopicInterest{"u", 2, 0}), subscribe("client", TopicInterest{"t", 4, 0})
	s.write("a", two)
	s.write("b", two)
	s.write("c", one)
	topics := func(name string) *TopicInterest { return &s.w.Instance(id(name)).Interests[0].Topics[0] }
	assert.Same(t, topics("a"), topics("b"))
	assert.NotSame(t, topics("a"), topics("c"))
	two.Join.Interests[0].Topics[0].Topic = "changed by its writer"
	assert.Equal(t, "t", topics("a").Topic)

	s.write("c", subscribe("client", TopicInterest{"t", 4, 0}, TopicInterest{"u", 2, 0}))
	assert.Same(t, topics("a"), topics("c"), "a later Join shares too")
	assert.Len(t, s.w.subscriptions, 1, "the subscription to t alone is unused, and must be removed")

	copied := s.w.Clone()
	parsed, err := ParseWorld(s.w.AppendBinary(nil))
	require.NoError(t, err)
	s.leave("a")
	s.park("b", MaxGrace)
	assert.Equal(t, "t", topics("c").Topic)
	assert.EqualValues(t, 4, s.w.Partitions("t"))
	s.leave("c")
	for what, w := range map[string]*World{"left": s.w, "copied": copied, "parsed": parsed} {
		n := 0
		for in := range w.Instances() {
			if in.Status == Alive {
				n++
			}
		}
		times := 0
		for _, subscription := range w.subscriptions {
			times += subscription.times
		}
		assert.Equal(t, n, times, what)
		assert.LessOrEqual(t, len(w.subscriptions), n, what)
	}
}

// Two different subscriptions with the same hash must not be confused.
func TestSubscriptionsWithAHashCollisionStaySeparate(t *testing.T) {
	s := newScript(t)
	first := []Interest{{Topics: []TopicInterest{{"t", 4, 0}}}}
	other := []Interest{{Topics: []TopicInterest{{"u", 4, 0}}}}
	s.w.subscriptions[hashInterests(other)] = &subscription{first, 1}
	s.write("a", subscribe("client", TopicInterest{"u", 4, 0}))
	require.Len(t, s.w.subscriptions, 1, "the hashes must collide")
	assert.Equal(t, other, s.w.Instance(id("a")).Interests)
	s.leave("a")
	assert.Equal(t, 1, s.w.subscriptions[hashInterests(other)].times, "the other subscription's reference count must be unchanged")
}
