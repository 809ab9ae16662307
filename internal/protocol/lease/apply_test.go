package lease

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Nine in ten records of a coordination topic are heartbeats, so they determine the cost of a replay.
func TestAHeartbeatAllocatesNothing(t *testing.T) {
	w, epochs := worldWithOwners(2, 10)
	rec := Record{Kind: KindHeartbeat, Instance: numbered(1), Seq: 2, Heartbeat: Heartbeat{Topics: []TopicProgress{{
		Topic: "topic", TopicID: TopicID{7}, Partitions: []int32{10, 15, 19}, Epochs: []int64{epochs[1], epochs[1], epochs[1]}, Next: []int64{1, 1, 1},
	}}}}
	events := make([]Event, 0, 8)
	allocations := testing.AllocsPerRun(100, func() {
		rec.Offset, rec.Seq = w.Last()+1, rec.Seq+1
		for i := range rec.Heartbeat.Topics[0].Next {
			rec.Heartbeat.Topics[0].Next[i]++
		}
		events = w.Apply(&rec, events[:0])
	})
	assert.Len(t, events, 4)
	assert.Zero(t, allocations)
}

// Apply appends to the caller's slice, so that the caller can reuse it.
func TestApplyAppendsToTheCallersEvents(t *testing.T) {
	w := NewWorld(TopicID{})
	before := []Event{{Kind: Newer}}
	rec := join("client")
	rec.Instance, rec.Seq = id("a"), 1
	events := w.Apply(&rec, before)
	assert.Equal(t, []EventKind{Newer, Renewed, Joined}, []EventKind{events[0].Kind, events[1].Kind, events[2].Kind})
}

// worldWithOwners returns a world state in which each instance owns the same number of partitions of
// one topic. It also returns each instance's epoch.
func worldWithOwners(instances, each int) (*World, []int64) {
	w := NewWorld(TopicID{})
	epochs := make([]int64, instances)
	var events []Event
	for i := range instances {
		rec := join(fmt.Sprintf("client-%d", i))
		rec.Join.TopicID = TopicID{}
		rec.Instance, rec.Seq, rec.Offset = numbered(i), 1, w.Last()+1
		events = w.Apply(&rec, events[:0])
		claim := Record{Kind: KindClaim, Instance: numbered(i), Seq: 2, Offset: w.Last() + 1}
		for p := range each {
			claim.Claim.Keys = append(claim.Claim.Keys, Key{"topic", int32(i*each + p)})
		}
		epochs[i] = claim.Offset
		events = w.Apply(&claim, events[:0])
	}
	return w, epochs
}

// numbered returns the ID of the i-th instance.
func numbered(i int) InstanceID { return InstanceID{1, byte(i), byte(i >> 8)} }
