package extension

import (
	"bytes"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// sectionLoad holds the counters of the load table, then counted lists of its members, origins and
// topics. An instance is written as its number in order of first use, followed that time by its ID.
const sectionLoad = 10

func (t *loadTable) section() []byte {
	b := appendUints(nil, t.round.Start, bitOf(t.round.Changed), bitOf(t.round.Moved), t.tick, t.roundEnds, t.changedAt, t.movedAt)
	numbers := map[lease.InstanceID]int64{}
	instance := func(id lease.InstanceID) {
		if n, ok := numbers[id]; ok {
			b = appendUints(b, n)
			return
		}
		n := int64(len(numbers))
		numbers[id], b = n, appendBytes(appendUints(b, n), id[:])
	}
	b = appendUints(b, int64(len(t.members)))
	for _, id := range slices.SortedFunc(maps.Keys(t.members), func(a, b lease.InstanceID) int { return bytes.Compare(a[:], b[:]) }) {
		instance(id)
		m := t.members[id]
		b = appendUints(b, m.slowness, m.relative, m.timedAt)
	}
	b = appendUints(b, int64(len(t.origins)))
	for _, key := range slices.SortedFunc(maps.Keys(t.origins), lease.CompareKeys) {
		b = appendUints(appendBytes(b, []byte(key.Topic)), int64(key.Partition)+1)
		instance(t.origins[key])
	}
	b = appendUints(b, int64(len(t.topics)))
	for _, topic := range slices.Sorted(maps.Keys(t.topics)) {
		b = appendUints(appendBytes(b, []byte(topic)), int64(len(t.topics[topic])))
		for _, e := range t.topics[topic] {
			b = appendUints(b, e.TypicalCost, e.baseCost, e.leftAt, e.reportedAt, bitOf(e.WasBusy), bitOf(e.inRound))
			b = appendFigure(appendFigure(b, e.LoadFigure), e.latest)
			instance(e.Left)
			instance(e.TimedBy)
			instance(e.reportedBy)
		}
	}
	return b
}

func (t *loadTable) restore(r *reader) {
	*t = loadTable{}
	t.init()
	number := func() int64 { return r.int64(1 << 62) }
	flag := func() bool { return r.uint(1) == 1 }
	count := func() int64 { return r.int64(int64(min(len(r.rest), maxLoadEntries))) }
	var ids []lease.InstanceID
	instance := func() lease.InstanceID {
		n := r.int64(int64(len(ids)))
		if n == int64(len(ids)) {
			ids = append(ids, lease.InstanceID{})
			copy(ids[n][:], r.bytes())
		}
		return ids[n]
	}
	t.round = LoadRound{Start: number(), Changed: flag(), Moved: flag()}
	t.tick, t.roundEnds, t.changedAt, t.movedAt = number(), number(), number(), number()
	for range count() {
		id := instance()
		t.members[id] = &memberSpeed{slowness: r.int64(maxSlowness), relative: max(r.int64(TypicalSlowness*16), TypicalSlowness/16), timedAt: number()}
	}
	for range count() {
		key := lease.Key{Topic: string(r.bytes()), Partition: int32(r.int64(1<<31) - 1)}
		t.origins[key] = instance()
	}
	for range count() {
		topic := string(r.bytes())
		for id := range count() {
			e := t.entry(lease.Key{Topic: topic, Partition: int32(id)})
			if e == nil {
				*r = reader{failed: true}
				return
			}
			e.TypicalCost, e.baseCost, e.leftAt, e.reportedAt = r.int64(maxFigure), r.int64(maxFigure), number(), number()
			e.WasBusy, e.inRound, e.LoadFigure, e.latest = flag(), flag(), r.figure(), r.figure()
			e.Left, e.TimedBy, e.reportedBy = instance(), instance(), instance()
		}
	}
}
