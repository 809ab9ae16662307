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

// mostCurrent returns a view that another one confirms, or that is newer than another. It returns
// false if the views contradict each other, and nothing shows which is right.
func mostCurrent(views []view) (view, bool) {
	for i, b := range views {
		for _, a := range views[:i] {
			aIsNewer, bIsNewer := a.hasNewerLeader(b), b.hasNewerLeader(a)
			if aIsNewer == bIsNewer {
				// A fenced broker still lists the others, but they no longer list it.
				aIsNewer, bIsNewer = !a.lists(b.addr), !b.lists(a.addr)
			}
			switch {
			case a.equal(b), aIsNewer && !bIsNewer:
				return a, true
			case bIsNewer && !aIsNewer:
				return b, true
			}
		}
	}
	return view{}, false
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
		old := other.topics[name]
		if t.ID != old.ID || t.ID == [16]byte{} {
			continue
		}
		for i := range min(len(t.Partitions), len(old.Partitions)) {
			if epoch := old.Partitions[i].LeaderEpoch; epoch >= 0 && epoch < t.Partitions[i].LeaderEpoch {
				return true
			}
		}
	}
	return false
}
