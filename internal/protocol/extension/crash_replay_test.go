package extension

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Blame records that an owner crashed while one message was running alone. Each case starts with one,
// for offset 7, which is also being replayed from the dead-letter topic.
func TestDeadLetterReplayClearsCrashBlame(t *testing.T) {
	for name, c := range map[string]struct {
		blames int
		event  func(*crashGroup)
	}{
		"new request":                {0, func(g *crashGroup) { g.writeDirectives(peer, requestOf(2, 7, 1).Directive()) }},
		"request for another offset": {1, func(g *crashGroup) { g.writeDirectives(peer, requestOf(2, 8, 1).Directive()) }},
		"same request":               {1, func(g *crashGroup) { g.writeDirectives(peer, requestOf(1, 6, 2).Directive()) }},
		"failed again":               {0, func(g *crashGroup) { g.writeDirectives(g.owner, outcomesOf(1, ReplayPending, ReplayFailedAgain)) }},
		"skipped":                    {0, func(g *crashGroup) { g.writeDirectives(peer, Control{Kind: Skip, Key: key, Offset: 7}.Directive()) }},
		"unfinished":                 {1, func(g *crashGroup) { g.writeDirectives(g.owner, outcomesOf(1, ReplayPending, ReplayUnfinished)) }},
		"outcome of another offset":  {1, func(g *crashGroup) { g.writeDirectives(g.owner, outcomesOf(1, ReplayHandled)) }},
		"outcome from another member": {1, func(g *crashGroup) {
			g.writeDirectives(peer, outcomesOf(1, ReplayPending, ReplayHandled))
		}},
	} {
		var states []crashTable
		for _, fromSnapshot := range []bool{false, true} {
			g := newCrashGroup(key)
			g.report(g.owner, topicID, 100)
			g.writeDirectives(peer, requestOf(1, 6, 2).Directive())
			g.blameOffset7(false)
			require.Len(t, g.history().Blames, 1)
			if fromSnapshot {
				g.State = Restore(g.world, g.Checkpoint())
			}
			c.event(g)
			assert.Len(t, g.history().Blames, c.blames, name)
			states = append(states, g.crashes.crashTable)
		}
		assert.Equal(t, states[0], states[1], name)
	}
}
