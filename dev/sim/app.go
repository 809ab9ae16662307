package sim

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/window"
)

// topic is a data topic. Each of its partitions has an endless supply of messages, starting at offset 0.
type topic struct {
	name  string
	id    lease.TopicID // the current ID, which changes when the topic is re-created
	count int32         // the current number of partitions
	parts []*partition

	deliverers []deliverer // the agents that deliver the topic under a whole-topic lease
}

// partition holds what the checkers know about one partition.
type partition struct {
	key              lease.Key
	done             map[lease.TopicID]*finished
	committed        int64 // Kafka's committed offset, which belongs to committedTopicID; -1 if there is none
	committedTopicID lease.TopicID
	starts           []startOffset
	token            int64 // the largest fencing token under which a message was delivered
	holder           lease.InstanceID
	deliverers       []deliverer // the agents that deliver it under a lease on this partition
	lastSeek         int64       // the offset of its latest Seek in the coordination topic, or -1
	lastOrdinarySeek int64       // the offset of its latest Seek, not counting those that Member.Restore writes to restore a stored offset
	deliverableUntil time.Duration
	downtime         time.Duration // the longest time during which no agent could deliver it
}

// finished holds, for each offset of a partition, the highest epoch under which that message was finished.
type finished struct {
	epochs []int64
}

func (f *finished) mark(offset, epoch int64) {
	for int64(len(f.epochs)) <= offset {
		f.epochs = append(f.epochs, -1)
	}
	f.epochs[offset] = max(f.epochs[offset], epoch)
}

func (f *finished) finishedEpoch(offset int64) int64 {
	if offset < 0 || offset >= int64(len(f.epochs)) {
		return -1
	}
	return f.epochs[offset]
}

// startOffset is Kafka's committed offset at which a claim started, because the world state had no
// offset for the partition.
type startOffset struct {
	id   lease.TopicID
	next int64
}

// start returns the highest of Kafka's committed offsets at which a claim of the partition has started,
// ignoring those above the argument next. It returns 0 if there is none.
func (p *partition) start(id lease.TopicID, next int64) int64 {
	var from int64
	for _, st := range p.starts {
		if st.id == id && st.next <= next {
			from = max(from, st.next)
		}
	}
	return from
}

func (p *partition) finished(id lease.TopicID) *finished {
	f := p.done[id]
	if f == nil {
		f = &finished{}
		p.done[id] = f
	}
	return f
}

// claim is an agent's work on one partition or whole topic under one lease.
type claim struct {
	key           lease.Key
	epoch         int64
	unread        bool
	parts         []*partitionReader
	started       bool // its start offsets are known
	draining      bool
	deadline      time.Duration // the real time at which the drain times out
	drainReported bool          // Member.Drained was called
	stuck         bool          // the handler is stalled and finishes no messages
	stuckAt       time.Duration // when the agent next tries to release the stalled claim
}

// partitionReader is the state of reading one partition under a claim.
type partitionReader struct {
	part     *partition
	topicID  lease.TopicID
	next     int64 // the next offset to deliver
	win      *window.Window
	inFlight []int64
	reported member.Position
}

// act carries out a member's action on a claim, such as Start or Drain.
func (a *agent) act(act member.Action) {
	s := a.sim
	if s.tracing() {
		s.tracef("%s %s %s e%d %s", a.name, actionNames[act.Kind], keyString(act.Key), act.Epoch, act.Reason)
	}
	i, running := a.claimOf(act.Key)
	switch act.Kind {
	case member.Start:
		if running {
			s.fail("S4", "%s starts %s, which it is already running", a.name, keyString(act.Key))
			return
		}
		a.startClaim(act)
		return
	case member.Resume:
		s.table.branch(resumeBranch)
	case member.Stop:
		s.table.branch(lostClaimBranch)
	}
	if !running {
		return
	}
	c := a.claims[i]
	switch act.Kind {
	case member.Drain:
		c.draining, c.drainReported = true, false
		c.deadline = s.now + s.between(s.drainTimeout/10, s.drainTimeout)
		a.soon(func() { a.drained(c) })
	case member.Resume:
		c.draining, c.drainReported = false, false
	case member.Stop, member.Finish:
		a.claims = slices.Delete(a.claims, i, i+1)
	}
}

