package diagnose

import (
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// KafkaTopic is what Kafka knows of a topic that no member reads.
type KafkaTopic struct {
	Gone    bool   // the topic does not exist
	Offsets Stored // the group's committed offsets
	Failure string // why Offsets is unknown, if a request failed
}

// Stored says whether Kafka has committed offsets.
type Stored uint8

// The values of Stored.
const (
	StoredUnknown Stored = iota
	StoredNone
	StoredSome
)

// Recorded returns, by topic, the partitions that the coordination topic has offsets for. A topic is unread
// if no member subscribes to it or claims a part of it. A member that is parked or not yet evicted counts.
func (g *Group) Recorded() (read, unread map[string][]int32) {
	claimed := map[string]bool{}
	for in := range g.w.Instances() {
		for _, k := range in.Pinned {
			claimed[k.Topic] = true
		}
	}
	for k := range g.w.Leases() {
		claimed[k.Topic] = true
	}
	read, unread = map[string][]int32{}, map[string][]int32{}
	for k := range g.w.AllProgress() {
		switch _, subscribed := g.topics[k.Topic]; {
		case k.Partition == lease.WholeTopic:
		case subscribed || claimed[k.Topic]:
			read[k.Topic] = append(read[k.Topic], k.Partition)
		default:
			unread[k.Topic] = append(unread[k.Topic], k.Partition)
		}
	}
	return read, unread
}

// Active reports whether a running member has a subscription or a manual claim.
func (g *Group) Active() bool { return g.workers > 0 || g.manual }

// SetUnread adds what Kafka knows of unread topics, and whether it has an offset of the group for any topic.
func (g *Group) SetUnread(topics map[string]KafkaTopic, keepsOffsets bool) {
	g.unread, g.keepsOffsets = topics, keepsOffsets
}

// Dropped reports whether the group has given a topic up, so that it has no problems and its lag does not
// count. No member reads such a topic, and it is gone or Kafka has no offsets for it.
//
// A group that is not active reads no topic, and Kafka expires all its offsets. Its lag must still show.
// So there, missing offsets count only while Kafka has those of another topic.
func (g *Group) Dropped(topic string) bool {
	t := g.unread[topic]
	return t.Gone || t.Offsets == StoredNone && (g.Active() || g.keepsOffsets)
}
