package lease

import (
	"cmp"
	"iter"
	"slices"
	"strings"
)

// topic indexes the keys of one topic, and tracks its partition count. There may be as many topics
// as keys, so the struct is kept small.
type topic struct {
	name           string
	slots          index
	known          int32          // number of partition slots
	leased         int32          // number of held slots: either the whole topic, or partitions
	partitionCount partitionCount // used while all subscriptions state the same count; otherwise see rare.counts
	idChain        *idChain       // the chain most recently given to a partition
	named          int32          // index in World.named; valid only if that entry points to this topic
	chainHash      uint32         // hash of name and idChain, cached because every progress update needs it
}

// partitionCount is a partition count, and the number of alive subscriptions that state it.
type partitionCount struct{ count, times int32 }

func (w *World) topic(name string) *topic {
	t := w.topics.find(name)
	if t == nil {
		t = &topic{name: strings.Clone(name), chainHash: (*idChain)(nil).hashOf(name)}
		w.topics.add(t)
		w.topicOrder = nil
	}
	return t
}

// prune removes a topic that has no slots and no subscribers.
func (w *World) prune(t *topic) {
	if t.known == 0 && t.slots.whole() == nil && t.partitionCount.times == 0 && (t.slots.rare == nil || t.slots.rare.counts == nil) {
		w.topics.remove(t)
		w.topicOrder = nil
	}
}

// orderedTopics returns all topics, sorted by name.
func (w *World) orderedTopics() []*topic {
	if w.topicOrder == nil {
		w.topicOrder = slices.AppendSeq(make([]*topic, 0, w.topics.count), w.topics.all())
		slices.SortFunc(w.topicOrder, func(a, b *topic) int { return cmp.Compare(a.name, b.name) })
	}
	return w.topicOrder
}

// find returns the slot of a key of the topic, or nil. t may be nil.
func (t *topic) find(partition int32) *slot {
	if t == nil {
		return nil
	}
	return t.slots.at(partition)
}

// cover returns the held slot that covers a partition (its own or its topic's), or nil. t may be
// nil.
func (t *topic) cover(partition int32) *slot {
	if t == nil {
		return nil
	}
	if whole := t.slots.whole(); whole != nil && whole.held() {
		return whole
	}
	if s := t.slots.at(partition); s != nil && s.held() {
		return s
	}
	return nil
}

// conflicts yields, in order, the held slots of the key and of the keys that conflict with it. t
// may be nil.
func (t *topic) conflicts(partition int32) iter.Seq[*slot] {
	return func(yield func(*slot) bool) {
		if s := t.cover(partition); s != nil {
			yield(s)
		} else if partition == WholeTopic {
			t.leases()(yield)
		}
	}
}

// leases yields the held slots in order, and stops scanning after the last one. t may be nil.
func (t *topic) leases() iter.Seq[*slot] {
	return func(yield func(*slot) bool) {
		if t == nil || t.leased == 0 {
			return
		}
		left := t.leased
		if s := t.cover(WholeTopic); s != nil {
			left--
			if !yield(s) || left == 0 { // it is the only lease, unless a rule is broken
				return
			}
		}
		for s := range t.slots.partitions() {
			if s.held() {
				left--
				if !yield(s) || left == 0 {
					return
				}
			}
		}
	}
}

// full reports whether the world state has reached MaxKeys.
func (w *World) full() bool { return w.keys >= MaxKeys }

// makeSlot returns the slot of a key, creating it if necessary. The caller must check MaxKeys.
func (w *World) makeSlot(t *topic, partition int32) *slot {
	if s := t.find(partition); s != nil {
		return s
	}
	s := new(slot)
	w.place(s, t, partition)
	return s
}

// place initialises s as the slot of a key that has none.
func (w *World) place(s *slot, t *topic, partition int32) {
	*s = slot{topic: t, partition: partition, at: free, epoch: NoEpoch, next: NoProgress}
	w.keys++
	if partition == WholeTopic {
		t.slots.needRare().whole = s
		return
	}
	t.slots.put(s, int(t.known))
	t.known++
}

// dropSlot removes an empty slot. Undoing an atomic Claim leaves such slots.
func (w *World) dropSlot(s *slot) {
	t := s.topic
	w.keys--
	t.slots.drop(s.partition)
	if s.partition != WholeTopic {
		t.known--
	}
	w.prune(t)
}

// partitions returns the largest partition count that a subscription states.
func (t *topic) partitions() int32 {
	switch {
	case t == nil:
		return 0
	case t.slots.rare != nil && t.slots.rare.counts != nil:
		return t.slots.rare.counts[len(t.slots.rare.counts)-1].count
	case t.partitionCount.times == 0:
		return 0
	}
	return t.partitionCount.count
}

// addCount adds times, which may be negative, to the number of subscriptions that state count.
func (t *topic) addCount(count, times int32) {
	var counts []partitionCount
	if t.slots.rare != nil {
		counts = t.slots.rare.counts
	}
	if counts == nil {
		if t.partitionCount.times == 0 || t.partitionCount.count == count {
			t.partitionCount = partitionCount{count, t.partitionCount.times + times}
			return
		}
		counts = []partitionCount{t.partitionCount}
	}
	i, found := slices.BinarySearchFunc(counts, count, func(s partitionCount, c int32) int { return cmp.Compare(s.count, c) })
	if !found {
		counts = slices.Insert(counts, i, partitionCount{count: count})
	}
	if counts[i].times += times; counts[i].times == 0 {
		counts = slices.Delete(counts, i, i+1)
	}
	t.partitionCount = partitionCount{}
	if len(counts) == 1 {
		t.partitionCount, counts = counts[0], nil
	}
	t.slots.needRare().counts = counts
}

// countPartitions adds (times = 1) or removes (times = -1) the partition counts that an alive
// instance's subscriptions state.
func (w *World) countPartitions(interests []Interest, times int32) {
	for i := range interests {
		for _, ti := range interests[i].Topics {
			t := w.topic(ti.Topic)
			w.partitions -= int64(t.partitions())
			t.addCount(ti.Partitions, times)
			w.partitions += int64(t.partitions())
			w.prune(t)
		}
	}
}

// recountPartitions replaces the partition counts of old with those of now. If the total would
// exceed MaxPartitions, it changes nothing and returns false.
func (w *World) recountPartitions(old, now []Interest) bool {
	w.countPartitions(old, -1)
	w.countPartitions(now, 1)
	if w.partitions <= MaxPartitions {
		return true
	}
	w.countPartitions(now, -1)
	w.countPartitions(old, 1)
	return false
}
