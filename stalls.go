package marshal

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/consume/stalls"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/run"
	"github.com/kafka-marshal/marshal/internal/window"
)

// monitorHost is a Consumer as a stalls.Host.
type monitorHost Consumer

func (h *monitorHost) Stalled(p *stalls.Partition, s stalls.Stall) {
	h.m.emit(logrus.WarnLevel, stallEvent(p, s))
}
func (h *monitorHost) Clear(key string) { h.health.Clear(key) }
func (h *monitorHost) Warn(text string) { h.m.cluster.logger.Warn(h.m.fields(), "marshal: "+text) }

func (h *monitorHost) Report(key string, p *stalls.Partition, s stalls.Stall) {
	(*Consumer)(h).reportProblem(key, h.options.CommitInterval, stallEvent(p, s))
}

func (h *monitorHost) Group() (g stalls.Group) {
	w := h.m.group.Log().World()
	for _, topic := range h.topicSet.Names() {
		for p := range w.Partitions(topic) {
			progress, _ := w.Progress(topic, p)
			g.Offsets += progress.Next
		}
	}
	for in := range w.Instances() {
		if in.ID != h.m.instance && w.HeldCount(in.ID) > 0 {
			if g.OthersIdle = in.Load.Lag == 0; !g.OthersIdle {
				break
			}
		}
	}
	return g
}

func stallEvent(p *stalls.Partition, s stalls.Stall) Event {
	e := p.Owner.(monitorOwner).event(ClaimStalled, s.Text)
	if e.Offset, e.Err = s.Offset, s.Err; s.Age > 0 {
		e.Time = time.Now().Add(-s.Age)
	}
	return e
}

// monitorOwner is a partition as a stalls.Owner.
type monitorOwner struct{ *partition }

func (o monitorOwner) Deliveries() stalls.Deliveries { return o.deliveries() }
func (o monitorOwner) GroupPaused() bool             { return o.groupPaused.Load() }
func (o monitorOwner) PausedLocally() bool           { return o.pausedLocally() }

func (o monitorOwner) SecondSince() time.Duration {
	d := o.claim.lockDispatcher()
	defer d.mu.Unlock()
	return o.ages.Of(o.buffer.SecondPending()).At
}

func (o monitorOwner) LastHeld(by time.Duration) (window.Delivery, bool) {
	d := o.claim.lockDispatcher()
	defer d.mu.Unlock()
	offset, found := o.buffer.LastPending(d.delivery.deliveries(o.partition).Held, o.ages.LastBy(by))
	return o.ages.Of(offset), found
}

func (o monitorOwner) Ignored() (delivered int64, waiting bool) {
	d := o.claim.lockDispatcher()
	defer d.mu.Unlock()
	delivered, waiting = d.delivery.ignored(o.partition)
	return delivered, waiting && d.waiters.Load() == 0 && o.Open() && o.claim.m.leaseValid()
}

func monitored(parts []*partition) []*stalls.Partition {
	all := make([]*stalls.Partition, len(parts))
	for i, p := range parts {
		all[i] = &p.monitor
	}
	return all
}

// watchProgress checks for stalled partitions and updates their conditions. Only the loop calls it.
func (c *Consumer) watchProgress() {
	now, parts := c.m.cluster.clock.Mono(), c.startedPartitions()
	c.monitor.Check(monitored(parts), c.runner.Load() != nil, now)
	if c.monitor.ConditionsDue(now) {
		known := slices.Concat(c.unstarted(len(parts), now), hookConditions(parts, now), c.fetchFailures(parts, now), c.runFailures(now))
		c.monitor.UpdateConditions(monitored(parts), known, now, time.Now())
		c.m.conditionsChecked = true
	}
}

