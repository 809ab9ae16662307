package main

import (
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

const (
	step           = 10 * time.Millisecond // the simulation's time step; a record written in one step is read in the next
	ttl            = 10 * time.Second
	heartbeat      = 2 * time.Second
	commitInterval = time.Second // how often a busy worker writes its committed offsets
)

var (
	coordination = lease.TopicID{1}
	topicID      = lease.TopicID{7}
)

// worker is one simulated process with a real member.Member. It stands in for the code that drives a
// member in production, but uses no goroutines.
type worker struct {
	client string
	reader *reader
	shard  *shard
	m      *member.Member
	want   member.Wanted

	wake       time.Duration
	claims     map[lease.Key]*claim
	keys       []lease.Key // the partitions that it is consuming
	drains     []member.Action
	acks       []uint64
	left       bool // the member left the group on request
	ended      bool // the member ended without being asked to, for example by eviction
	restarting bool // the worker is leaving and will start again
	cursor     int  // the index in keys of the partition that was committed last
}

// claim is one partition that a worker is consuming.
type claim struct {
	epoch int64
	next  int64
	at    int // its index in worker.keys
}

func newID(r *rand.Rand) (id lease.InstanceID) {
	for i := range id {
		id[i] = byte(r.Uint32())
	}
	return id
}

func clocks(now time.Duration) member.Now {
	return member.Now{Mono: now, Wall: now + 480_000*time.Hour, Boot: now}
}

// start creates the worker's member, as a process does once it has read the coordination topic.
func (a *worker) start(r *rand.Rand, now time.Duration) {
	a.left, a.ended, a.drains, a.acks, a.keys = false, false, nil, nil, nil
	a.claims = map[lease.Key]*claim{}
	a.m = member.New(member.Config{Instance: newID(r), Client: a.client, Host: a.client, Group: "scale", TTL: ttl, Heartbeat: heartbeat, Seed: r.Uint64()},
		&member.Shared{Log: a.reader.log, Planner: a.reader.planner}, clocks(now))
	a.perform(a.m.Want(a.want, clocks(now)))
}

// advance runs the worker for one step. It acknowledges the member's writes, passes it the events of
// the batch that was just applied, completes the pending drains, and fires its timer if that is due.
func (a *worker) advance(events []lease.Event, now time.Duration) {
	acks, drains := a.acks, a.drains
	a.acks, a.drains = nil, nil
	for _, seq := range acks {
		a.perform(a.m.Acked(seq, clocks(now)))
	}
	if len(events) > 0 {
		a.perform(a.m.Step(events, clocks(now)))
	}
	for _, d := range drains {
		if c := a.claims[d.Key]; c != nil {
			var ps []member.Position
			if d.Key.Partition != lease.WholeTopic {
				ps = []member.Position{{Key: d.Key, TopicID: topicID, Epoch: d.Epoch, Next: c.next, Reached: 1}}
			}
			a.perform(a.m.Drained(d.Key, d.Epoch, topicID, ps, clocks(now)))
		}
	}
	if a.wake <= now {
		a.perform(a.m.Tick(clocks(now)))
	}
}

// commitOffsets advances the committed offsets of the next n partitions and writes them, as a busy
// worker does in every commit interval.
func (a *worker) commitOffsets(n int, now time.Duration) {
	var ps []member.Position
	for range min(n, len(a.keys)) {
		a.cursor = (a.cursor + 1) % len(a.keys)
		k := a.keys[a.cursor]
		c := a.claims[k]
		c.next += 100
		ps = append(ps, member.Position{Key: k, TopicID: topicID, Epoch: c.epoch, Next: c.next, Reached: 1})
	}
	a.perform(a.m.Positions(ps, lease.Load{InFlight: int64(n)}, clocks(now)))
	a.perform(a.m.Flush(clocks(now)))
}

func (a *worker) perform(out member.Output) {
	a.wake = out.Wake
	for i := range out.Appends {
		rec := &out.Appends[i].Record
		a.shard.append(rec)
		a.acks = append(a.acks, rec.Seq)
	}
	for _, act := range out.Actions {
		switch act.Kind {
		case member.Start:
			a.claims[act.Key] = &claim{act.Epoch, a.startOffset(act.Key), len(a.keys)}
			a.keys = append(a.keys, act.Key)
		case member.Drain:
			a.drains = append(a.drains, act)
		case member.Stop, member.Finish:
			a.drop(act.Key)
		}
	}
	a.left = a.left || out.Left
	a.ended = a.ended || out.Ended && !out.Left
}

// startOffset returns the offset at which a newly claimed partition starts.
func (a *worker) startOffset(k lease.Key) int64 {
	p, _ := a.reader.log.World().Progress(k.Topic, k.Partition)
	return max(p.Next, 0)
}

func (a *worker) drop(k lease.Key) {
	c, last := a.claims[k], len(a.keys)-1
	a.keys[c.at] = a.keys[last]
	a.claims[a.keys[c.at]].at = c.at
	a.keys = a.keys[:last]
	delete(a.claims, k)
}
