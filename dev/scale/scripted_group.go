package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// scriptedGroup is a group with one real worker, which has its own reader and member and is measured.
// The other members are scripted: the simulation writes the records that they would write in a stable
// group. So the group can have more members than would fit on one machine.
type scriptedGroup struct {
	groupSize
	rng      *rand.Rand
	now      time.Duration
	shard    shard
	backlog  [][]byte // the records written before the real worker starts
	shared   *reader  // the world state as the scripted members see it
	ids      []lease.InstanceID
	seqs     []uint64
	beats    []time.Duration // when each member's next heartbeat is due
	cursors  []int           // for each member, the index of the partition that it committed last
	next     int64
	measured *worker

	options lease.Options // of the scripted members
	report  string        // the load report of the next scripted heartbeat
}

// recordCost is the CPU time that one worker spends on a record, by stage.
type recordCost struct{ decode, apply, step time.Duration }

// steadyState is the cost of a group in which only the committed offsets change.
type steadyState struct {
	records, bytes float64 // per second; the bytes include Kafka's framing
	each           recordCost
	coreFraction   float64 // the fraction of a core that one worker uses
}

// changeCost is the CPU time that one worker spends on a record that changes the assignment.
type changeCost struct{ apply, plan, step time.Duration }

func (r changeCost) total() time.Duration { return r.apply + r.plan + r.step }

// scriptedResult holds the measurements of the real worker in a scriptedGroup.
type scriptedResult struct {
	groupSize
	fullReplay             time.Duration // to decode and apply the group's whole history
	catchUp                recordCost    // for a heartbeat with three offsets, when read in a large batch
	world, plan, member    int64         // heap bytes in use
	snapshot               int64         // bytes
	snapshotCheck          time.Duration // to compare a snapshot with the worker's own world state
	idle, moving           steadyState
	died, joined, handover changeCost
	tooLarge               bool // the real worker did not get its partitions: the group exceeds the protocol's limits
}

func newScriptedGroup(c groupSize, seed uint64) *scriptedGroup {
	l := &scriptedGroup{groupSize: c, rng: rand.New(rand.NewPCG(seed, uint64(c.members)<<32|uint64(c.partitions))), now: time.Hour, shared: newReader(),
		ids: make([]lease.InstanceID, c.members), seqs: make([]uint64, c.members),
		beats: make([]time.Duration, c.members), cursors: make([]int, c.members)}
	l.measured = &worker{client: "worker-00000", shard: &l.shard}
	l.measured.want.Interests = c.interests()
	return l
}

// keys returns how many partitions member i owns. Partitions are assigned round-robin, so that each
// topic is spread evenly over the members.
func (l *scriptedGroup) keys(i int) int { return (l.partitions - i + l.members - 1) / l.members }

// key returns the nth partition of member i.
func (l *scriptedGroup) key(i, n int) lease.Key {
	per, at := l.partitions/l.topics, i+n*l.members
	return lease.Key{Topic: topicName(at / per), Partition: int32(at % per)}
}

// write writes a record as scripted member i.
func (l *scriptedGroup) write(i int, rec lease.Record) {
	if rec.Kind != lease.KindSnapshot {
		l.seqs[i]++
		rec.Instance, rec.Seq, rec.Version = l.ids[i], l.seqs[i], lease.WireVersion
	}
	l.shard.append(&rec)
}

// deliver passes the newly written records to both readers. Until the real worker has started, its
// records are kept in the backlog.
func (l *scriptedGroup) deliver() {
	values, first := l.shard.take()
	l.shared.read(values, first, nil)
	if l.measured.m == nil {
		l.backlog = append(l.backlog, values...)
		return
	}
	l.measured.reader.read(values, first, func(events []lease.Event) { l.measured.advance(events, l.now) })
	for _, rec := range l.measured.reader.log.TakeSnapshot() {
		l.shard.append(&rec)
	}
}

func (l *scriptedGroup) join(i int) {
	l.ids[i], l.seqs[i] = newID(l.rng), 0
	client := fmt.Sprintf("worker-%05d", i)
	interests := l.interests()
	interests[0].Options = l.options
	l.write(i, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: client, Host: client, TTL: ttl, TopicID: coordination,
		MaxVersion: extension.Level, TokenBase: 1 << 40, Interests: interests}})
}

