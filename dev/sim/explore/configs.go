package explore

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

var (
	p0    = lease.Key{Topic: "t", Partition: 0}
	p1    = lease.Key{Topic: "t", Partition: 1}
	whole = lease.Key{Topic: "t", Partition: lease.WholeTopic}
)

// partitions returns a subscription to the n partitions of topic t.
func partitions(n int32) member.Wanted {
	return member.Wanted{Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: "t", Partitions: n}}}}}
}

// topic returns a whole-topic subscription to topic t, which has n partitions.
func topic(n int32) member.Wanted {
	w := partitions(n)
	w.Interests[0].Whole = true
	return w
}

func reclaiming(w member.Wanted) member.Wanted {
	w.FastReclaim = true
	return w
}

const (
	ms      = time.Millisecond
	quantum = 250 * ms // a quarter of the TTL, so that a heartbeat is due at every step
)

// Configs lists the explorations. The TTL is one second, except where a process has to find a starting
// point in the group's history.
//
// Commands and package mutants select them by name. "pens" has no members, only authors that write
// arbitrary records. In "namesake", two instances share a client ID. In "deaf", a member may fail to
// read its own records back.
var Configs = []Config{
	{
		Name: "pens", About: "every short sequence of valid or invalid records from three authors, about two partitions and their topic",
		Authors: []Author{{"c", time.Second}, {"c", time.Second}, {"d", time.Second}}, Keys: []lease.Key{p0, whole, p1}, Quantum: quantum,
		Records: 6,
	},
	{
		Name: "one-key", About: "two settled members with one partition; a record may be duplicated",
		Procs: []Proc{{Name: "a", Wanted: partitions(1)}, {Name: "b", Wanted: partitions(1)}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms",
		Records: 2, Written: 2, Copies: 1,
	},
	{
		Name: "joining", About: "two members that are still joining claim one partition",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: -1}, {Name: "b", Wanted: partitions(1)}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nstart b\nappend a:1\nread a",
		Records: 3, Written: 3,
	},
	{
		Name: "crash", About: "an owner's records do not arrive, and another member is about to evict it and claim its partition",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: 1}, {Name: "b", Wanted: partitions(1)}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\nuntil evict hold a",
		Records: 2, Written: 2,
	},
	{
		Name: "drift", About: "like crash, but the owner's clock is 5% slow and the other's 5% fast",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Rate: 950, Written: -1}, {Name: "b", Wanted: partitions(1), Rate: 1050}},
		Keys:  []lease.Key{p0}, Quantum: 50 * ms,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\nuntil evict hold a",
		Records: 2, Written: 1,
	},
	{
		Name: "topic", About: "one member subscribes to a whole topic, and another to its partitions",
		Procs: []Proc{{Name: "a", Wanted: topic(2), Written: 1}, {Name: "b", Wanted: partitions(2)}},
		Keys:  []lease.Key{whole, p0, p1}, Quantum: quantum,
		Setup:   "start a\nappend a:1\nread a\nstart b\nappend b:1\nread b",
		Records: 2, Written: 2,
	},
	{
		Name: "balance", About: "one of two partitions moves to a new member",
		Procs: []Proc{{Name: "a", Wanted: partitions(2)}, {Name: "b", Wanted: partitions(2), Written: 1}},
		Keys:  []lease.Key{p0, p1}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 250ms hold a",
		Records: 2, Written: 2,
	},
	{
		Name: "late", About: "an owner is evicted with a message in flight, and finishes it afterwards",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: 1}, {Name: "b", Wanted: partitions(1), Written: 2}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\ntake a t/0\nuntil evict stop a",
		Records: 3, Messages: 2,
	},
	{
		Name: "unread", About: "an owner pauses before it reads back its last renewal, and resumes when another member is about to evict it",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: 1}, {Name: "b", Wanted: partitions(1), Written: 1}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\nadvance\ntick a\nappend a:6\nread b\nuntil evict stop a",
		Records: 3,
	},
	{
		Name: "namesake", About: "a worker restarts with fast reclaim, while the earlier instance with its client ID may still be alive",
		Procs: []Proc{{Name: "a", Client: "c", Wanted: partitions(1), Written: 1}, {Name: "b", Client: "c", Wanted: reclaiming(partitions(1)), Written: 2}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 500ms\nstart b\nfair 750ms stop a",
		Records: 3, Batches: true,
	},
	{
		Name: "park", About: "a member parks and restarts with the same client ID, while another member subscribes to its partition",
		Procs: []Proc{{Name: "a", Client: "c", Wanted: partitions(1), Written: 2}, {Name: "b", Client: "c", Wanted: partitions(1), Written: 2},
			{Name: "x", Wanted: partitions(1), Written: -1}},
		Keys: []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart x\nfair 250ms",
		Records: 3, Written: 1,
		Triggers: []Trigger{{Proc: "a", Kind: Park}, {Proc: "b", Kind: Start}},
	},
	{
		Name: "three", About: "two members both evict a third and claim its partition",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: -1}, {Name: "b", Wanted: partitions(1)}, {Name: "c", Wanted: partitions(1)}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nstart c\nfair 500ms\nuntil evict stop a",
		Records: 2, Written: 1,
	},
	{
		Name: "newcomers", About: "two new members join an existing one",
		Procs: []Proc{{Name: "a", Wanted: partitions(2)}, {Name: "b", Wanted: partitions(2)}, {Name: "c", Wanted: partitions(2)}},
		Keys:  []lease.Key{p0, p1}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nstart c",
		Records: 2, Written: 1,
	},
	{
		Name: "seek", About: "another member seeks a partition while its owner is consuming it",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: 1}, {Name: "b", Written: 2}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms",
		Records: 3, Written: 2, Messages: 2,
		Triggers: []Trigger{{Proc: "b", Kind: Seek, Key: p0, Next: 0}},
	},
	{
		Name: "ranges", About: "a Seek races with heartbeats that carry finished ranges",
		Procs: []Proc{{Name: "a", Wanted: partitions(1)}, {Name: "b", Written: 2}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\ntake a t/0\novertake a t/0",
		Records: 2, Written: 1, Messages: 3, Ranges: true,
		Triggers: []Trigger{{Proc: "b", Kind: Seek, Key: p0, Next: 0}},
	},
	{
		Name: "inherit", About: "a partition is handed over with finished ranges, before or after a Seek",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), Written: -1}, {Name: "b", Wanted: partitions(1)}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\ntake a t/0\novertake a t/0\nwish 0\nfair 250ms\ncut a t/0",
		Records: 2, Written: 2, Messages: 3, Ranges: true,
		Triggers: []Trigger{{Proc: "a", Kind: Leave}, {Proc: "b", Kind: Seek, Key: p0, Next: 0}},
	},
	{
		Name: "sets", About: "a Seek races with the Release of a co-partitioned set, and may split it",
		Procs: []Proc{{Name: "a", Wanted: coPartitioned()}, {Name: "b", Wanted: coPartitioned()}},
		Keys:  []lease.Key{p0, u0}, Quantum: quantum, Sets: true,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\nwish 0\nappend a:6\nread a\nread b\ndrained a t/0\ndrained a u/0",
		Records: 3, Written: 1,
		Triggers: []Trigger{{Proc: "a", Kind: Leave}, {Proc: "b", Kind: Seek, Key: p0, Next: 0}},
	},
	{
		Name: "sets-crash", About: "a member evicts the owner of a co-partitioned set and claims it",
		Procs: []Proc{{Name: "a", Wanted: coPartitioned(), Written: 1}, {Name: "b", Wanted: coPartitioned()}},
		Keys:  []lease.Key{p0, u0}, Quantum: quantum, Sets: true,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms\nuntil evict hold a",
		Records: 2, Written: 2,
	},
	{
		Name: "successor", About: "an owner leaves while its successor is being evicted",
		Procs: []Proc{{Name: "a", Wanted: partitions(1)}, {Name: "b", Wanted: partitions(1), Written: -1}, {Name: "c", Written: -1}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nstart c\nfair 500ms\nuntil evict hold b",
		Records: 3, Written: 2,
		Triggers: []Trigger{{Proc: "a", Kind: Leave}},
	},
	{
		Name: "leave", About: "an owner leaves, and its shutdown may time out",
		Procs: []Proc{{Name: "a", Wanted: partitions(1)}, {Name: "b", Wanted: partitions(1), Written: 1}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms",
		Records: 3, Written: 3,
		Triggers: []Trigger{{Proc: "a", Kind: Leave}, {Proc: "a", Kind: Abandon}},
	},
	{
		Name: "deaf", About: "members receive acknowledgements, and may notice that they do not read their records back",
		Procs: []Proc{{Name: "a", Wanted: partitions(1)}, {Name: "b", Wanted: partitions(1), Written: 1}},
		Keys:  []lease.Key{p0}, Quantum: quantum,
		Setup:   "start a\nfair 250ms\nstart b\nfair 500ms",
		Records: 2, Written: 2, Acks: true,
	},
	{
		Name: "base", About: "a new process finds no base and writes one, while an existing member's records do not arrive",
		Procs: []Proc{{Name: "a", Wanted: partitions(1), TTL: lease.MaxTTL, Written: -1},
			{Name: "n", Wanted: partitions(1), TTL: lease.MaxTTL, Newcomer: true, Written: 5}},
		Keys: []lease.Key{p0}, Quantum: 7 * time.Second,
		Setup:   "start a\nfair 14s\nstart n\nuntil base hold a",
		Records: 3, SeparateLogs: true,
	},
	{
		Name: "snapshot", About: "a new process requests a snapshot and starts from it",
		Procs: []Proc{{Name: "a", Wanted: partitions(2), TTL: lease.MaxTTL, Written: 1}, {Name: "n", Wanted: partitions(2), TTL: lease.MaxTTL, Newcomer: true}},
		Keys:  []lease.Key{p0, p1}, Quantum: 7 * time.Second,
		Setup:   "start a\nfair 14s\nstart n\nuntil snapshot",
		Records: 3, Written: 2, SeparateLogs: true,
	},
}

// Named returns the Config with the given name, or nil.
func Named(name string) *Config {
	for i := range Configs {
		if Configs[i].Name == name {
			return &Configs[i]
		}
	}
	return nil
}
