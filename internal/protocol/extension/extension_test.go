package extension

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// group applies a group's records to a world state and an extension state. In the group that newGroup
// returns, members 1 and 2 have joined, and member 1 owns t/0.
type group struct {
	State
	world *lease.World
	seq   map[byte]uint64
	epoch int64
	also  func(lease.Record, []lease.Event) // if not nil, is called with each record, to feed another reader
}

var key = lease.Key{Topic: "t"}

func newGroup() *group {
	g := &group{world: lease.NewWorld(lease.TopicID{}), seq: map[byte]uint64{}}
	g.write(1, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a"}})
	g.write(2, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "b"}})
	g.write(1, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	g.epoch = g.world.Last()
	return g
}

func (g *group) write(author byte, rec lease.Record) {
	g.seq[author]++
	rec.Instance, rec.Seq, rec.Offset = lease.InstanceID{author}, g.seq[author], g.world.Last()+1
	events := g.world.Apply(&rec, nil)
	g.Apply(g.world, &rec, events)
	if g.also != nil {
		g.also(rec, events)
	}
}

func (g *group) writeDirectives(author byte, directives ...lease.Directive) {
	for _, d := range directives {
		g.write(author, lease.Record{Kind: lease.KindDirective, Directive: d})
	}
}

// progress makes member 1 commit offset 5 of t/0.
func (g *group) progress() {
	g.write(1, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{
		Topics: []lease.TopicProgress{{Topic: "t", Partitions: []int32{0}, Epochs: []int64{g.epoch}, Next: []int64{5}}},
	}})
}

// The topic no longer counts as being consumed if its only owner leaves the group cleanly.
func TestTopicCountsAsBeingConsumedAfterItsOwnerCrashes(t *testing.T) {
	g := newGroup()
	require.False(t, g.Consuming("t"), "a claim alone must not set the mark, since the worker may be on standby")
	g.progress()
	require.True(t, g.Consuming("t"))
	g.write(1, lease.Record{Kind: lease.KindLeave})
	assert.False(t, g.Consuming("t"))

	g = newGroup()
	g.writeDirectives(1, StartConsuming("t"), StartConsuming("unclaimed"))
	g.write(2, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: lease.InstanceID{1}, Renewed: g.world.Last()}}}})
	g.write(2, lease.Record{Kind: lease.KindLeave})
	require.False(t, isClaimed(g.world, "t"))
	assert.True(t, g.Consuming("t"))
	assert.False(t, g.Consuming("unclaimed"))
	g.write(0, lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: g.world.Last()}})
	assert.False(t, g.Consuming("t"))
}

// A stray is another Kafka client that uses the group's ID.
func TestOnlyMembersCanReportAStrayConsumerOfTheGroupID(t *testing.T) {
	g := newGroup()
	strays := []Stray{{0, -1, true}, {math.MaxInt32, math.MaxInt64, false}}
	g.writeDirectives(3, StrayDirectives(lease.StraysSeen, "t", strays)...)
	g.writeDirectives(1, directive(lease.StraysSeen, "t", []byte{1, 0, 1}))
	require.False(t, g.HasStrayMember("t"))
	g.writeDirectives(1, StrayDirectives(lease.StraysSeen, "t", strays)...)
	restored := Restore(g.world, g.Checkpoint())
	for _, want := range strays {
		got, _ := restored.Stray("t", want.Partition)
		assert.Equal(t, want, got)
	}
	before := g.Clone()
	g.writeDirectives(2, StrayDirectives(lease.StraysGone, "t", strays[:1])...)
	assert.False(t, g.HasStrayMember("t"))
	assert.True(t, before.HasStrayMember("t"))
}

func TestLoadingASnapshotDistinguishesEmptyAndMissingSections(t *testing.T) {
	g := newGroup()
	empty := g.Checkpoint()
	g.progress()
	for checkpoint, want := range map[string]bool{"": true, empty: false, empty + "\x63\x01x": false, empty + "\x01": true, g.Checkpoint(): true} {
		s := Restore(g.world, checkpoint)
		assert.Equal(t, want, s.Consuming("t"), "%q", checkpoint)
	}
}

func FuzzRestore(f *testing.F) {
	g := newGroup()
	g.progress()
	g.writeDirectives(1, StrayDirectives(lease.StraysSeen, "t", []Stray{{3, 500, true}})...)
	f.Add(g.Checkpoint())
	f.Fuzz(func(t *testing.T, checkpoint string) {
		first := Restore(g.world, checkpoint[:min(len(checkpoint), maxCheckpoint/2)])
		second := Restore(g.world, first.Checkpoint())
		require.Equal(t, first.Checkpoint(), second.Checkpoint())
	})
}
