package sim

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// Liveness reports how long the group took to settle after the faults ended, and the bounds that applied.
type Liveness struct {
	Owned, OwnedBound       time.Duration // until every subscribed partition was held by a running subscriber
	Balanced, BalancedBound time.Duration // until no partitions moved any more, and every owner was delivering
	Moves                   int64         // handovers of partitions that their owner still subscribed to and could have kept
	MovesBound              int64         // the moves that the assignments required, plus those under way when an assignment changed
	Delayed                 int64         // how often a member delayed the handover of partitions that had returned to it, also during faults
}

// moveCount compares the handovers with those that the assignment requires. The field pending is the
// number of moves that the current assignment still requires. A required handover lowers that number by
// one. Only a member that joins, leaves or changes its subscriptions may raise it.
type moveCount struct {
	pending   int64
	plan      *policy.Plan
	targets   map[lease.Key]lease.InstanceID
	changes   []change
	unblocked int64 // the moves that the latest Release added to the assignment as a side effect; see beforeRelease
}

// change is a record that changed the assignment in some way other than by completing a move that the
// assignment required.
type change struct {
	offset int64
	known  lease.InstanceID // the member that could foresee the change: the author, if the record is a Release that only moves partitions
	readTo int64            // the offset up to which the author had read; its other records from that moment could not take the change into account
}

// changedSince reports whether the assignment has changed after an offset in a way that member id could not foresee.
func (c *moveCount) changedSince(offset int64, id lease.InstanceID) bool {
	for _, ch := range slices.Backward(c.changes) {
		if ch.offset <= offset {
			return false
		}
		if ch.known != id || ch.readTo == offset {
			return true
		}
	}
	return false
}

// read stores those moves of an assignment that name a new owner. It returns the ones that the previous
// assignment did not have.
func (c *moveCount) read(plan *policy.Plan) (newMoves []policy.Move) {
	before := c.targets
	c.pending, c.plan, c.targets = 0, plan, map[lease.Key]lease.InstanceID{}
	for _, mv := range plan.Moves() {
		if !mv.To.IsZero() {
			c.pending++
			c.targets[mv.Key] = mv.To
			if before[mv.Key] != mv.To {
				newMoves = append(newMoves, mv)
			}
		}
	}
	return newMoves
}

// beginMoves starts counting moves. It is called when the faults end.
func (s *simulation) beginMoves() {
	c := &s.ref.moved
	c.read(s.ref.plan())
	s.tracePlan(c.plan)
	s.live.MovesBound = c.pending
	c.changes = []change{{offset: s.log.end() - 1}}
}

// beforeRelease computes how many moves a Release adds to the assignment as a side effect. The record
// shows that its author is alive, so a newer instance with the same client ID can be assigned
// partitions.
func (s *simulation) beforeRelease(rec *lease.Record) {
	c := &s.ref.moved
	w := s.ref.world.Clone()
	beat := lease.Record{Kind: lease.KindHeartbeat, Version: rec.Version, Instance: rec.Instance, Seq: rec.Seq, Offset: rec.Offset}
	w.Apply(&beat, nil)
	before := c.pending
	after := moveCount{}
	after.read(new(policy.Planner).PlanWith(w, &s.ref.extension))
	c.unblocked = max(0, after.pending-before)
}

// hasDeadOrDuplicateClients reports whether the world state contains a dead instance, or two instances
// with the same client ID. Completing a move may then add new moves to the assignment. Otherwise, it
// never does.
func (s *simulation) hasDeadOrDuplicateClients() bool {
	clients := map[string]bool{}
	for i := range s.ref.world.Instances() {
		a := s.byID[i.ID]
		if a == nil || a.stopped || a.id != i.ID || clients[i.Client] {
			return true
		}
		clients[i.Client] = true
	}
	return false
}

// hasMaximum reports whether one of the agent's subscriptions sets MaximumClaims.
func (a *agent) hasMaximum() bool {
	return slices.ContainsFunc(a.config.wanted.Interests, func(in lease.Interest) bool { return in.Max > 0 })
}

// madeRoomFor counts the new moves to a member that has MaximumClaims and has just released partitions.
// They are new because an assignment omits a move until its target has room. The argument a may be nil.
func madeRoomFor(a *agent, newMoves []policy.Move) (moves int64) {
	for _, mv := range newMoves {
		if a != nil && mv.To == a.id && a.hasMaximum() {
			moves++
		}
	}
	return moves
}

