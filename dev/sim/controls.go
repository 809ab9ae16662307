package sim

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// operator issues pauses, drains and skips, and checks that members obey them (S8, L4).
type operator struct {
	active   bool
	commands []extension.Control // accepted since the last Base; the model for the checks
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
	if a == nil || s.quiet {
		return
	}
	t := pick(s, s.topics)
	c := extension.Control{
		Kind: extension.Pause + lease.DirectiveKind(s.rng.IntN(5)),
		Key:  lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}, Client: pick(s, s.agents).plan.client,
	}
	if c.Kind == extension.Skip {
		progress, _ := s.ref.world.Progress(t.name, c.Key.Partition)
		c.TopicID, c.Offset = t.id, max(progress.Next, 0)+s.rng.Int64N(8)
		if progress.TopicID != t.id { // a report for the previous topic would cancel it
			return
		}
	} else if s.chance(0.3) {
		c.Key.Partition = lease.WholeTopic
	}
	a.do(a.m.Publish(c.Directive(), a.p.nowClocks()))
}

// referControls follows a record that the reference has just applied.
func (s *simulation) referControls(e *entry) {
	o, w := &s.operator, s.ref.world
	if !o.active || s.lost {
		return
	}
	if rebased(s.ref.events) {
		o.commands = nil
	}
	if !e.took || e.rec.Kind != lease.KindDirective {
		return
	}
	if c, ok := extension.ParseControl(&e.rec); ok {
		if c.Kind != extension.Skip || s.ref.extension.Controls().Latest() == c.At { // progress may have passed it
			o.commands = append(o.commands, c)
		}
		s.rearm()
	}
	in, d := w.Instance(e.rec.Instance), &e.rec.Directive
	if d.Kind == extension.Acknowledge && o.last(d.Next, ofClient(in.Client)).Kind == extension.Drain {
		s.table.branch(drainedBranch)
		if len(in.Interests) > 0 && !s.ref.ghosts[in.ID] { // see the exception of S7
			s.fail("S8", "@%d: %s acknowledges its drain and still subscribes", e.offset, s.authorOf(e))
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

// obey does what a worker does before a delivery, and reports whether the partition may deliver. A
// skipped message counts as finished at its command's offset, so S4 fails if it outlives an ordinary Seek.
func (a *agent) obey(r *read) bool {
	controls := a.p.log.Extension().Controls()
	for _, skip := range controls.Skips(r.part.key) {
		if skip.TopicID == r.topicID {
			a.sim.table.branch(skippedBranch)
			r.win.Exclude(skip.Offset)
			r.flying = slices.DeleteFunc(r.flying, func(offset int64) bool { return offset == skip.Offset })
			r.part.finished(r.topicID).mark(skip.Offset, r.part.skippedAt(skip))
		}
	}
	_, paused := controls.Paused(r.part.key)
	if paused {
		a.sim.table.branch(pausedBranch)
	}
	return !paused
}

// checkObeyed fails if a message is delivered against a command that its owner has read, or that a
// tool would report as being in effect (S8).
func (s *simulation) checkObeyed(a *agent, r *read) {
	o, k, readTo := &s.operator, r.part.key, a.p.log.World().Last()
	if len(o.commands) == 0 || s.lost || s.ref.takenOver[a.id] {
		return
	}
	pauses := func(c extension.Control) bool {
		return c.Kind != extension.Skip && (c.Key == k || c.Key == lease.Key{Topic: k.Topic, Partition: lease.WholeTopic})
	}
	skips := func(c extension.Control) bool {
		stands := c.At > r.part.sought || c.At > r.part.cancelled && readTo >= r.part.sought
		return c.Kind == extension.Skip && c.Key == k && c.TopicID == r.topicID && c.Offset == r.next && stands
	}
	for _, c := range []extension.Control{o.last(readTo, pauses), o.last(s.log.end(), pauses), o.last(s.log.end(), skips)} {
		if c.Kind != extension.Pause && c.Kind != extension.Skip {
			continue
		}
		// A skip ends once progress passes it. An agent can still deliver there before it reads a Seek,
		// or after its claim restarts: unlike a worker, it does not carry its offsets over.
		if effect := s.ref.extension.Controls().Effect(s.ref.world, c, nil); !effect.Passed && (c.At <= readTo || effect.Done()) {
			s.fail("S8", "%s delivers %s:%d after the %s at %d", a.name, keyString(k), r.next, c.Verb(), c.At)
		}
	}
}

// evacuating reports whether the agent has read a drain of its client ID.
func (a *agent) evacuating() bool {
	if a.p.log == nil {
		return false
	}
	_, drained := a.p.log.Extension().Controls().Drained(a.plan.client)
	return drained
}

// checkInEffect fails if a tool would still wait for a command in a settled group (L4).
func (s *simulation) checkInEffect() {
	if s.lost || s.upgrade {
		return
	}
	controls, w := s.ref.extension.Controls(), s.ref.world
	for _, c := range controls.Standing() {
		effect := controls.Effect(w, c, s.ref.plan().Successor)
		for _, id := range effect.Awaited {
			if a := s.byID[id]; a != nil && a.id == id && !a.over {
				s.fail("L4", "the %s at %d still waits for %s, which has to move %v", c.Verb(), c.At, a.name, effect.Moving)
			}
		}
	}
}
