package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// groupSize is the size of one simulated group.
type groupSize struct{ members, partitions, topics int }

func (c groupSize) name() string {
	return fmt.Sprintf("%d members, %d partitions in %d topics", c.members, c.partitions, c.topics)
}

// interests returns what each member subscribes to: every partition of every topic.
func (c groupSize) interests() []lease.Interest {
	in := lease.Interest{}
	for t := range c.topics {
		in.Topics = append(in.Topics, lease.TopicInterest{Topic: topicName(t), Partitions: int32(c.partitions / c.topics)})
	}
	return []lease.Interest{in}
}

func topicName(t int) string { return fmt.Sprintf("orders-%04d", t) }

// realGroup is a group in which every member runs the production code. All workers but the first share
// one reader, which saves memory. That is safe because the same records always produce the same world
// state and assignment (invariant S1 in docs/contributing/protocol.md). The first worker has its own
// reader, and its CPU time is measured.
type realGroup struct {
	groupSize
	rng          *rand.Rand
	now          time.Duration
	shard        shard
	shared       *reader
	workers      []*worker
	startAt      []time.Duration // when each worker starts; negative if no start is scheduled
	evictedAlive int             // the number of members that were evicted while alive
}

// phaseResult is the cost of one phase of the simulation, such as a cold start or a deploy.
type phaseResult struct {
	took    time.Duration // simulated time; negative if the phase did not finish within its limit
	records int64         // not counting heartbeats
	beats   int64
	bytes   int64
	moves   int64 // partitions that were handed over
	work    work  // the CPU time of the first worker
}

func newRealGroup(c groupSize, seed uint64) *realGroup {
	w := &realGroup{groupSize: c, rng: rand.New(rand.NewPCG(seed, uint64(c.members)<<32|uint64(c.partitions))), now: time.Hour, shared: newReader()}
	for i := range c.members {
		a := &worker{client: fmt.Sprintf("worker-%05d", i), reader: w.shared, shard: &w.shard}
		a.want.Interests = c.interests()
		if i == 0 {
			a.reader = newReader()
		}
		w.workers = append(w.workers, a)
		w.startAt = append(w.startAt, -1)
	}
	return w
}

// step advances the simulation by one time step.
func (w *realGroup) step() {
	w.now += step
	values, first := w.shard.take()
	w.workers[0].reader.read(values, first, func(events []lease.Event) { w.advance(0, events) })
	w.shared.read(values, first, nil)
	for i := 1; i < len(w.workers); i++ {
		w.advance(i, w.shared.events)
	}
	for _, own := range []*reader{w.workers[0].reader, w.shared} {
		for _, rec := range own.log.TakeSnapshot() {
			w.shard.append(&rec)
		}
	}
}

func (w *realGroup) advance(i int, events []lease.Event) {
	a := w.workers[i]
	if w.startAt[i] >= 0 && w.startAt[i] <= w.now {
		w.startAt[i], a.restarting = -1, false
		a.start(w.rng, w.now)
		return
	}
	if a.m == nil {
		return
	}
	a.advance(events, w.now)
	switch {
	case a.left:
		a.m, a.claims, a.keys, a.left = nil, nil, nil, false
		w.startAt[i] = w.now + time.Second
	case a.ended:
		w.evictedAlive++
		a.start(w.rng, w.now)
	}
}

// kill stops worker i as a crash would, without writing a Leave record.
func (w *realGroup) kill(i int) {
	a := w.workers[i]
	w.shared.log.Disown(a.m.Instance())
	a.m, a.claims, a.keys = nil, nil, nil
}

// balanced reports whether the group has converged: no start is pending, the world state has as many
// live members as there are running workers, every partition is being consumed, and none needs to move.
func (w *realGroup) balanced() bool {
	running, alive := 0, 0
	for i, a := range w.workers {
		running += len(a.keys)
		if a.m != nil {
			alive++
		}
		if w.startAt[i] >= 0 {
			return false
		}
	}
	if running != w.partitions || len(w.shard.written) > 0 && w.hasPendingChange() {
		return false
	}
	world := w.shared.log.World()
	n := 0
	for in := range world.Instances() {
		if in.Status == lease.Alive {
			n++
		}
	}
	return n == alive && len(w.shared.planner.Plan(world).Moves()) == 0
}

