package extension

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func (g *group) announceKeepingSurplus(author byte) {
	g.write(author, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true, KeepsSurplus: true}})
}

// Surplus ranges are the finished ranges that do not fit in the checkpoint's section for them. The
// fixtures recorded from earlier releases have too few ranges to cover their encoding, so this test
// does.
func TestSurplusFinishedRangesKeepTheReleasedEncoding(t *testing.T) {
	const stored = "\x40\x17" + "\x09" + "\x01t\x00" + "\x10\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" + "\x01r"
	s := Restore(newRangesGroup(key).world, stored)
	assert.EqualValues(t, 9, s.surplus.since)
	assert.Equal(t, "r", s.Finished(key, topicID))
	assert.Equal(t, stored, string(s.surplus.appendSection(nil)))
}

func TestEachKindOfRecordKeepsReplacesOrDropsSurplusFinishedRanges(t *testing.T) {
	const keeper = 4 // the other members are of earlier releases
	evict := func(g *group) { g.write(keeper, (&crashGroup{group: g, owner: owner}).eviction(false)) }
	for name, test := range map[string]struct {
		want string
		do   func(g *group)
	}{
		"another snapshot":                {"r", func(g *group) { g.announceKeepingSurplus(keeper) }},
		"claim":                           {"r", func(g *group) { evict(g); g.claim(keeper, key); g.heartbeat(keeper) }},
		"new ranges":                      {"s", func(g *group) { evict(g); g.claim(keeper, key); g.report(keeper, topicID, 5, "s") }},
		"offset without ranges":           {"", func(g *group) { evict(g); g.claim(keeper, key); g.report(keeper, topicID, 5) }},
		"Seek":                            {"", func(g *group) { g.seek(key, 5, lease.NoEpoch) }},
		"bystander of an earlier release": {"r", func(g *group) { g.heartbeat(peer) }},
		"owner of an earlier release":     {"", func(g *group) { g.heartbeat(owner) }},
		"claim by an earlier release":     {"", func(g *group) { evict(g); g.join(5, "e", Level); g.claim(5, wholeTopic) }},
		"snapshot by an earlier release":  {"", func(g *group) { g.announceSnapshot(peer) }},
	} {
		for _, fromSnapshot := range []bool{false, true} {
			g := newRangesGroup(key)
			for p := range int32(6) { // these fill sectionFinished
				g.finished.set(lease.Key{Topic: "a", Partition: p}, finishedEntry{topicID, strings.Repeat("r", 32<<10-33)})
			}
			g.write(keeper, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "d", MaxVersion: Level, KeepsSurplus: true}})
			g.announceKeepingSurplus(keeper)
			if fromSnapshot {
				g.State = Restore(g.world, g.Checkpoint())
			}
			before := g.Clone()
			test.do(g)
			assert.Equal(t, test.want, g.Finished(key, topicID), name)
			assert.Equal(t, test.want == "r", g.surplus.get(key).ranges != "", name)
			assert.NotEmpty(t, before.surplus.get(key).ranges, name)
		}
	}
}

func TestReadersAgreeOnSurplusFinishedRangesAfterAnOldSnapshot(t *testing.T) {
	g := newRangesGroup(key)
	g.announceSnapshot(peer)
	assert.Equal(t, g.surplus, Restore(g.world, "").surplus)
}
