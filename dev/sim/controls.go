package sim

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// operator issues pause, drain and skip commands, and checks that members obey them (invariants S8 and L4).
type operator struct {
	active   bool
	commands []extension.Control // the accepted commands since the group's history last restarted; the checks compare deliveries with them
}

func (s *simulation) setUpOperator() {
	s.operator.active = s.cfg.Seed%5 == 1 || slices.Contains([]rule.Rule{rule.SeekSkips, rule.Checkpoint, rule.Drain}, s.cfg.Broken)
	if s.operator.active {
		for range 4 + 2*s.faults {
			s.at(s.between(0, s.period), s.command)
		}
	}
}

// command has a random member write a random command.
func (s *simulation) command() {
	a := s.someAgent()
	if a == nil || s.faultsEnded {
		return
	}
	t := s.pick(s.topics)
	c := extension.Control{
		Kind: extension.Pause + lease.DirectiveKind(s.rng.IntN(5)),
		Key:  lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}, Client: s.pick(s.agents).config.client,
	}
	if c.Kind == extension.Skip {
		progress, _ := s.ref.world.Progress(t.name, c.Key.Partition)
		c.TopicID, c.Offset = t.id, max(progress.Next, 0)+s.rng.Int64N(8)
		if progress.TopicID != t.id { // an offset report for the topic's previous ID would cancel the skip
			return
		}
	} else if s.chance(0.3) {
		c.Key.Partition = lease.WholeTopic
	}
	a.handle(a.m.Publish(c.Directive(), a.p.nowClocks()))
}

// trackControls updates the list of operator commands after a record was applied. It also checks that a
// member acknowledges a drain command only once it has no subscriptions (invariant S8).
func (s *simulation) trackControls(e *entry) {
	o, w := &s.operator, s.ref.world
	if !o.active || s.historyLost {
		return
	}
	if rebased(s.ref.events) {
		o.commands = nil
	}
	if !e.renewedAuthor || e.rec.Kind != lease.KindDirective {
		return
	}
	if c, ok := extension.ParseControl(&e.rec); ok {
		if c.Kind != extension.Skip || s.ref.extension.Controls().Latest() == c.At { // a skip is ignored if the committed offset has passed it
			o.commands = append(o.commands, c)
		}
		s.extendBounds()
	}
	in, d := w.Instance(e.rec.Instance), &e.rec.Directive
	if d.Kind == extension.Acknowledge && o.last(d.Next, ofClient(in.Client)).Kind == extension.Drain {
		s.table.branch(drainedBranch)
		if len(in.Interests) > 0 && !s.ref.resurrected[in.ID] { // a former member that a late duplicate of its Join has re-created is exempt (invariant S7)
			s.fail("S8", "@%d: %s acknowledges its drain, but still has subscriptions", e.offset, s.authorOf(e))
		}
	}
}

// last returns the newest matching command at or below an offset, or the zero value.
func (o *operator) last(upTo int64, matches func(extension.Control) bool) extension.Control {
	for _, c := range slices.Backward(o.commands) {
		if c.At <= upTo && matches(c) {
			return c
		}
	}
	return extension.Control{}
}

func ofClient(client string) func(extension.Control) bool {
	return func(c extension.Control) bool { return c.Client == client }
}

// applyControls applies the operator's skips and pauses, as a worker does before a delivery. It reports
// whether the partition may deliver. A skipped message counts as finished as of the command's offset in
// the coordination topic. So if a skip wrongly stays in effect after a later Seek, the check for lost
// messages fails (invariant S4).
func (a *agent) applyControls(r *partitionReader) bool {
	controls := a.p.log.Extension().Controls()
	for _, skip := range controls.Skips(r.part.key) {
		if skip.TopicID == r.topicID {
			a.sim.table.branch(skippedBranch)
			r.win.Exclude(skip.Offset)
			r.inFlight = slices.DeleteFunc(r.inFlight, func(offset int64) bool { return offset == skip.Offset })
			r.part.finished(r.topicID).mark(skip.Offset, r.part.skippedAt(skip))
		}
	}
	_, paused := controls.Paused(r.part.key)
	if paused {
		a.sim.table.branch(pausedBranch)
	}
	return !paused
}

// checkControls fails if a message is delivered despite a pause or skip that its owner has read, or
// that an operator would be told is in effect (invariant S8).
func (s *simulation) checkControls(a *agent, r *partitionReader) {
	o, k, readTo := &s.operator, r.part.key, a.p.log.World().Last()
	if len(o.commands) == 0 || s.historyLost || s.ref.takenOver[a.id] {
		return
	}
	pauses := func(c extension.Control) bool {
		return c.Kind != extension.Skip && (c.Key == k || c.Key == lease.Key{Topic: k.Topic, Partition: lease.WholeTopic})
	}
	skips := func(c extension.Control) bool {
		stands := c.At > r.part.lastSeek || c.At > r.part.lastOrdinarySeek && readTo >= r.part.lastSeek
		return c.Kind == extension.Skip && c.Key == k && c.TopicID == r.topicID && c.Offset == r.next && stands
	}
	for _, c := range []extension.Control{o.last(readTo, pauses), o.last(s.log.end(), pauses), o.last(s.log.end(), skips)} {
		if c.Kind != extension.Pause && c.Kind != extension.Skip {
			continue
		}
		// A skip ends once the committed offset passes it. An agent can still deliver that message
		// before it reads a Seek. It can also do so after its claim restarts, because unlike a real
		// worker it does not carry its offsets over.
		if effect := s.ref.extension.Controls().Effect(s.ref.world, c, nil); !effect.Passed && (c.At <= readTo || effect.Done()) {
			s.fail("S8", "%s delivers %s:%d despite the %s at %d", a.name, keyString(k), r.next, c.Verb(), c.At)
		}
	}
}

// drainedByOperator reports whether the agent has read an operator's drain command for its client ID.
func (a *agent) drainedByOperator() bool {
	if a.p.log == nil {
		return false
	}
	_, drained := a.p.log.Extension().Controls().Drained(a.config.client)
	return drained
}

// checkInEffect fails if an operator's command has not taken effect although the group has settled (invariant L4).
func (s *simulation) checkInEffect() {
	if s.historyLost || s.upgrade {
		return
	}
	controls, w := s.ref.extension.Controls(), s.ref.world
	for _, c := range controls.Standing() {
		effect := controls.Effect(w, c, s.ref.plan().Successor)
		for _, id := range effect.Awaited {
			if a := s.byID[id]; a != nil && a.id == id && !a.stopped {
				s.fail("L4", "the %s at %d still waits for %s, which has to move %v", c.Verb(), c.At, a.name, effect.Moving)
			}
		}
	}
}
