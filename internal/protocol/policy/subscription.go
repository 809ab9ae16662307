package policy

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// poolName identifies a pool.
type poolName struct {
	topic string
	whole bool
}

func poolOf(k lease.Key) poolName { return poolName{k.Topic, k.Partition == lease.WholeTopic} }

// compare orders pools by topic, with the whole topic before its partitions.
func (n poolName) compare(o poolName) int {
	switch {
	case n.topic != o.topic:
		return cmp.Compare(n.topic, o.topic)
	case n.whole == o.whole:
		return 0
	case n.whole:
		return -1
	}
	return 1
}

// layout describes the pools and kinds of a group. It depends only on the distinct subscription
// lists and their order, so a planner reuses it while those are unchanged. Members come and go more
// often than subscriptions change.
type layout struct {
	lists  []subscriptionList
	kinds  []kind
	names  []poolName // the pools, sorted
	parts  []int32    // by pool: its topic's partition count
	wanted [][]int32  // by pool: the kinds that subscribe to it
	shared []bool     // by pool: it is balanced, because one of those kinds is not greedy
}

// subscriptionList is the list of interests of one or more members: the same interests in the same
// order. Its kinds have consecutive indexes.
type subscriptionList struct {
	interests []lease.Interest
	kind      int32 // the kind of the first interest
}

// kind is one interest of a subscriptionList. Its subscribers differ only in what they hold.
type kind struct {
	greedy bool
	max    int32 // noLimit if there is none
	weight int32
	pools  []int32 // sorted; without the topics that an earlier interest of the list names
}

// subscriptionIndex numbers the distinct subscription lists. Lists that share their memory are
// recognized without being compared.
type subscriptionIndex struct {
	list          []subscriptionList
	at            map[*lease.Interest]int32
	byFingerprint map[fingerprint][]int32
}

// fingerprint is a cheap summary that equal subscription lists share, and few others do.
type fingerprint struct {
	interests, topics int
	first             string
}

// number returns the index of a subscription list, adding the list if it is new.
func (s *subscriptionIndex) number(in []lease.Interest) int32 {
	n, ok := s.at[first(in)]
	if !ok {
		n = s.find(in)
		s.at[first(in)] = n
	}
	return n
}

func (s *subscriptionIndex) find(in []lease.Interest) int32 {
	mark := fingerprint{interests: len(in)}
	if len(in) > 0 {
		if mark.topics = len(in[0].Topics); mark.topics > 0 {
			mark.first = in[0].Topics[0].Topic
		}
	}
	for _, n := range s.byFingerprint[mark] {
		if sameInterests(s.list[n].interests, in) {
			return n
		}
	}
	n := int32(len(s.list))
	s.list = append(s.list, subscriptionList{interests: in})
	s.byFingerprint[mark] = append(s.byFingerprint[mark], n)
	return n
}

func sameInterests(a, b []lease.Interest) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0] || slices.EqualFunc(a, b, func(a, b lease.Interest) bool {
		return a.Whole == b.Whole && a.Greedy == b.Greedy && a.Max == b.Max && a.Weight == b.Weight && slices.Equal(a.Topics, b.Topics)
	}))
}

// matches reports whether the layout, which may be nil, was built from these subscription lists.
func (l *layout) matches(list []subscriptionList) bool {
	return l != nil && slices.EqualFunc(l.lists, list, func(a, b subscriptionList) bool { return sameInterests(a.interests, b.interests) })
}

// newLayout derives the pools and kinds from the subscription lists.
func newLayout(list []subscriptionList) *layout {
	l := &layout{lists: list}
	ids := make(map[string]int32)
	var topics []string
	var counts, lastList []int32 // by topic: its partition count, and the last list that named it
	type want struct {
		topic, kind int32
		whole       bool
	}
	var wants []want
	for n := range list {
		list[n].kind = int32(len(l.kinds))
		for i := range list[n].interests {
			in := &list[n].interests[i]
			k := kind{greedy: in.Greedy, max: noLimit, weight: max(1, in.Weight)}
			if in.Max > 0 {
				k.max = in.Max
			}
			for _, t := range in.Topics {
				id, ok := ids[t.Topic]
				if !ok {
					id = int32(len(topics))
					ids[t.Topic] = id
					topics, counts, lastList = append(topics, t.Topic), append(counts, 0), append(lastList, -1)
				}
				counts[id] = max(counts[id], t.Partitions)
				if lastList[id] == int32(n) {
					continue // within a member, the first consumer that names a topic gets it
				}
				lastList[id] = int32(n)
				wants = append(wants, want{id, int32(len(l.kinds)), in.Whole})
			}
			l.kinds = append(l.kinds, k)
		}
	}
	slices.SortStableFunc(wants, func(a, b want) int {
		return poolName{topics[a.topic], a.whole}.compare(poolName{topics[b.topic], b.whole})
	})
	wanted := make([]int32, len(wants))
	for i, w := range wants {
		name := poolName{topics[w.topic], w.whole}
		if len(l.names) == 0 || l.names[len(l.names)-1] != name {
			l.names, l.parts = append(l.names, name), append(l.parts, counts[w.topic])
			l.wanted, l.shared = append(l.wanted, wanted[i:i]), append(l.shared, false)
		}
		j := len(l.names) - 1
		l.wanted[j] = append(l.wanted[j], w.kind)
		l.shared[j] = l.shared[j] || !l.kinds[w.kind].greedy
		l.kinds[w.kind].pools = append(l.kinds[w.kind].pools, int32(j))
	}
	return l
}

func (l *layout) poolNamed(name poolName) (int32, bool) {
	j, ok := slices.BinarySearchFunc(l.names, name, poolName.compare)
	return int32(j), ok
}

// poolAt returns the pool that contains a key.
func (l *layout) poolAt(k lease.Key) (int32, bool) {
	j, ok := l.poolNamed(poolOf(k))
	return j, ok && l.exists(j, k)
}

// exists reports whether k is a key of pool j. A deleted topic has no partitions, and then has no
// whole-topic key either.
func (l *layout) exists(j int32, k lease.Key) bool {
	return k.Partition >= lease.WholeTopic && max(k.Partition, 0) < l.parts[j]
}