// waitingAt counts the new moves away from a member that has just reached its MaximumClaims. An
// assignment omits a move while the target has no room. Once the current owner is full too, it has to
// free the partition, and so the move appears.
func waitingAt(receiver lease.InstanceID, newMoves []policy.Move) (moves int64) {
	for _, mv := range newMoves {
		if mv.From == receiver && mv.Indirect && !mv.Forced {
			moves++
		}
	}
	return moves
}

// addsFixedLoad reports whether a partition that was handed over adds to its new owner's load, but
// cannot be moved for balance. With BalanceByLoad, that is so if a member is marked as unfit for the
// partition or its co-partitioned set, as after a stall. The other partitions are balanced around it.
func (s *simulation) addsFixedLoad(k lease.Key) bool {
	return s.options&lease.BalanceByLoad != 0 && s.ref.world.HasMark(k)
}

// noteMoves counts the partitions that a record moves, and updates the limit on moves. It fails if
// there are more moves than the assignments required (invariant L2).
func (s *simulation) noteMoves(e *entry) {
	c := &s.ref.moved
	moved, freed, pinned, planned := false, false, false, int64(0)
	var receiver lease.InstanceID
	for i := range s.ref.events {
		ev := &s.ref.events[i]
		freed = freed || ev.Kind == lease.Released && e.rec.Kind == lease.KindRelease && !c.targets[ev.Key].IsZero()
		if a := e.origin.by; ev.Kind != lease.HandedOver || a == nil || a.leaving || e.rec.Release.Unfit || !a.subscribesToKey(ev.Key) {
			continue // the owner had to give this partition up, so it does not count as a move
		}
		if c.targets[ev.Key] != ev.Instance && slices.Contains(c.plan.Overflow(e.rec.Instance), ev.Key) {
			continue // a partition above the owner's maximum does not count either, because the assignment would have moved it later
		}
		moved, receiver = true, ev.Instance
		pinned = pinned || slices.Contains(s.ref.world.Instance(ev.Instance).Pinned, ev.Key) || s.addsFixedLoad(ev.Key)
		s.live.Moves++
		if c.targets[ev.Key] == ev.Instance {
			planned++
		} else if c.changedSince(e.origin.readTo, e.rec.Instance) {
			// The assignment changed while this Release was in flight. Allow for the needless move, and
			// for undoing it.
			s.live.MovesBound += 2
		}
	}
	plan := s.ref.plan()
	if plan == c.plan {
		return
	}
	before := c.pending
	newMoves := c.read(plan)
	s.tracePlan(plan)
	if len(newMoves) > 0 || !moved || pinned { // a partition that its new owner has claimed manually, or that cannot move, can also make another move unnecessary
		ch := change{offset: e.offset}
		if e.rec.Kind == lease.KindRelease && !pinned && c.unblocked == 0 && !s.hasDeadOrDuplicateClients() {
			ch.known, ch.readTo = e.rec.Instance, e.origin.readTo
		}
		c.changes = append(c.changes, ch)
	}
	switch {
	case !moved && freed:
		// The record freed partitions so that members can swap them. The assignment then no longer
		// lists those moves, although no handover was counted. As after a handover, the author has room
		// to receive more partitions.
		s.live.MovesBound += max(c.pending-before, madeRoomFor(e.origin.by, newMoves))
	case !moved:
		s.live.MovesBound += max(0, c.pending-before)
	case pinned || s.hasDeadOrDuplicateClients():
		// If the new owner has claimed the partition manually, or the partition cannot be moved for
		// balance, the assignment of the other partitions changes.
		s.live.MovesBound += max(0, c.pending-(before-planned))
	default:
		s.live.MovesBound += c.unblocked + madeRoomFor(e.origin.by, newMoves) + waitingAt(receiver, newMoves)
	}
	if s.live.Moves > s.live.MovesBound && !s.historyLost && !s.upgrade {
		s.fail("L2", "@%d: since the faults ended, %d partitions were moved, but the assignments required only %d", e.offset, s.live.Moves, s.live.MovesBound)
	}
}

// onSlowestClock returns the real time that d takes on the slowest allowed clock, which runs 5% slow.
func onSlowestClock(d time.Duration) time.Duration { return d * 100 / 95 }

// expectAppChangeBy records that an application will change its subscriptions or manual claims, at time
// t at the latest.
func (s *simulation) expectAppChangeBy(t time.Duration) { s.lastAppChange = max(s.lastAppChange, t) }