var actionNames = [...]string{
	member.Start: "starts", member.Drain: "drains", member.Stop: "stops", member.Finish: "finishes", member.Resume: "resumes",
}

// soon runs fn after the current event, unless the agent has stopped by then.
func (a *agent) soon(fn func()) {
	run := a.p.run
	a.sim.after(0, func() {
		a.p.dispatch(run, func() {
			if !a.stopped {
				fn()
			}
		})
	})
}

// startClaim starts a claim. Its start offsets are looked up after a short delay.
func (a *agent) startClaim(act member.Action) {
	s := a.sim
	c := &claim{key: act.Key, epoch: act.Epoch, unread: act.Unread}
	if a.config.stallsOn[act.Key] && !s.faultsEnded {
		c.stuck = true
		c.stuckAt = s.now + s.between(s.commitEvery/2, 2*s.commitEvery)
	}
	at, _ := a.claimOf(act.Key)
	a.claims = slices.Insert(a.claims, at, c)
	if c.unread {
		s.table.branch(keptBranch)
		return
	}
	run := a.p.run
	s.after(s.between(0, 4*time.Millisecond), func() {
		a.p.dispatch(run, func() {
			if slices.Contains(a.claims, c) {
				a.open(c)
			}
		})
	})
}

// open chooses a claim's start offsets. It prefers the offset in the world state, then Kafka's
// committed offset, and then offset 0.
func (a *agent) open(c *claim) {
	s := a.sim
	t := s.data[c.key.Topic]
	first, end := int32(0), t.count
	if c.key.Partition != lease.WholeTopic {
		first, end = c.key.Partition, min(t.count, c.key.Partition+1)
	}
	for n := first; n < end; n++ {
		part := t.parts[n]
		r := &partitionReader{part: part, topicID: t.id}
		progress, ok := a.p.log.World().Progress(c.key.Topic, n)
		switch {
		case ok && progress.Next != lease.NoProgress && progress.TopicID.Same(t.id):
			r.next = progress.Next
		case part.committed >= 0 && part.committedTopicID == t.id:
			r.next = part.committed
			part.starts = append(part.starts, startOffset{t.id, r.next})
		}
		r.win = s.newWindow(r.next)
		a.inherit(c, r)
		c.parts = append(c.parts, r)
	}
	c.started = true
	if s.chance(s.foreignCommits) {
		s.table.branch(foreignCommitBranch)
		r := s.pick(c.parts)
		a.handle(a.m.Seek(r.part.key, r.topicID, r.next+s.rng.Int64N(5), c.epoch, a.p.nowClocks()))
	}
}

// work runs one round of the application and schedules the next. A round finishes some messages,
// receives some, and reports the committed offsets.
func (p *process) work() {
	p.workNow(false)
	if p.phase == following {
		run := p.run
		p.sim.after(p.sim.between(p.appEvery/2, p.appEvery*3/2), func() { p.dispatch(run, p.work) })
	}
}

func (p *process) workNow(waking bool) {
	for _, a := range slices.Clone(p.agents) {
		for _, c := range slices.Clone(a.claims) {
			if a.stopped {
				break
			}
			a.workOnClaim(c, waking)
		}
		if !a.stopped && !waking {
			a.report(p.nowClocks())
		}
	}
}

// workOnClaim runs one claim's part of a round of the application.
func (a *agent) workOnClaim(c *claim, waking bool) {
	s := a.sim
	if !c.started || c.unread {
		if c.draining {
			a.drained(c)
		}
		return
	}
	if c.stuck && s.now >= c.stuckAt && !waking && !c.draining {
		c.stuckAt = s.now + s.between(4*s.commitEvery, 8*s.commitEvery)
		if successor := s.byID[a.m.StallSuccessor(c.key)]; successor != nil && successor.p != a.p && successor.p.phase != dead && !s.faultsEnded && s.chance(0.3) {
			s.after(s.between(s.commitEvery, s.ttl/2), successor.p.crashAndRestart) // so that the partition returns to the agent that released it
		}
		a.handle(a.m.ReleaseStalled(c.key, c.epoch, a.p.nowClocks()))
		return
	}
	r := s.pick(c.parts)
	if !waking && !(c.stuck && !s.faultsEnded) && !a.config.hangs {
		for len(r.inFlight) > 0 && s.chance(0.7) {
			a.finish(c, r, s.rng.IntN(len(r.inFlight)))
		}
	}
	if c.draining {
		a.drained(c)
		return
	}
	a.takeMessages(c, r)
}

