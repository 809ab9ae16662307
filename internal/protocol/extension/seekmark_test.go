package extension

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestLastSeekOfEachPartitionIsRemembered(t *testing.T) {
	g, other := newRangesGroup(wholeTopic), lease.Key{Topic: key.Topic, Partition: 1}
	assert.Zero(t, g.SeekMark(key))
	g.seek(key, 0, lease.NoEpoch)
	first := SeekMark{Offset: g.world.Last(), Exact: true}
	g.seek(key, 0, 1<<40) // the epoch is wrong, so this Seek has no effect
	before := g.Clone()
	assert.Equal(t, first, g.SeekMark(key))
	assert.Zero(t, g.SeekMark(other), "the Seek changes the epoch of the whole topic, but must not mark its other partitions")

	g.seek(wholeTopic, 0, lease.NoEpoch)
	second := SeekMark{Offset: g.world.Last(), Exact: true}
	g.announceSnapshot(peer)
	for _, s := range []State{g.State, Restore(g.world, g.Checkpoint())} {
		assert.Equal(t, []SeekMark{second, second, {}}, []SeekMark{s.SeekMark(key), s.SeekMark(other), s.SeekMark(lease.Key{Topic: "other"})})
	}
	assert.Equal(t, first, before.SeekMark(key))

	g.write(0, lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: g.world.Last()}})
	assert.Zero(t, g.SeekMark(key))
	empty := Restore(lease.NewWorld(lease.TopicID{}), "")
	assert.Zero(t, empty.SeekMark(key), "an empty world state has no Seek whose mark could have been lost")
}

func TestSnapshotByAnOldReleaseMakesEveryReaderForgetPastSeeks(t *testing.T) {
	const worker, older = 8, 9
	held := lease.Key{Topic: "held"}
	for _, level := range []uint8{2, 3, 4} {
		g := newRangesGroup(key)
		g.write(worker, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "w", MaxVersion: Level, Interests: []lease.Interest{{Options: lease.ExactlyOnce}}}})
		g.claim(worker, held)
		epoch := g.world.Last()
		g.join(older, "older", level)
		g.seek(key, 0, lease.NoEpoch)
		g.announceSnapshot(older)

		lost, checkpoint := SeekMark{Offset: g.world.Last()}, ""
		wantHeld := lost
		if level == levelFleet {
			wantHeld, checkpoint = SeekMark{Offset: epoch}, string(g.options.appendSection(nil))
		}
		for _, s := range []State{g.State, Restore(g.world, checkpoint), Restore(g.world, g.Checkpoint())} {
			assert.Equal(t, []SeekMark{lost, lost, wantHeld}, []SeekMark{s.SeekMark(key), s.SeekMark(lease.Key{Topic: "other"}), s.SeekMark(held)}, "level %d", level)
		}
	}
}

func TestTableOfPastSeeksIsBoundedAndNeverReportsASeekAsTooEarly(t *testing.T) {
	var s State
	name := func(i int64) lease.Key { return lease.Key{Topic: fmt.Sprint(strings.Repeat("t", 240), i)} }
	const n = 10_000
	for i := range int64(n) {
		s.seeks.sought(&lease.Event{Key: name(i), Offset: i + 1})
	}
	assert.Less(t, len(s.seeks.keys), n)
	for i := range int64(n) {
		if mark := s.SeekMark(name(i)); mark.Offset <= i || mark.Exact && mark.Offset != i+1 {
			t.Fatalf("the Seek at %d has the mark %v", i+1, mark)
		}
	}
}
