package marshal

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// This file connects the two options that change the assignment: BalanceByLoad and CoPartition.

// minLoadInterval keeps samples long enough to mean something when heartbeats are frequent.
const minLoadInterval = 250 * time.Millisecond

// loadReporter measures and publishes the load of a consumer with BalanceByLoad.
type loadReporter struct {
	consumer *Consumer
	interval time.Duration
	meters   map[*partition]*extension.LoadMeter
	fallback string // the last one reported
}

// reportLoad runs until ctx ends.
func (c *Consumer) reportLoad(ctx context.Context) {
	r := loadReporter{consumer: c, interval: max(2*c.m.cluster.settings.heartbeat, minLoadInterval)}
	timer := time.NewTimer(r.interval / 4)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		parts := c.startedPartitions()
		slices.SortFunc(parts, func(a, b *partition) int { return lease.CompareKeys(a.key(), b.key()) })
		r.publish(parts, r.read(ctx, parts))
		timer.Reset(r.interval)
	}
}

// read returns the counters of the partitions whose leaders respond. It asks for the end offsets,
// because fetch responses stop bringing them once a saturated member's buffers are full.
// Fetcher.ReadEnds would not do: with ReadCommitted, an open transaction hides arrivals from it.
func (r *loadReporter) read(ctx context.Context, parts []*partition) map[*partition]extension.LoadReading {
	c := r.consumer
	ctx, cancel := context.WithTimeout(ctx, max(r.interval, callLimit))
	defer cancel()
	queries := make([]kafka.OffsetQuery, len(parts))
	for i, p := range parts {
		queries[i] = kafka.OffsetQuery{Topic: p.topic, Partition: p.id, At: sarama.OffsetNewest}
	}
	readings := make(map[*partition]extension.LoadReading, len(parts))
	at := c.m.cluster.clock.Mono() // before the request, whose end one slow broker would delay
	failing := map[*partition]bool{}
	for _, t := range c.runTroubles(at) {
		failing[partitionOf(t.Partition)] = t.Failing > 0
	}
	for i, end := range c.m.cluster.client.Offsets(ctx, queries) {
		if end.Err != nil { // the fetcher's watchdog reports leaders that fail
			continue
		}
		p := parts[i]
		var cost extension.HandlerCost
		if runner := c.runner.Load(); runner != nil {
			cost = runner.Cost(&p.run)
		}
		readings[p] = extension.LoadReading{
			At: at, End: end.Offset, Position: p.position(), Cost: cost, Paused: p.paused.Load() || failing[p],
		}
	}
	return readings
}

// publish feeds the meters and passes their figures to the member.
func (r *loadReporter) publish(parts []*partition, readings map[*partition]extension.LoadReading) {
	m := r.consumer.m
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	if m.member == nil || !m.group.Live() || r.consumer.phase != consuming {
		return
	}
	ext := m.group.Log().Extension()
	meters := make(map[*partition]*extension.LoadMeter, len(parts))
	var loads []extension.PartitionLoad
	for _, p := range parts {
		meter := r.meters[p]
		if reading, ok := readings[p]; ok && meter != nil {
			loads = append(loads, extension.PartitionLoad{Key: p.key(), LoadFigure: meter.Measure(reading)})
		} else if ok {
			previous, _ := ext.Load(p.key())
			meter = extension.NewLoadMeter(reading, previous)
		}
		meters[p] = meter
	}
	r.meters = meters
	m.member.ReportLoad(ext.LoadReport(m.instance, loads))
	r.reportFallback(m.group.planner.PlanWith(m.group.Log().World(), ext))
}

// reportFallback emits an event when another member turns balancing by load off, and when that ends.
func (r *loadReporter) reportFallback(plan *policy.Plan) {
	c, text := r.consumer, ""
	for _, f := range plan.LoadFallbacks() {
		if slices.ContainsFunc(f.Topics, c.topicSet.Subscribes) {
			text = lease.Printable(f.Text)
		}
	}
	switch text {
	case r.fallback:
	case "":
		c.m.emit(logrus.InfoLevel, Event{Kind: BalancingChanged, Text: "BalanceByLoad is on again"})
	default:
		c.m.emit(logrus.WarnLevel, Event{Kind: BalancingChanged, Text: text})
	}
	r.fallback = text
}