// bounds returns the longest times, from now and without further faults, until every partition is owned
// and until no partitions move any more. It uses only the run's parameters and the protocol's
// constants. Steps that can overlap are added up as if they were sequential.
func (s *simulation) bounds() (owned, balanced time.Duration) {
	w := s.agreedWorld()
	trip, timeout := s.roundTrip()
	longest, shortest := s.maxTTL, s.maxTTL
	reclaims := false
	for i := range w.Instances() {
		longest = max(longest, i.TTL) // for a member that has left to restart, the TTL is how long its partitions stay reserved
		shortest = min(shortest, i.TTL)
	}
	for _, a := range s.agents {
		if a.leaving {
			longest = max(longest, 4*s.ttl) // it may leave to restart, and keep its partitions reserved for up to four TTLs
		}
		reclaims = reclaims || a.config.wanted.FastReclaim
	}

	// A record written before the faults ended may arrive as late as the slowest link allows. A lost
	// one is written again after the request timeout.
	owned = max(s.ttl*5/4, s.maxTTL) + timeout
	owned += s.startupTime(longest) + s.catchUpTime()
	// A dead member is evicted after a TTL of silence. If TTLs differ, some members heartbeat too
	// rarely to measure a short TTL. Members evict in a fixed order, and such a member starts counting
	// only once those before it are known to be dead.
	eviction := onSlowestClock(longest)
	if shortest < longest {
		eviction *= 2
	}
	eviction += time.Duration(len(s.agents)) * 50 * time.Millisecond
	owned += max(eviction, s.lastAppChange-s.now)
	// The freed partitions are then claimed. Members try in a fixed order: the first immediately, and
	// each further one after a delay (the variable turn). A member whose Claim was rejected retries
	// after a second. FastReclaim waits a second for the old process to respond. Partitions inherited
	// from a member with the same client ID are held for 5 s, so that consumers can subscribe.
	turn := max(onSlowestClock(3*trip), 50*time.Millisecond)
	owned += time.Duration(len(s.agents))*turn + onSlowestClock(time.Second)
	if reclaims {
		owned += onSlowestClock(time.Second)
	}
	if reclaims || s.hasDuplicateClients(w) || s.holdsUnsubscribedReclaim(w) {
		owned += onSlowestClock(5 * time.Second)
	}
	// A member that gave up a partition because its handler stalled claims it again within a minute.
	if s.marked(w) {
		owned += onSlowestClock(time.Minute)
	}
	// A member that leaves, or has to give up partitions, drains first. Each step writes a record and reads it back.
	owned += s.drainTime() + 6*trip + s.checkInterval()

	// A move waits up to four heartbeat intervals for stable membership, and then for two heartbeats of
	// the successor. Its drain may take the full drain timeout.
	interval := onSlowestClock(s.maxTTL / 5 * 11 / 10)
	balanced = owned + 4*interval + 2*interval + s.drainTime() + 4*trip + s.checkInterval()
	return owned, balanced
}

// roundTrip returns the longest time to write a record and read it back, when it is queued behind a
// burst of others. It also returns the timeout after which a lost request is retried.
func (s *simulation) roundTrip() (trip, timeout time.Duration) {
	var oneWay time.Duration
	burst := 1
	for _, p := range s.procs {
		oneWay = max(oneWay, p.link.high+p.lateness())
		timeout = max(timeout, p.timeout)
		for i := range p.configs {
			if b := p.configs[i].maxBytes; b > 0 {
				burst = max(burst, 2+s.keys*60/b)
			}
		}
	}
	return time.Duration(2*burst+4) * oneWay, timeout
}

// drainTime returns the longest time that a drain takes, including the delay until its end is noticed.
func (s *simulation) drainTime() time.Duration {
	d := s.drainTimeout
	for _, p := range s.procs {
		d = max(d, s.drainTimeout+p.appEvery)
	}
	return d
}

// catchUpTime returns how long the process that is furthest behind needs to reach the end of the coordination topic.
func (s *simulation) catchUpTime() (d time.Duration) {
	for _, p := range s.procs {
		if p.phase == following || p.phase == awaitingBase {
			behind := len(s.log.entries) - s.log.index(p.cursor)
			d = max(d, time.Duration(behind/p.batch+1)*2*p.link.high)
		}
	}
	return d
}