// fetchFailures returns the conditions of the partitions that cannot be fetched.
func (c *Consumer) fetchFailures(parts []*partition, now time.Duration) (found []stalls.Found) {
	lasting := c.health.Lasting(time.Now())
	if len(lasting) == 0 {
		return nil
	}
	failed := map[lease.Key]*PartitionError{}
	for _, err := range lasting {
		if e, ok := errors.AsType[*PartitionError](err); ok {
			failed[lease.Key{Topic: e.Topic, Partition: e.Partition}] = e
		}
	}
	unreachable := c.fetcher.Unreachable()
	for _, p := range parts {
		condition := extension.Condition{Kind: extension.ConditionFailed, Offset: p.position(), Reason: unreachable[&p.buffer]}
		if e := failed[p.key()]; e != nil {
			condition.Offset, condition.Reason = e.Offset, fetch.PublicFailure(e.Err, p.position())
		}
		if condition.Reason != "" && !p.ended() {
			found = append(found, p.monitor.Condition(now-problems.LastsAfter, condition))
		}
	}
	return found
}

// runFailures returns the conditions that Run has found, the most important first.
func (c *Consumer) runFailures(now time.Duration) (found []stalls.Found) {
	r := c.runner.Load()
	if r == nil {
		return nil
	}
	var retries []stalls.Found
	for _, t := range r.Troubles(now) {
		switch p := partitionOf(t.Partition); {
		case p.ended():
		case t.KeyingAt != 0 && now-t.KeyingAt >= extension.MinStall:
			condition := extension.Condition{Kind: extension.ConditionStalled, Offset: p.position(), Reason: "the key function has not returned"}
			found = append(found, p.monitor.Condition(t.KeyingAt, condition))
		case t.Failing > 0 && !(t.Retrying() && p.paused.Load()):
			if condition, since := t.Condition(); condition.Kind == extension.ConditionRetrying {
				retries = append(retries, p.monitor.Condition(since, condition))
			} else {
				found = append(found, p.monitor.Condition(since, condition))
			}
		}
	}
	convert := func(findings []run.Finding[Message]) (found []stalls.Found) {
		for _, f := range findings {
			found = append(found, partitionOf(f.Partition).monitor.Condition(now, f.Condition))
		}
		return found
	}
	letters, waits := r.Findings(now)
	return slices.Concat(found, convert(letters), retries, convert(waits))
}

// unstarted returns the conditions of the claimed partitions that are not among the started ones.
func (c *Consumer) unstarted(started int, now time.Duration) (found []stalls.Found) {
	c.m.group.mu.Lock()
	allStarted := len(c.claims) == started && !c.options.ClaimEntireTopic && c.pins == nil
	c.m.group.mu.Unlock()
	if allStarted {
		return nil
	}
	for _, cl := range c.running() {
		count, _, reason := c.startObstacle(cl)
		first, last := cl.key.Partition, cl.key.Partition
		if cl.key.Partition == lease.WholeTopic {
			first, last = 0, max(count-1, 0)
		}
		for id := last; id >= first; id-- {
			if key := (lease.Key{Topic: cl.key.Topic, Partition: id}); !cl.has(id) {
				condition := extension.Condition{Key: key, Epoch: cl.epoch, Kind: extension.ConditionNotStarted, Offset: -1, Reason: reason}
				found = append(found, stalls.Found{Condition: condition, Began: now})
			}
		}
	}
	return found
}

// conditionReport encodes the conditions that have lasted long enough. Only the loop calls it.
func conditionReport(consumers []*Consumer) extension.ConditionReport {
	var lasting []extension.Condition
	for _, c := range consumers {
		lasting = append(lasting, c.monitor.Conditions()...)
	}
	if len(consumers) > 0 {
		lasting = append(lasting, consumers[0].m.passedBack()...)
	}
	return extension.NewConditionReport(lasting)
}

// publishConditions writes the member's report if that is due. The caller holds the group lock.
func (m *Marshaler) publishConditions(now time.Duration) {
	if d, due := m.conditionPublisher.Next(m.group.Log().Extension(), m.instance, m.conditions, now); due {
		m.publishDirectives(d)
	}
}

// passedBack returns the conditions of the partitions whose handover waits because they came back, and
// logs a wait that has begun since the last call. Only the loop calls it.
func (m *Marshaler) passedBack() []extension.Condition {
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	if m.member == nil {
		return nil
	}
	if n, ok := m.member.TakePassNotice(); ok {
		text := fmt.Sprintf("still reading %s/%d, which is assigned to %s: %s; if this continues, run the same release with the same options on all workers",
			n.Key.Topic, max(n.Key.Partition, 0), m.nameOf(n.Other), member.DescribeReturns(n.Returns, n.Wait))
		m.emit(logrus.WarnLevel, Event{Kind: Trouble, Topic: n.Key.Topic, Partition: n.Key.Partition, Text: text})
	}
	return m.member.PassedBack()
}

