package explore

import (
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// node is one possible content of the coordination topic: that of its parent, plus one record. The nodes form a tree.
type node struct {
	parent, rec int32
	depth       int32 // the number of its ancestors, which is also the number of records
	events      []lease.Event
	shared      *member.Shared     // the history and planner shared by all processes that have read up to here
	takenOver   []lease.InstanceID // the instances that have lost partitions to fast reclaim so far
	children    map[int32]int32    // the child nodes, by the index of their record
}

func (n *node) log() *history.Log { return n.shared.Log }

// addRoot creates the root node, which is the empty coordination topic.
func (sp *space) addRoot() {
	log := history.NewLog(history.Base{World: lease.NewWorld(topicID)})
	sp.nodes = []*node{{parent: -1, rec: -1, shared: &member.Shared{Log: log, Planner: &policy.Planner{}}}}
}

var topicID = lease.TopicID{0xc0}

// appendRecord returns the node that results from appending a record to node at, and any violation that
// the record causes.
func (sp *space) appendRecord(at, rec int32) (int32, string) {
	n := sp.nodes[at]
	if child, ok := n.children[rec]; ok {
		return child, ""
	}
	child := &node{parent: at, rec: rec, depth: n.depth + 1, takenOver: n.takenOver}
	log := n.log().Clone()
	r := sp.recordAt(rec, int64(n.depth))
	var found history.Outcome
	child.events, found = log.Take(&r, sp.recs[rec].value, nil)
	child.shared = &member.Shared{Log: log, Planner: &policy.Planner{}}
	for i := range child.events {
		if e := &child.events[i]; e.Kind == lease.Evicted && r.Evict.Takeover {
			child.takenOver = append(child.takenOver[:len(child.takenOver):len(child.takenOver)], e.Instance)
		}
	}
	if n.children == nil {
		n.children = map[int32]int32{}
	}
	id := int32(len(sp.nodes))
	n.children[rec] = id
	sp.nodes = append(sp.nodes, child)
	if found != history.Fine && len(sp.cfg.Authors) == 0 {
		return id, "S1: a process reports a changed coordination topic or a wrong snapshot"
	}
	return id, sp.checkRecord(n.log().World(), &r, log.World())
}

// recordAt returns a record with the given offset. Timestamps advance by a second per record, which is
// arbitrary because nothing may depend on them.
func (sp *space) recordAt(rec int32, offset int64) lease.Record {
	r := sp.recs[rec].rec
	r.Offset, r.Timestamp = offset, offset*1000
	return r
}

// next returns the node that is one step down the tree from the first node towards the second, which
// must be its descendant. It returns false if the two are the same node.
func (sp *space) next(from, to int32) (int32, bool) {
	if from == to {
		return 0, false
	}
	for sp.nodes[to].parent != from {
		to = sp.nodes[to].parent
	}
	return to, true
}
