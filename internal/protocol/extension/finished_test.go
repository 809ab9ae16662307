package extension

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These are the IDs of the members in the group that newRangesGroup returns.
const owner, peer, oldPeer = 1, 2, 3

var (
	topicID    = lease.TopicID{7}
	wholeTopic = lease.Key{Topic: "t", Partition: lease.WholeTopic}
)

// newRangesGroup returns a group of three members. The member with the ID owner has claimed the given
// partition or topic, and has recorded the placeholder "r" as the finished ranges of t/0.
func newRangesGroup(claimed lease.Key) *group {
	g := &group{world: lease.NewWorld(lease.TopicID{}), seq: map[byte]uint64{}}
	g.join(owner, "a", Level)
	g.join(peer, "b", Level)
	g.join(oldPeer, "c", 2)
	g.claim(owner, claimed)
	g.report(owner, topicID, 5, "r")
	return g
}

func (g *group) join(author byte, client string, level uint8) {
	g.write(author, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: client, MaxVersion: level}})
}

func (g *group) claim(author byte, k lease.Key) {
	g.write(author, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{k}}})
	g.epoch = g.world.Last()
}

func (g *group) heartbeat(author byte, topics ...lease.TopicProgress) {
	g.write(author, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Topics: topics}})
}

func entry(id lease.TopicID, partition int32, epoch, next int64, finished ...string) lease.TopicProgress {
	return lease.TopicProgress{
		Topic: "t", TopicID: id, Partitions: []int32{partition}, Epochs: []int64{epoch}, Next: []int64{next}, Finished: finished,
	}
}

func (g *group) report(author byte, id lease.TopicID, next int64, finished ...string) {
	g.heartbeat(author, entry(id, 0, g.epoch, next, finished...))
}

// release ends the owner's claim with a Release or Leave that carries the finished ranges "s".
func (g *group) release(kind lease.Kind, successor byte) {
	held, _, _ := g.world.Owner("t", 0)
	g.write(owner, lease.Record{Kind: kind, Release: lease.Release{Successor: lease.InstanceID{successor}, Keys: []lease.ReleasedKey{
		{Key: held, Epoch: g.epoch, TopicID: topicID, Partitions: []int32{0}, Next: []int64{5}, Finished: []string{"s"}},
	}}})
}

func (g *group) seek(k lease.Key, next, epoch int64) {
	g.writeDirectives(oldPeer, lease.Directive{Kind: lease.Seek, Key: k, Next: next, Epoch: epoch})
}

func (g *group) announceSnapshot(author byte) {
	g.write(author, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}})
}

func (g *group) takeOver(level uint8) {
	target := lease.Target{Instance: lease.InstanceID{owner}, Renewed: g.world.Last()}
	g.join(4, "a", level)
	g.write(4, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Takeover: true, Targets: []lease.Target{target}}})
}