// hasPendingChange reports whether any unread record is neither a heartbeat nor a snapshot.
func (w *realGroup) hasPendingChange() bool {
	decode, rec := w.shared.decode, lease.Record{}
	for _, v := range w.shard.written {
		decode(v, &rec)
		if rec.Kind != lease.KindHeartbeat && rec.Kind != lease.KindSnapshot {
			return true
		}
	}
	return false
}

// measure runs the simulation until done returns true or the limit passes, and returns the cost.
func (w *realGroup) measure(limit time.Duration, done func() bool) phaseResult {
	begun, before, kinds := w.now, w.shard, w.shard.kinds
	m := w.workers[0].reader
	was := m.work
	m.work.longest = 0
	var f phaseResult
	for {
		w.step()
		for i := range w.shared.events {
			if w.shared.events[i].Kind == lease.HandedOver {
				f.moves++
			}
		}
		if done() {
			break
		}
		if w.now-begun >= limit {
			f.took = -1
			break
		}
	}
	if f.took == 0 {
		f.took = w.now - begun
	}
	f.beats = w.shard.kinds[lease.KindHeartbeat] - kinds[lease.KindHeartbeat]
	f.records = w.shard.records - before.records - f.beats
	f.bytes = w.shard.bytes - before.bytes
	f.work = m.work.minus(was)
	return f
}

// runFor runs the simulation for d, and returns the cost.
func (w *realGroup) runFor(d time.Duration) phaseResult {
	until := w.now + d
	return w.measure(d+step, func() bool { return w.now >= until })
}

// realResult holds the results of all phases of runRealGroup.
type realResult struct {
	groupSize
	cold, idle, died, restarted, graceDeploy, deploy phaseResult
	evictedAlive                                     int
	took                                             time.Duration // real CPU time of the whole simulation
}

const convergenceLimit = 2 * time.Minute

// runRealGroup takes a group through these phases. All workers start within a second. The group is
// idle. A tenth of the workers are killed, and then started again. Finally there are two rolling
// restarts of four waves each, the first with a grace period and the second without.
func runRealGroup(c groupSize, seed uint64) realResult {
	begun := cpu()
	w := newRealGroup(c, seed)
	f := realResult{groupSize: c}
	for i := range w.startAt {
		w.startAt[i] = w.now + w.rng.N(time.Second)
	}
	f.cold = w.measure(convergenceLimit, w.balanced)
	w.runFor(heartbeat)
	f.idle = w.runFor(time.Duration(max(3, 1000/c.members)) * heartbeat)

	tenth := max(1, c.members/10)
	dead := w.rng.Perm(c.members - 1)[:tenth]
	for _, i := range dead {
		w.kill(i + 1)
	}
	f.died = w.measure(convergenceLimit, w.balanced)
	for _, i := range dead {
		w.startAt[i+1] = w.now + w.rng.N(time.Second)
	}
	f.restarted = w.measure(convergenceLimit, w.balanced)
	f.graceDeploy = w.rollingRestart((c.members+3)/4, true)
	w.runFor(heartbeat)
	f.deploy = w.rollingRestart((c.members+3)/4, false)
	f.evictedAlive = w.evictedAlive
	f.took = cpu() - begun
	return f
}

// rollingRestart restarts every worker but the first, wave workers at a time. Each worker starts again
// a second after it has left, and the next wave begins once the group is balanced. With keep, a
// worker's partitions stay reserved for it during a grace period. The returned time is that of the
// slowest wave.
func (w *realGroup) rollingRestart(wave int, keep bool) phaseResult {
	var sum phaseResult
	for from := 1; from < w.members; from += wave {
		to := min(from+wave, w.members)
		for _, a := range w.workers[from:to] {
			a.restarting = true
			a.perform(a.m.Leave(keep, 30*time.Second, clocks(w.now)))
		}
		sum.add(w.measure(convergenceLimit, func() bool {
			for _, a := range w.workers[from:to] {
				if a.restarting {
					return false
				}
			}
			return w.balanced()
		}))
	}
	return sum
}

// add merges the result of another wave into f. It sums the counts and keeps the longer time.
func (f *phaseResult) add(o phaseResult) {
	if f.took < 0 || o.took < 0 {
		f.took = -1
	} else {
		f.took = max(f.took, o.took)
	}
	f.records += o.records
	f.beats += o.beats
	f.bytes += o.bytes
	f.moves += o.moves
	f.work = f.work.plus(o.work)
}
