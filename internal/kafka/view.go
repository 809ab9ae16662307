package kafka

import (
	"maps"
	"slices"
)

// view is what one broker reports of the cluster's brokers and of some topics.
type view struct {
	addr    string           // of the broker that reported it
	brokers map[int32]string // addresses by broker ID; they omit the brokers that are down or fenced
	topics  map[string]Topic // by name; a topic that is missing or has an error is left out
}

// supersedes reports whether the client should leave its home broker for the one that has reported v, which
// differs from the home's view. confirmed says that a third broker has reported the same as v.
func (v view) supersedes(home view, confirmed bool) bool {
	switch {
	case home.hasNewerLeader(v):
		return false
	case v.hasNewerLeader(home):
		return true
	case !home.lists(v.addr): // it is fenced
		return false
	case !confirmed && len(v.brokers) > 1: // any other difference could be its own mistake
		return false
	}
	// Two brokers can lag together. So they may take something back only if they know that a broker was fenced.
	return v.lacksBrokerOf(home) || !v.takesBack(home)
}

func (v view) lacksBrokerOf(other view) bool {
	for id := range other.brokers {
		if _, listed := v.brokers[id]; !listed {
			return true
		}
	}
	return false
}

// takesBack reports whether v shows a topic of other as deleted, smaller or re-created, or with an earlier leader epoch.
func (v view) takesBack(other view) bool {
	for name, was := range other.topics {
		if losesPartitions(was, v.topics[name]) || hasHigherEpoch(was, v.topics[name]) {
			return true
		}
	}
	return false
}

func (v view) lists(addr string) bool {
	return slices.Contains(slices.Collect(maps.Values(v.brokers)), addr)
}

func (v view) equal(other view) bool {
	return maps.Equal(v.brokers, other.brokers) && v.sameTopics(other)
}

// sameTopics reports whether the views have the same topics, topic IDs, partitions and leader epochs.
func (v view) sameTopics(other view) bool {
	sameEpoch := func(a, b Partition) bool { return a.LeaderEpoch == b.LeaderEpoch }
	return maps.EqualFunc(v.topics, other.topics, func(a, b Topic) bool {
		return a.ID == b.ID && slices.EqualFunc(a.Partitions, b.Partitions, sameEpoch)
	})
}

// hasNewerLeader reports whether v knows of an election that other has missed. That takes a topic
// ID, because the epochs of a re-created topic start again.
func (v view) hasNewerLeader(other view) bool {
	for name, t := range v.topics {
		if old := other.topics[name]; t.ID == old.ID && t.ID != [16]byte{} && hasHigherEpoch(t, old) {
			return true
		}
	}
	return false
}

// hasHigherEpoch reports whether a partition has a higher leader epoch in a than in b.
func hasHigherEpoch(a, b Topic) bool {
	for i := range min(len(a.Partitions), len(b.Partitions)) {
		if epoch := b.Partitions[i].LeaderEpoch; epoch >= 0 && epoch < a.Partitions[i].LeaderEpoch { // -1 means unknown
			return true
		}
	}
	return false
}