// addLoad fills in the figures and notices of BalanceByLoad.
func (s *State) addLoad(ext *extension.State, plan *policy.Plan) {
	for _, f := range plan.LoadFallbacks() {
		s.Notices = append(s.Notices, f.Text)
	}
	for i := range s.Keys {
		k := &s.Keys[i]
		for n := range max(len(k.Parts), 1) {
			f, _ := ext.Load(lease.Key{Topic: k.Topic, Partition: max(k.Partition, int32(n))})
			k.Rate += f.PerSecond()
			k.Busy += f.Busy()
		}
	}
}

// checkCoPartition returns an error if a new consumer's topics cannot form sets. It leaves out the
// matches of TopicPattern, so that creating a topic cannot keep workers from starting.
func (c *Consumer) checkCoPartition(topics []string) error {
	if !c.options.CoPartition {
		return nil
	}
	if limit := c.options.MaximumClaims; limit > 0 && limit < len(topics) {
		return fmt.Errorf("marshal: MaximumClaims is %d, but CoPartition needs room for one partition of each of %d topics", limit, len(topics))
	}
	first, count := "", 0
	for _, topic := range topics {
		switch n := len(c.topicSet.Topic(topic).Partitions); {
		case count == 0:
			first, count = topic, n
		case n > 0 && n != count:
			return fmt.Errorf("marshal: CoPartition needs equal partition counts, but %s has %d and %s has %d", first, count, topic, n)
		}
	}
	return nil
}

// watchSets reports what keeps the consumer's topics from being co-partitioned, and when that ends.
// The loop calls it with the group's lock held.
func (c *Consumer) watchSets() {
	m := c.m
	if m.member == nil || c.phase != consuming {
		return
	}
	found := m.member.SetProblems()
	i := slices.IndexFunc(found, func(p policy.SetProblem) bool {
		return (c.options.CoPartition || p.Member == m.instance) && slices.ContainsFunc(p.Topics, c.topicSet.Subscribes)
	})
	if i < 0 && c.setProblemSince.IsZero() || !m.leaseValid() {
		return
	}
	const key = "co-partitioning"
	now := time.Now()
	if i < 0 {
		if c.health.Get(key, now) != nil && c.options.CoPartition {
			m.emit(logrus.InfoLevel, Event{Kind: BalancingChanged, Text: "co-partitioning is on again"})
		}
		c.health.Clear(key)
		c.setProblemSince = time.Time{}
		return
	}
	if c.setProblemSince.IsZero() {
		c.setProblemSince = now
	}
	p := found[i]
	if p.MayPass() && now.Sub(c.setProblemSince) < problems.LastsAfter {
		return
	}
	w := m.group.Log().World()
	e := Event{Kind: BalancingChanged, Text: describeSetProblem(w, p)}
	if in := w.Instance(p.Member); in != nil {
		e.Client, e.Instance = in.Client, in.ID.String()
	}
	if c.health.Remind(key, e.problem(), now) {
		m.emit(logrus.WarnLevel, e)
	}
}

func describeSetProblem(w *lease.World, p policy.SetProblem) string {
	return p.Describe("member " + w.NameOf(p.Member))
}

// addSets adds the problems of co-partitioned topics, and marks the partitions of incomplete sets.
func (s *State) addSets(w *lease.World, plan *policy.Plan) {
	for _, p := range plan.SetProblems() {
		s.Notices = append(s.Notices, describeSetProblem(w, p))
	}
	for i := range s.Keys {
		k := &s.Keys[i]
		if (k.Why == "" || k.Instance == "") && plan.Incomplete(lease.Key{Topic: k.Topic, Partition: k.Partition}) {
			k.Why = "waits until one member owns this partition of all co-partitioned topics"
		}
	}
}