// handleStalls enforces StallTimeout. Called by the loop with the group's lock held.
func (m *Marshaler) handleStalls(now time.Duration) {
	if m.member == nil {
		return
	}
	var pinned []lease.Key
	var givenUp []*claim
	changed, clearMarks := false, false
	for _, c := range m.consumers {
		if c.options.StallTimeout == 0 || c.phase != consuming {
			continue
		}
		changed = c.checkHang(now) || changed
		releasing := false
		for cl := range c.claims {
			releasing = releasing || cl.givenUp
			if f := m.reviewStall(cl, now); f.GivesUp() {
				givenUp = append(givenUp, cl)
			} else if f.Pins() {
				pinned = append(pinned, cl.key)
			}
		}
		clearMarks = !releasing && c.monitor.ClearsMarks(now) || clearMarks
	}
	slices.SortFunc(pinned, lease.CompareKeys)
	if changed || !slices.Equal(pinned, m.stalled) {
		m.stalled = pinned
		m.updateSubscriptions()
	}
	if clearMarks && m.member != nil {
		m.handle(m.member.ClearMarks(m.cluster.clock.Now()))
	}
	for _, cl := range givenUp {
		if m.member != nil {
			m.handle(m.member.ReleaseStalled(cl.key, cl.epoch, m.cluster.clock.Now()))
			cl.givenUp = cl.draining.Load()
		}
	}
}

// checkHang withdraws or restores the consumer's subscription, and reports whether it did either.
// Called by the loop with the group's lock held.
func (c *Consumer) checkHang(now time.Duration) bool {
	m, d := c.m, c.dispatcher
	facts := func() stalls.HangFacts {
		f := stalls.HangFacts{Others: m.member.OthersSubscribe(c.topicSet.Names()), Channel: d.pumping.Load()}
		for cl := range c.claims {
			f.Draining = f.Draining || cl.draining.Load()
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if f.Offered = len(d.channel) > 0; f.Offered {
			f.Waited = now - d.filledAt
		}
		return f
	}
	if !c.monitor.CheckHang(facts, now) {
		return false
	}
	if topics := strings.Join(c.topicSet.Names(), ", "); c.monitor.Withdrawn() {
		m.cluster.logger.Warn(m.fields(), fmt.Sprintf("marshal: the application has not polled or committed for StallTimeout (%v): "+
			"releasing its partitions of %s until it does", c.options.StallTimeout, topics))
	} else {
		m.cluster.logger.Info(m.fields(), "marshal: accepting partitions of "+topics+" again")
	}
	return true
}

// reviewStall gathers the facts about a claim and reports a timeout. Called by the loop with the group's
// lock held.
func (m *Marshaler) reviewStall(cl *claim, now time.Duration) stalls.ClaimFacts {
	draining, watch := cl.draining.Load(), cl.consumer.monitor
	if cl.givenUp || cl.skipDrain || !cl.open.Load() && !draining { // it is leaving anyway
		return stalls.ClaimFacts{}
	}
	p, f := watch.Deciding(monitored(cl.partitions()), m.movedAt, draining && now >= cl.drainDeadline)
	if p == nil {
		return f
	}
	if f.Draining, f.Withdrawn = draining, watch.Withdrawn(); !f.TimedOut {
		return f
	}
	to := m.member.StallSuccessor(cl.key)
	if f.Successor = !to.IsZero(); !f.GivesUp() {
		watch.ReportKept(p, f, now)
		return f
	}
	watch.GaveUp(now)
	e := stallEvent(p, watch.Timeout(p, "releasing the partition to "+m.nameOf(to), now))
	e.Kind, e.Err, e.Instance = ClaimGivenUp, nil, to.String()
	if i := m.group.Log().World().Instance(to); i != nil {
		e.Client = i.Client
	}
	m.emit(logrus.WarnLevel, e)
	return f
}