func (l *scriptedGroup) claim(i int) {
	var c lease.Claim
	for n := range l.keys(i) {
		c.Keys = append(c.Keys, l.key(i, n))
	}
	for part := range slices.Chunk(c.Keys, 10_000) {
		l.write(i, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: part}})
	}
}

// beat writes a heartbeat of member i, with new offsets for its next n partitions. If announces is
// true, the heartbeat also says that the member will write a snapshot.
func (l *scriptedGroup) beat(i, n int, announces bool) {
	h := lease.Heartbeat{Load: lease.Load{InFlight: int64(n)}, Announces: announces}
	h.P, h.Hash = l.shared.log.Position()
	h.LoadReport, l.report = l.report, ""
	own := l.keys(i)
	var chosen []int
	for range min(n, own) {
		l.cursors[i] = (l.cursors[i] + 1) % own
		chosen = append(chosen, l.cursors[i])
	}
	slices.Sort(chosen)
	l.next += 100
	for _, c := range chosen {
		k := l.key(i, c)
		if n := len(h.Topics); n == 0 || h.Topics[n-1].Topic != k.Topic {
			h.Topics = append(h.Topics, lease.TopicProgress{Topic: k.Topic, TopicID: topicID})
		}
		t := &h.Topics[len(h.Topics)-1]
		held, _ := l.shared.log.World().Lease(k)
		t.Partitions, t.Epochs, t.Next = append(t.Partitions, k.Partition), append(t.Epochs, held.Epoch), append(t.Next, l.next)
		t.Reached = append(t.Reached, 1)
	}
	l.write(i, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: h})
}

// build writes the group's history up to the moment when the real worker joins. By then every scripted
// member has joined, claimed its partitions and committed offsets for them.
func (l *scriptedGroup) build() {
	for i := 1; i < l.members; i++ {
		l.join(i)
		l.claim(i)
		l.deliver()
		for left := l.keys(i); left > 0; left -= 10_000 {
			l.beat(i, min(10_000, left), false)
			l.deliver()
		}
		l.beat(i, 0, false)
		l.deliver()
		l.beats[i] = l.now + l.rng.N(heartbeat)
	}
}

// step advances the simulation by one time step. Each member writes a heartbeat with n new offsets at
// about the given interval.
func (l *scriptedGroup) step(every time.Duration, n int) {
	l.now += step
	for i := 1; i < l.members; i++ {
		if l.beats[i] <= l.now {
			l.beats[i] = l.now + every*time.Duration(900+l.rng.IntN(201))/1000
			l.beat(i, n, false)
		}
	}
	if n > 0 && l.beats[0] <= l.now {
		l.beats[0] = l.now + every
		l.measured.commitOffsets(n, l.now)
	}
	l.deliver()
}

// steadyState runs the group for d and returns the cost. The other arguments are those of step.
func (l *scriptedGroup) steadyState(d, every time.Duration, n int) steadyState {
	for range 2 * heartbeat / step { // warm up until every member uses the new interval
		l.step(every, n)
	}
	m := l.measured.reader
	work, shard := m.work, l.shard
	for range d / step {
		l.step(every, n)
	}
	w := m.work.minus(work)
	count := time.Duration(max(1, w.records))
	return steadyState{
		records:      float64(l.shard.records-shard.records) / d.Seconds(),
		bytes:        float64(l.shard.stored-shard.stored) / d.Seconds(),
		each:         recordCost{w.decode / count, w.apply / count, w.step / count},
		coreFraction: w.total().Seconds() / d.Seconds(),
	}
}

// measureChange delivers the newly written records, and returns what they cost the real worker.
func (l *scriptedGroup) measureChange() changeCost {
	l.now += step
	m := l.measured.reader
	before := m.work
	l.deliver()
	w := m.work.minus(before)
	return changeCost{w.decode + w.apply, w.plan, w.step}
}

