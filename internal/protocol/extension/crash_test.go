package extension

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// crashGroup is a group whose newest member owns t/0, either as a partition or as part of the whole topic.
type crashGroup struct {
	*group
	claimed lease.Key
	owner   byte
}

func newCrashGroup(claimed lease.Key) *crashGroup {
	return &crashGroup{group: newRangesGroup(claimed), claimed: claimed, owner: owner}
}

func (g *crashGroup) eviction(takeover bool) lease.Record {
	in := g.world.Instance(lease.InstanceID{g.owner})
	return lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Takeover: takeover, Targets: []lease.Target{{Instance: in.ID, Renewed: in.Renewed}}}}
}

// crash replaces the owner by a new instance of the same client.
func (g *crashGroup) crash(takeover bool) {
	next := max(g.owner, 10) + 1
	g.join(next, "a", Level)
	g.write(next, g.eviction(takeover))
	if g.owner, g.epoch = next, g.world.Last(); !takeover {
		g.claim(next, g.claimed)
	}
}

// reportRunning writes the owner's report of which messages it is running.
func (g *crashGroup) reportRunning(r CrashReport) {
	r.Epoch = g.epoch
	g.writeDirectives(g.owner, CrashDirectives("t", topicID, []CrashReport{r})...)
}

func (g *crashGroup) history() Crashes {
	c, _ := g.Crashes(key)
	return c
}

// blameOffset7 makes three owners crash, the last one while offset 7 runs alone. The fourth owner then
// reports that it runs offset 7 alone too.
func (g *crashGroup) blameOffset7(takeover bool) {
	g.crash(takeover)
	g.reportRunning(CrashReport{Running: window.Range{From: 6, To: 14}})
	g.crash(takeover)
	g.reportRunning(CrashReport{Alone: true, Offset: 7})
	g.crash(takeover)
	g.reportRunning(CrashReport{Alone: true, Offset: 7})
}

func TestRepeatedCrashesBlameASingleMessage(t *testing.T) {
	for _, claimed := range []lease.Key{key, wholeTopic} {
		for _, takeover := range []bool{false, true} {
			g := newCrashGroup(claimed)
			g.blameOffset7(takeover)
			c := g.history()
			assert.Equal(t, 2, c.Count)
			assert.Equal(t, window.Range{From: 6, To: 14}, c.Suspects)
			require.Len(t, c.Blames, 1)
			assert.EqualValues(t, 7, c.Blames[0].Offset)
			assert.Equal(t, g.crashes, Restore(g.world, g.Checkpoint()).crashes)
		}
	}
}

func TestCrashBlameRisesOnACrashAndClearsOnACommitOrSeek(t *testing.T) {
	for name, c := range map[string]struct {
		blames int
		event  func(*crashGroup)
	}{
		"crash": {2, func(g *crashGroup) { g.crash(false) }},
		"leave": {1, func(g *crashGroup) { g.write(g.owner, lease.Record{Kind: lease.KindLeave}) }},
		"restart that takes too long": {1, func(g *crashGroup) {
			g.write(g.owner, lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true}})
			g.State = Restore(g.world, g.Checkpoint())
			g.crash(false)
		}},
		"crash after the call returned": {1, func(g *crashGroup) { g.reportRunning(CrashReport{}); g.crash(false) }},
		"retraction": {0, func(g *crashGroup) {
			g.writeDirectives(peer, CrashDirectives("t", topicID, []CrashReport{{Epoch: g.history().Blames[0].Epoch}})...)
		}},
		"commit up to the message": {1, func(g *crashGroup) { g.report(g.owner, topicID, 7) }},
		"commit past the message":  {0, func(g *crashGroup) { g.report(g.owner, topicID, 8) }},
		"done":                     {1, func(g *crashGroup) { g.reportRunning(CrashReport{Done: true}); g.crash(false) }},
		"seek":                     {0, func(g *crashGroup) { g.seek(wholeTopic, 5, lease.NoEpoch) }},
		"re-created topic":         {0, func(g *crashGroup) { g.report(g.owner, lease.TopicID{8}, 0) }},
		"snapshot":                 {1, func(g *crashGroup) { g.announceSnapshot(peer) }},
		"snapshot of level 4": {0, func(g *crashGroup) {
			g.join(9, "released", levelFleet)
			g.announceSnapshot(9)
		}},
	} {
		g := newCrashGroup(key)
		g.blameOffset7(false)
		c.event(g)
		assert.Len(t, g.history().Blames, c.blames, name)
		assert.LessOrEqual(t, g.history().Count, 3, name)
		assert.Equal(t, g.crashes, Restore(g.world, g.Checkpoint()).crashes, name)
	}
}

func TestCommitResetsTheCrashCount(t *testing.T) {
	g := newCrashGroup(key)
	g.crash(false)
	g.report(g.owner, topicID, 5)
	g.crash(true)
	assert.Equal(t, 2, g.history().Count)
	g.write(g.owner, lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true}})
	g.crash(false)
	assert.Equal(t, 2, g.history().Count, "the owner had stopped cleanly")
	g.report(g.owner, topicID, 6)
	assert.Zero(t, g.crashes)
}

func FuzzCrashes(f *testing.F) {
	g := newCrashGroup(key)
	g.blameOffset7(false)
	f.Add(string(g.crashes.appendSection(nil)))
	f.Add(CrashDirectives("t", topicID, []CrashReport{g.history().Report})[0].Body)
	g.crashes.diverge()
	g.crashes.rememberPassed(passedBlame{key, topicID, Blame{Offset: 3, Epoch: 2}})
	f.Add(string(g.crashes.appendSections(nil)))
	f.Fuzz(func(t *testing.T, text string) {
		g := newCrashGroup(key)
		g.blameOffset7(false)
		g.writeDirectives(g.owner, directive(ReportCrashes, "t", []byte(text)))
		g.crash(false)
		require.Equal(t, g.crashes, Restore(g.world, g.Checkpoint()).crashes)
		s := Restore(g.world, text)
		require.Equal(t, s.crashes, Restore(g.world, string(s.crashes.appendSections(nil))).crashes)
	})
}
