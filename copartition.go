package marshal

import (
	"fmt"
	"slices"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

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