// runScriptedGroup measures the real worker in a scripted group of the given size.
func runScriptedGroup(c groupSize, seed uint64, quick bool) scriptedResult {
	l := newScriptedGroup(c, seed)
	a := scriptedResult{groupSize: c}
	l.build()

	zero := heap()
	m := newReader()
	l.measured.reader = m
	for from := 0; from < len(l.backlog); from += 64 {
		m.read(l.backlog[from:min(from+64, len(l.backlog))], int64(from), nil)
	}
	a.fullReplay = m.work.decode + m.work.apply
	m.recs, m.events = nil, nil // free these buffers before measuring memory, because a real process reuses a single record
	world := heap()
	m.planner.Plan(m.log.World())
	plan := heap()
	l.measured.start(l.rng, l.now)
	for range 2 * heartbeat / step {
		l.step(heartbeat, 0)
	}
	a.tooLarge = len(l.measured.keys) != l.keys(0)
	a.world, a.plan, a.member = world-zero, plan-world, heap()-plan
	if a.tooLarge {
		return a
	}
	d := min(max(time.Duration(8000/c.members)*time.Second, 4*time.Second), 100*time.Second)
	if quick {
		d /= 4
	}
	a.idle = l.steadyState(d, heartbeat, 0)
	a.moving = l.steadyState(d/2, commitInterval, 3)
	a.catchUp = l.catchUp()
	l.snapshot(&a)
	l.measureChanges(&a)
	return a
}

// catchUp has the real worker read large batches of heartbeats with three offsets each, and returns the
// cost of one heartbeat. Other work on the machine or its host can only add time, so the cheapest batch
// counts.
func (l *scriptedGroup) catchUp() recordCost {
	const batches, size = 41, 200
	m := l.measured.reader
	var decode, apply []time.Duration
	for n := range batches {
		for i := range size {
			l.beat(1+(n*size+i)%(l.members-1), 3, false)
		}
		before := m.work
		l.now += step
		l.deliver()
		w := m.work.minus(before)
		decode = append(decode, w.decode/size)
		apply = append(apply, w.apply/size)
	}
	return recordCost{decode: slices.Min(decode), apply: slices.Min(apply)}
}

// snapshot has a scripted member announce a snapshot and write it. It records the snapshot's size, and
// how long the real worker takes to check it.
func (l *scriptedGroup) snapshot(a *scriptedResult) {
	l.shared.log.Own(l.ids[1])
	l.beat(1, 0, true)
	l.deliver()
	for _, rec := range l.shared.log.TakeSnapshot() {
		a.snapshot += int64(len(l.shard.append(&rec)))
	}
	a.snapshotCheck = l.measureChange().apply
}

// measureChanges has a scripted member leave, join again, and receive a partition from another member.
// It repeats that several times, and records what each kind of change typically costs the real worker.
func (l *scriptedGroup) measureChanges(a *scriptedResult) {
	const times = 7
	var died, joined, handover []changeCost
	for n := range times {
		i, j := 1+n%(l.members-1), 1+(n+1)%(l.members-1)
		l.write(i, lease.Record{Kind: lease.KindLeave})
		died = append(died, l.measureChange())
		l.join(i)
		joined = append(joined, l.measureChange())
		l.claim(i)
		l.measureChange()
		k := l.key(j, 0)
		if held, ok := l.shared.log.World().Lease(k); ok && held.Instance == l.ids[j] {
			l.write(j, lease.Record{Kind: lease.KindRelease, Release: lease.Release{Successor: l.ids[i],
				Keys: []lease.ReleasedKey{{Key: k, Epoch: held.Epoch}}}})
			handover = append(handover, l.measureChange())
		}
	}
	a.died, a.joined, a.handover = firstQuartile(died), firstQuartile(joined), firstQuartile(handover)
}

// firstQuartile returns the sample at the first quartile of total time. A low sample is best because a
// busy machine only adds time. The minimum would mislead, because the cost of a change depends a little
// on which member it affects.
func firstQuartile(rs []changeCost) changeCost {
	if len(rs) == 0 {
		return changeCost{}
	}
	slices.SortFunc(rs, func(a, b changeCost) int { return int(a.total() - b.total()) })
	return rs[len(rs)/4]
}