// takeMessages delivers up to two messages. It calls Member.MayDeliver before each one, where the
// library would ask its own delivery gate.
func (a *agent) takeMessages(c *claim, r *partitionReader) {
	s := a.sim
	if id := s.data[c.key.Topic].id; r.topicID != id {
		a.recreated(c, id)
	}
	if !a.applyControls(r) {
		return
	}
	for n := 1 + s.rng.IntN(2); n > 0; n-- {
		epoch, ok := a.m.MayDeliver(c.key, a.p.nowClocks())
		r.next = r.win.Omitted().Next(r.next)
		if !ok || epoch != c.epoch || !r.win.Add(r.next) {
			return
		}
		s.checkToken(a, c, r)
		s.checkControls(a, r)
		r.inFlight = append(r.inFlight, r.next)
		r.next++
	}
}

// recreated restarts all partitions of a claim at offset 0, under the ID of the re-created topic.
func (a *agent) recreated(c *claim, id lease.TopicID) {
	for _, r := range c.parts {
		r.topicID, r.next, r.inFlight = id, 0, nil
		r.win = a.sim.newWindow(0)
	}
}

func (a *agent) finish(c *claim, r *partitionReader, i int) {
	offset := r.inFlight[i]
	r.inFlight = slices.Delete(r.inFlight, i, i+1)
	r.win.Done(offset)
	r.part.finished(r.topicID).mark(offset, c.epoch)
}

// drained reports the end of a drain to the member, once no messages are in flight or the drain has timed out.
func (a *agent) drained(c *claim) {
	s := a.sim
	if !c.draining || c.drainReported || !slices.Contains(a.claims, c) {
		return
	}
	var positions []member.Position
	var id lease.TopicID
	if c.started {
		for _, r := range c.parts {
			for !c.stuck && !a.config.hangs && len(r.inFlight) > 0 && s.chance(0.8) {
				a.finish(c, r, s.rng.IntN(len(r.inFlight)))
			}
			if len(r.inFlight) > 0 && s.now < c.deadline {
				a.p.retryDrainLater(a, c)
				return
			}
		}
		for _, r := range c.parts {
			if len(r.inFlight) > 0 {
				s.table.branch(drainTimeoutBranch)
				if a.config.hangs {
					s.table.branch(drainEndlessBranch)
				}
			}
			id = r.topicID
			positions = append(positions, s.position(c, r))
			a.commit(r)
		}
	}
	c.drainReported = true
	a.handle(a.m.Drained(c.key, c.epoch, id, positions, a.p.nowClocks()))
}

func (p *process) retryDrainLater(a *agent, c *claim) {
	run := p.run
	p.sim.after(p.appEvery/4, func() {
		p.dispatch(run, func() {
			if !a.stopped {
				a.drained(c)
			}
		})
	})
}

// commit stores the offset in Kafka's own offset store. Such commits bypass the coordination topic and
// are not fenced.
func (a *agent) commit(r *partitionReader) {
	if r.win.Position() > 0 {
		r.part.committed, r.part.committedTopicID = r.win.Position(), r.topicID
	}
}

// report passes the committed offsets that have changed to the member.
func (a *agent) report(now member.Now) {
	s := a.sim
	var moved []member.Position
	var load lease.Load
	for _, c := range a.claims {
		if !c.started || c.unread || c.drainReported {
			continue
		}
		for _, r := range c.parts {
			load.InFlight += int64(len(r.inFlight))
			if p := s.position(c, r); p != r.reported && (p.Next > 0 || p.Finished != "") {
				r.reported = p
				moved = append(moved, p)
				if s.chance(0.5) {
					a.commit(r)
				}
			}
		}
	}
	if len(moved) > 0 && !a.stopped {
		now.Boot = 0
		a.handle(a.m.Positions(moved, load, now))
	}
}
