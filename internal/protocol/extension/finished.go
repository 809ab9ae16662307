package extension

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// Limits on the finished ranges of a group, as finishedSize counts. Every member must apply the
// same limits: one that sees no ranges relies on the others seeing none either.
const (
	maxFinished           = 16 << 20
	maxFinishedCheckpoint = 192 << 10
)

// finishedTable holds the offsets that are finished above each partition's committed offset.
type finishedTable struct {
	topics map[string]map[int32]finishedEntry
	size   int
}

type finishedEntry struct {
	topicID lease.TopicID // never zero
	ranges  string        // see EncodeRanges
}

// finishedSize is an upper bound on the bytes that an entry takes in a checkpoint.
func finishedSize(topic string, e finishedEntry) int { return len(topic) + len(e.ranges) + 32 }

// Finished returns the encoded finished ranges of a partition. An unknown topic ID matches none.
func (s *State) Finished(key lease.Key, topicID lease.TopicID) string {
	if e := s.finishedEntry(key); progress.Ranges.Applies(e.topicID, topicID) {
		return e.ranges
	}
	return ""
}

// RecordedRanges is like Finished, but returns the ranges whichever topic ID they belong to.
func (s *State) RecordedRanges(key lease.Key) string { return s.finishedEntry(key).ranges }

func (s *State) finishedEntry(key lease.Key) finishedEntry {
	return cmp.Or(s.finished.get(key), s.surplus.get(key))
}

func knowsRanges(w *lease.World, id lease.InstanceID) bool {
	in := w.Instance(id)
	return in != nil && in.MaxVersion >= levelRanges
}

func (t *finishedTable) clone() finishedTable {
	c := finishedTable{topics: maps.Clone(t.topics), size: t.size}
	for topic, partitions := range c.topics {
		c.topics[topic] = maps.Clone(partitions)
	}
	return c
}

func (t *finishedTable) get(key lease.Key) finishedEntry { return t.topics[key.Topic][key.Partition] }

// set replaces the entry of a partition, or removes it if the new one is invalid or does not fit.
func (t *finishedTable) set(key lease.Key, e finishedEntry) {
	t.remove(key)
	size := finishedSize(key.Topic, e)
	if e.topicID.IsZero() || e.ranges == "" || len(e.ranges) > MaxRangeBytes || t.size+size > maxFinished {
		return
	}
	if t.topics == nil {
		t.topics = map[string]map[int32]finishedEntry{}
	}
	if t.topics[key.Topic] == nil {
		t.topics[key.Topic] = map[int32]finishedEntry{}
	}
	t.topics[key.Topic][key.Partition] = e
	t.size += size
}

// remove drops the ranges of a partition or of a whole topic.
func (t *finishedTable) remove(key lease.Key) {
	partitions := t.topics[key.Topic]
	if key.Partition == lease.WholeTopic {
		for id := range partitions {
			t.remove(lease.Key{Topic: key.Topic, Partition: id})
		}
	} else if e, ok := partitions[key.Partition]; ok {
		t.size -= finishedSize(key.Topic, e)
		delete(partitions, key.Partition)
		if len(partitions) == 0 {
			delete(t.topics, key.Topic)
		}
	}
}

// report identifies one partition's entry in a heartbeat, Release or Leave.
type report struct {
	key         lease.Key
	epoch, next int64
}

// record stores the ranges of those entries of rec whose offsets the world state has accepted.
func (t *finishedTable) record(w *lease.World, rec *lease.Record, events []lease.Event) {
	var accepted map[report]bool
	store := func(r report, e finishedEntry) {
		if accepted == nil {
			accepted = acceptedReports(events)
		}
		if p, _ := w.Progress(r.key.Topic, r.key.Partition); accepted[r] && p.TopicID == e.topicID {
			t.set(r.key, e)
		}
	}
	if rec.Kind == lease.KindHeartbeat {
		for i := range rec.Heartbeat.Topics {
			if p := &rec.Heartbeat.Topics[i]; len(p.Finished) == len(p.Partitions) {
				for n, id := range p.Partitions {
					store(report{lease.Key{Topic: p.Topic, Partition: id}, p.Epochs[n], p.Next[n]}, finishedEntry{p.TopicID, p.Finished[n]})
				}
			}
		}
		return
	}
	for i := range rec.Release.Keys {
		if k := &rec.Release.Keys[i]; len(k.Finished) == len(k.Partitions) {
			for n, id := range k.Partitions {
				store(report{lease.Key{Topic: k.Key.Topic, Partition: id}, k.Epoch, k.Next[n]}, finishedEntry{k.TopicID, k.Finished[n]})
			}
		}
	}
}

func acceptedReports(events []lease.Event) map[report]bool {
	accepted := map[report]bool{}
	for i := range events {
		if e := &events[i]; e.Kind == lease.Progressed {
			accepted[report{e.Key, e.Epoch, e.Next}] = true
		}
	}
	return accepted
}

// expire drops the ranges that a record's events have put in doubt. reads reports whether an instance
// knows the ranges of this table.
func (t *finishedTable) expire(w *lease.World, events []lease.Event, reads func(*lease.World, lease.InstanceID) bool) {
	for i := range events {
		switch e := &events[i]; e.Kind {
		case lease.Sought:
			if !rule.Broken(rule.SeekRanges) {
				t.remove(e.Key)
			}
		case lease.Granted, lease.HandedOver, lease.TakenOver:
			if !reads(w, e.Instance) { // it would hide a reset to the committed offset
				t.remove(e.Key)
			}
		}
	}
}

// shrink keeps the entries that fit in room, taking them in order, and moves the others to rest.
func (t *finishedTable) shrink(room int, rest *finishedTable) {
	for key, e := range t.sorted {
		if size := finishedSize(key.Topic, e); size <= room {
			room -= size
		} else {
			t.remove(key)
			rest.set(key, e)
		}
	}
}

func (t *finishedTable) sorted(yield func(lease.Key, finishedEntry) bool) {
	for _, topic := range slices.Sorted(maps.Keys(t.topics)) {
		for _, id := range slices.Sorted(maps.Keys(t.topics[topic])) {
			if !yield(lease.Key{Topic: topic, Partition: id}, t.topics[topic][id]) {
				return
			}
		}
	}
}

func (t *finishedTable) section() (b []byte) {
	for key, e := range t.sorted {
		b = binary.AppendUvarint(appendBytes(b, []byte(key.Topic)), uint64(key.Partition))
		b = appendBytes(appendBytes(b, e.topicID[:]), []byte(e.ranges))
	}
	return b
}

func (t *finishedTable) restore(section *reader) {
	for len(section.rest) > 0 {
		key := lease.Key{Topic: string(section.bytes()), Partition: int32(section.uint(math.MaxInt32))}
		if id, ranges := section.bytes(), section.bytes(); len(id) == len(lease.TopicID{}) {
			t.set(key, finishedEntry{lease.TopicID(id), string(ranges)})
		}
	}
}