// startupTime returns how long the processes without a world state need to build one. A process that
// has discarded its world state first waits a TTL. It then searches the coordination topic for a
// starting point. If there is none, it waits until the group has been silent for long enough to restart
// the history.
func (s *simulation) startupTime(longest time.Duration) (d time.Duration) {
	silence := time.Duration(0)
	if s.log.start > 0 {
		silence = onSlowestClock(lease.MaxTTL+2*time.Second) + s.slowAppend
	}
	noneRunning := true
	for _, p := range s.procs {
		scan := p.timeout + 12*p.link.high
		switch {
		case p.phase == dead:
			continue
		case p.phase == waiting:
			d = max(d, onSlowestClock(longest)+scan+silence)
		case p.phase == awaitingBase:
			d = max(d, silence)
		case p.phase == scanning || !p.ready:
			d = max(d, scan+silence)
		}
		noneRunning = false
	}
	if noneRunning {
		d = time.Second + silence
	}
	if s.historyLost {
		d += 3*longest + onSlowestClock(lease.MaxTTL+10*time.Second) // a process that detects lost records discards its world state
	}
	return d
}

// checkInterval returns the time between two checks of whether the group has settled.
func (s *simulation) checkInterval() time.Duration { return s.ttl/8 + 20*time.Millisecond }

// extendBounds restarts the time allowed for settling. It is called when an effect of an earlier fault,
// or a command, shows up after the faults have ended.
func (s *simulation) extendBounds() {
	if !s.faultsEnded {
		return
	}
	owned, balanced := s.bounds()
	s.live.OwnedBound = max(s.live.OwnedBound, s.now-s.faultsEndedAt+owned)
	s.live.BalancedBound = max(s.live.BalancedBound, s.now-s.faultsEndedAt+balanced)
}

// awaitSettled checks periodically whether every partition is owned (invariant L1) and whether
// partitions have stopped moving (invariant L2). It ends the run once both have held for long enough.
// The argument since is when they last began to hold, and moves is the number of Claims and Releases at
// that time.
func (s *simulation) awaitSettled(since time.Duration, moves int64) {
	s.after(s.checkInterval(), func() {
		if !slices.ContainsFunc(s.procs, func(p *process) bool { return p.phase != dead }) {
			s.pick(s.procs).start() // all processes have exited, so restart one
			s.extendBounds()
		}
		l := &s.live
		if unsettledReason := s.unsettledReason(true); unsettledReason != "" {
			if l.Owned = s.now - s.faultsEndedAt; l.Owned > l.OwnedBound {
				s.fail("L1", "partitions are not all owned %s after the faults ended (the bound is %s): %s", l.Owned, l.OwnedBound, unsettledReason)
			}
		}
		unsettledReason := s.unsettledReason(false)
		if unsettledReason != "" || s.ref.moves != moves {
			if l.Balanced = s.now - s.faultsEndedAt; l.Balanced > l.BalancedBound {
				if unsettledReason == "" {
					unsettledReason = "members still write Claims and Releases"
				}
				s.fail("L2", "the group has not settled %s after the faults ended (the bound is %s): %s", l.Balanced, l.BalancedBound, unsettledReason)
			}
			s.awaitSettled(s.now, s.ref.moves)
			return
		}
		if s.now-max(since, s.lastAppChange, s.replays.retryBy) < 2*s.maxTTL+time.Second {
			s.awaitSettled(since, moves)
			return
		}
		s.checkBalance()
		s.checkInEffect()
		s.checkReplayed()
		s.settled = true
	})
}

// hasDuplicateClients reports whether two members in the world state share a client ID. One may then
// inherit the partitions of the other, if that is leaving or has left to restart.
func (s *simulation) hasDuplicateClients(w *lease.World) bool {
	clients := map[string]bool{}
	for i := range w.Instances() {
		if i.Status != lease.Ended && clients[i.Client] {
			return true
		}
		clients[i.Client] = clients[i.Client] || i.Status != lease.Ended
	}
	return false
}

// holdsUnsubscribedReclaim reports whether a member that has taken back its reserved partitions after a
// restart owns a partition that it does not subscribe to.
func (s *simulation) holdsUnsubscribedReclaim(w *lease.World) bool {
	for k, l := range w.Leases() {
		if a := s.byID[l.Instance]; a != nil && a.reclaimedParked && !a.subscribesToKey(k) {
			return true
		}
	}
	return false
}

// marked reports whether any member is marked as unfit for a partition or topic, as it is after its
// handler stalled there.
func (s *simulation) marked(w *lease.World) bool {
	for _, t := range s.topics {
		for n := lease.WholeTopic; n < t.count; n++ {
			if w.HasMark(lease.Key{Topic: t.name, Partition: n}) {
				return true
			}
		}
	}
	return false
}