func TestEachKindOfRecordKeepsReplacesOrDropsFinishedRanges(t *testing.T) {
	const anyEpoch = lease.NoEpoch
	for name, test := range map[string]struct {
		want string
		do   func(g *group)
	}{
		"empty heartbeat":        {"r", func(g *group) { g.heartbeat(owner) }},
		"same offset":            {"s", func(g *group) { g.report(owner, topicID, 5, "s") }},
		"offset without ranges":  {"", func(g *group) { g.report(owner, topicID, 5) }},
		"lower offset":           {"r", func(g *group) { g.report(owner, topicID, 4, "s") }},
		"not the owner":          {"r", func(g *group) { g.report(peer, topicID, 5, "s") }},
		"duplicate":              {"r", func(g *group) { g.seq[owner]--; g.report(owner, topicID, 5, "s") }},
		"list of another length": {"", func(g *group) { g.report(owner, topicID, 5, "s", "s") }},
		"too large":              {"", func(g *group) { g.report(owner, topicID, 5, strings.Repeat("s", MaxRangeBytes+1)) }},
		"unknown topic ID":       {"", func(g *group) { g.report(owner, lease.TopicID{}, 5, "s") }},
		"topic re-created":       {"", func(g *group) { g.report(owner, lease.TopicID{8}, 5, "s") }},
		"stale entries beside a valid one": {"s", func(g *group) {
			g.heartbeat(owner, entry(topicID, 0, g.epoch, 5, "s"), entry(topicID, 0, 0, 5, "x"), entry(lease.TopicID{8}, 0, g.epoch, 5, "x"))
		}},

		"Seek back":                 {"", func(g *group) { g.seek(key, 0, anyEpoch) }},
		"Seek to the same offset":   {"", func(g *group) { g.seek(key, 5, g.epoch) }},
		"Seek of the topic":         {"", func(g *group) { g.seek(wholeTopic, 5, anyEpoch) }},
		"Seek of a free partition":  {"", func(g *group) { g.release(lease.KindLeave, 0); g.seek(key, 5, anyEpoch) }},
		"Seek of a free topic":      {"", func(g *group) { g.release(lease.KindLeave, 0); g.seek(wholeTopic, 5, anyEpoch) }},
		"Seek of another partition": {"r", func(g *group) { g.seek(lease.Key{Topic: "t", Partition: 1}, 5, anyEpoch) }},
		"refused Seek":              {"r", func(g *group) { g.seek(key, 5, 0) }},
		"heartbeat after a Seek":    {"", func(g *group) { g.seek(key, 5, anyEpoch); g.report(owner, topicID, 5, "s") }},
		"Release after a Seek":      {"", func(g *group) { g.seek(key, 5, anyEpoch); g.release(lease.KindRelease, peer) }},

		"handover":                     {"s", func(g *group) { g.release(lease.KindRelease, peer) }},
		"handover to an old member":    {"", func(g *group) { g.release(lease.KindRelease, oldPeer) }},
		"claim":                        {"s", func(g *group) { g.release(lease.KindLeave, 0); g.claim(peer, key) }},
		"claim by an old member":       {"", func(g *group) { g.release(lease.KindLeave, 0); g.claim(oldPeer, key) }},
		"topic claim by an old member": {"", func(g *group) { g.release(lease.KindLeave, 0); g.claim(oldPeer, wholeTopic) }},
		"refused claim":                {"r", func(g *group) { g.claim(oldPeer, key) }},
		"takeover":                     {"r", func(g *group) { g.takeOver(Level) }},
		"takeover by an old member":    {"", func(g *group) { g.takeOver(2) }},

		"snapshot":                  {"r", func(g *group) { g.announceSnapshot(peer); g.State = Restore(g.world, g.Checkpoint()) }},
		"snapshot by an old member": {"", func(g *group) { g.announceSnapshot(oldPeer) }},
		"damaged checkpoint":        {"", func(g *group) { g.State = Restore(g.world, strings.TrimSuffix(g.Checkpoint(), "r")) }},
		"Base": {"", func(g *group) {
			g.write(0, lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: g.world.Last()}})
		}},
	} {
		for _, claimed := range []lease.Key{key, wholeTopic} {
			g := newRangesGroup(claimed)
			before := g.Clone()
			test.do(g)
			assert.Equal(t, test.want, g.Finished(key, topicID), "%s, %v", name, claimed)
			assert.Empty(t, g.Finished(key, lease.TopicID{}), name)
			assert.Equal(t, "r", before.Finished(key, topicID), name)
		}
	}
}

func TestFinishedRangesAreBoundedAndAgreeWithTheSnapshot(t *testing.T) {
	g, large := newRangesGroup(wholeTopic), strings.Repeat("s", MaxRangeBytes)
	for id, ranges := range append(slices.Repeat([]string{large}, 600), "small") {
		g.heartbeat(owner, entry(topicID, int32(id), g.epoch, 5, ranges))
	}
	require.Equal(t, maxFinished/MaxRangeBytes, len(g.finished.topics["t"]))
	g.announceSnapshot(peer)
	assert.Less(t, len(g.Checkpoint()), maxFinishedCheckpoint)
	assert.Equal(t, g.finished, Restore(g.world, g.Checkpoint()).finished)
	assert.Equal(t, "small", g.Finished(lease.Key{Topic: "t", Partition: 600}, topicID))
	g.announceSnapshot(oldPeer)
	assert.Zero(t, g.finished.size)
	assert.Empty(t, g.finished.topics)
}
