//go:build integration

package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil/workers"
)

// cutter intercepts a worker's requests, and closes a connection while several Produce requests with
// outputs are in flight to the same leader.
type cutter struct {
	tap
	topic     string
	due, cuts int
}

func newCutter(topic string) *cutter {
	c := &cutter{topic: topic}
	c.decide = func(r *tapped) tapAction {
		beside := slices.IndexFunc(c.pending, func(o *tapped) bool { return o.addr == r.addr && c.hasOutputs(o) })
		if c.cuts == c.due || !c.hasOutputs(r) || beside < 0 {
			return pass
		}
		if c.cuts++; c.cuts%2 == 0 {
			_ = c.pending[beside].conn.Conn.Close() // the worker's read then fails, and removes the request
		}
		return loseResponse
	}
	return c
}

func (c *cutter) hasOutputs(r *tapped) bool {
	produce, ok := r.Request.(*kmsg.ProduceRequest)
	return ok && produce.Topics[0].Topic == c.topic
}

// cutSoon makes the cutter close one connection, the next time that several Produce requests are in
// flight to the same leader.
func (c *cutter) cutSoon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.due = c.cuts + 1
}

// The workers copy a backlog, because only a backlog makes them send several requests to a leader at
// once, and overlap the requests of a transaction. Workers are killed only with ExactlyOnce, because
// otherwise a kill may repeat outputs.
func TestEmitLosesAndRepeatsNoOutputDuringFaults(t *testing.T) {
	requireBrokers(t, threeBrokers)
	const partitions, messages, size, maxFaults = 16, 75_000, 8000, 12
	for _, once := range []bool{true, false} {
		t.Run(fmt.Sprint("once-", once), func(t *testing.T) {
			p := newPipelineTo(newFixture(t), partitions, partitions, nil)
			p.feedValue(messages, strings.Repeat("x", size))
			wire := newCutter(p.out)
			p.join(p.copier("cut", through(&wire.tap), func(w *workers.Worker) { w.Options.ExactlyOnce = once }))

			faults := []func(){func() { p.rotateLeaders(p.out) }, func() { p.rotateLeaders(p.in) }}
			if once {
				victim := p.start(p.copier("victim", slowLink))
				faults = append(faults, func() { p.rotateLeaders("__transaction_state", "__consumer_offsets") }, func() {
					p.kill(victim)
					victim = p.start(p.copier(victim.Process+"-again", withClientID("victim"), slowLink))
				})
			}
			injected := 0
			for ; injected < maxFaults && p.count() < messages; injected++ {
				p.awaitOutputs(messages * (injected + 1) / (maxFaults + 2))
				wire.cutSoon()
				faults[injected%len(faults)]()
			}
			p.awaitOutputs(messages)
			if once { // a worker that was just killed may be handed partitions, and only their next owner commits them to Kafka
				p.awaitBalanced(2, partitions)
			}
			result := p.finishAndCheck()
			figure(t, "copying with ExactlyOnce=%t through %d elections or kills and %d cuts: %v", once, injected, wire.cuts, result)
			assert.GreaterOrEqual(t, injected, len(faults), "the copy ended before each kind of fault was injected")
			assert.Positive(t, wire.cuts, "no leader got several requests at once")
		})
	}
}
