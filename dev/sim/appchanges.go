package sim

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// injectAppChange changes an application's subscriptions, claims, offsets or behaviour, or one of its data topics.
func (s *simulation) injectAppChange(k faultKind) bool {
	switch k {
	case growTopicFault:
		return s.growTopic()
	case recreateTopicFault:
		t := s.pick(s.topics)
		t.id = s.randomID()
		return true
	}
	a := s.someAgent()
	if a == nil {
		return false
	}
	switch k {
	case subscriptionFault:
		a.config.wanted.Interests = s.newInterests()
		if s.chance(0.1) {
			a.config.wanted.Interests = nil
		}
		a.updateWanted()
	case manualClaimFault:
		return a.claimManually()
	case keepFault:
		return a.keep()
	case hangFault:
		return a.hang()
	case stallFault:
		t := s.pick(s.topics)
		key := lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}
		if s.whole {
			key.Partition = lease.WholeTopic
		}
		a.config.stallsOn[key] = true
		for _, c := range a.claims {
			if c.key == key {
				c.stuck, c.stuckAt = true, s.now+s.between(0, s.commitEvery)
			}
		}
	case seekFault, seekFreeFault, seekTopicFault:
		return a.seek(k)
	}
	return true
}

func (s *simulation) growTopic() bool {
	t := s.pick(s.topics)
	if int(t.count) >= len(t.parts) {
		return false
	}
	t.count++
	for _, p := range s.procs {
		for i := range p.configs {
			cfg := &p.configs[i]
			s.expectAppChangeBy(s.now + s.ttl)
			s.after(s.between(0, s.ttl), func() {
				cfg.wanted.Interests = s.withCurrentCounts(cfg.wanted.Interests)
				p.configChanged(cfg)
			})
		}
	}
	return true
}

// withCurrentCounts returns a copy of the subscriptions with the topics' current partition counts. The
// original is left unchanged, because a member may still use it.
func (s *simulation) withCurrentCounts(interests []lease.Interest) []lease.Interest {
	interests = slices.Clone(interests)
	for i := range interests {
		topics := slices.Clone(interests[i].Topics)
		for j := range topics {
			topics[j].Partitions = s.data[topics[j].Topic].count
		}
		interests[i].Topics = topics
	}
	return interests
}

// claimManually claims one or two partitions manually, and gives them up later.
func (a *agent) claimManually() bool {
	s, config := a.sim, a.config
	if len(config.wanted.Pinned) > 0 {
		return false
	}
	t := s.pick(s.topics)
	for n := 1 + s.rng.IntN(2); n > 0; n-- {
		k := lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}
		if s.whole && !s.mixed {
			k.Partition = lease.WholeTopic
		}
		config.wanted.Pinned = append(config.wanted.Pinned, k)
	}
	a.updateWanted()
	s.expectAppChangeBy(s.now + 4*s.ttl)
	s.after(s.between(s.ttl, 4*s.ttl), func() {
		config.wanted.Pinned = nil
		a.updateWantedSoon()
	})
	return true
}

// updateWantedSoon passes changed subscriptions and manual claims to the simulated Marshaler that has
// this configuration. If the process has restarted, that is a's replacement.
func (a *agent) updateWantedSoon() { a.p.configChanged(a.config) }

func (p *process) configChanged(config *agentConfig) {
	p.dispatch(p.run, func() {
		for _, a := range slices.Clone(p.agents) {
			if a.config == config && !a.stopped && !a.leaving {
				a.updateWanted()
			}
		}
	})
}

// keep simulates Terminate(false) on the agent's consumers, which come back later. Their partitions
// stay leased but unread for a grace period.
func (a *agent) keep() bool {
	s, config := a.sim, a.config
	if len(config.wanted.Kept) > 0 || len(a.claims) == 0 {
		return false
	}
	for _, c := range a.claims {
		config.wanted.Kept = append(config.wanted.Kept, c.key)
	}
	interests := config.wanted.Interests
	config.wanted.Interests = nil
	grace := s.between(s.ttl, 3*s.ttl)
	config.wanted.KeptUntil = a.p.nowClocks().Mono + grace
	a.updateWanted()
	back := s.between(grace/4, grace*3/2)
	s.expectAppChangeBy(s.now + back)
	s.after(back, func() {
		config.wanted.Interests, config.wanted.Kept = s.withCurrentCounts(interests), nil
		a.updateWantedSoon()
	})
	return true
}

// seek writes a Seek, either as the partition's owner or as any member.
func (a *agent) seek(k faultKind) bool {
	s := a.sim
	now := a.p.nowClocks()
	t := s.pick(s.topics)
	key := lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}
	switch {
	case k == seekTopicFault:
		key.Partition = lease.WholeTopic
	case k == seekFault && len(a.claims) > 0:
		c := s.pick(a.claims)
		if !c.started || c.unread || c.drainReported {
			return false
		}
		r := s.pick(c.parts)
		next := max(0, r.win.Position()+s.rng.Int64N(20)-10)
		a.handle(a.m.Seek(r.part.key, r.topicID, next, c.epoch, now))
		return true
	case k == seekFault:
		return false
	}
	if s.restores() && k != seekTopicFault && s.chance(0.5) {
		a.handle(a.m.Restore(key, t.id, s.rng.Int64N(30), now))
		return true
	}
	a.handle(a.m.Seek(key, t.id, s.rng.Int64N(30), lease.NoEpoch, now))
	return true
}
