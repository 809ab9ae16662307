package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestHungConsumerKeepsOnlyItsStalledPartitions(t *testing.T) {
	s := newScript(t)
	p, q := s.process("p", Config{}, want(partitionsOfT(4))), s.process("q", Config{}, want(partitionsOfT(4)))
	s.pass(10 * time.Second)
	stalled := p.m.Running()[0]
	w := want(partitionsOfT(4))
	w.Withdrawn, w.Stalled = []int{0}, []lease.Key{stalled, q.m.Running()[0]}
	p.want(w)
	s.pass(10 * time.Second)
	assert.Equal(t, []lease.Key{stalled}, p.m.Running())
	assert.Equal(t, []lease.Key{stalled}, p.m.self().Pinned, "only a held partition is pinned")
	assert.False(t, p.did(Drain, stalled))
	assert.Equal(t, 3, q.numRunning())
	assert.True(t, p.m.OthersSubscribe([]string{"t"}))
	assert.False(t, p.m.OthersSubscribe([]string{"u"}))
	assert.False(t, q.m.OthersSubscribe([]string{"t"}))

	w.Stalled = nil
	p.want(w)
	s.pass(10 * time.Second)
	assert.Zero(t, p.numRunning())

	p.want(want(partitionsOfT(4)))
	s.pass(10 * time.Second)
	assert.Equal(t, 2, p.numRunning())
}

func TestHungConsumerKeepsPartitionsWithNoOtherSubscriber(t *testing.T) {
	s := newScript(t)
	w := want(partitionsOfT(4))
	p := s.process("p", Config{}, w)
	s.pass(time.Second)
	w.Withdrawn = []int{0}
	p.want(w)
	s.pass(10 * time.Second)
	assert.Equal(t, 4, p.numRunning())
}

func TestStalledPartitionsCountTowardsTheMaximum(t *testing.T) {
	for most, announced := range map[int32][]int32{0: {0}, 1: nil, 2: {1}} {
		s := newScript(t)
		w := want(partitionsOfT(4))
		w.Interests[0].Max = most
		p := s.process("p", Config{}, w)
		s.pass(time.Second)
		before := p.m.Running()
		w.Stalled = before[:1]
		p.want(w)
		s.pass(10 * time.Second)
		var got []int32
		for _, interest := range p.m.self().Interests {
			got = append(got, interest.Max)
		}
		assert.Equal(t, announced, got)
		assert.Equal(t, before, p.m.Running())
	}
}

func TestStalledPartitionCancelsItsHandoverAtOnce(t *testing.T) {
	s := newScript(t)
	w := want(partitionsOfT(2))
	p := s.process("p", Config{}, w)
	p.manualDrain = true
	s.pass(time.Second)
	s.process("q", Config{}, w)
	s.pass(3 * time.Second)
	require.NotEqual(t, p.delivers(part(0)), p.delivers(part(1)), "one partition should be draining")
	w.Stalled = p.m.Running()
	p.want(w)
	assert.True(t, p.delivers(part(0)) && p.delivers(part(1)))
}

func TestClearMarksLetsAPartitionThatWasGivenUpReturn(t *testing.T) {
	s := newScript(t)
	p, q := s.process("p", Config{}, want(partitionsOfT(2))), s.process("q", Config{}, want(partitionsOfT(2)))
	s.pass(10 * time.Second)
	k := p.m.Running()[0]
	p.do(p.m.ReleaseStalled(k, p.keys[k].Epoch, p.clock(false)))
	s.pass(10 * time.Second)
	require.Equal(t, 2, q.numRunning())

	p.do(p.m.ClearMarks(p.clock(false)))
	s.pass(10 * time.Second)
	assert.False(t, p.log.World().HasMarks())
	assert.Equal(t, 1, p.numRunning())
}
