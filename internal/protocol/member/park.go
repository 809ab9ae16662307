package member

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// parkedKeys returns the keys that are parked for our client ID and that we may claim now. An
// ordinary Claim is enough to get them. Once the world state has our subscriptions, we claim them
// all together, including those that no consumer subscribes to yet (see reclaimWait). They are
// claimed in the form that we subscribe to, so parked partitions can become a whole topic.
func (m *Member) parkedKeys() []lease.Key {
	if len(m.claims.want.Interests) == 0 || !m.joinIsCurrent() {
		return nil
	}
	var keys []lease.Key
	chosen := map[lease.Key]bool{}
	for _, k := range m.claims.plan.Parked(m.cfg.Instance) {
		chosen[k] = true
		if m.mayClaim(k) {
			keys = append(keys, k)
		}
	}
	covered := func(k lease.Key) bool {
		if k.Partition != lease.WholeTopic {
			return chosen[k] || chosen[lease.Key{Topic: k.Topic, Partition: lease.WholeTopic}]
		}
		return slices.ContainsFunc(keys, func(o lease.Key) bool { return o.Topic == k.Topic })
	}
	for _, p := range m.detector.peers {
		if !p.parked || p.client != m.cfg.Client {
			continue
		}
		for k := range m.world().HeldBy(p.id) {
			if !covered(k) && m.mayClaim(k) {
				keys = append(keys, k)
			}
		}
	}
	return keys
}

// updateKept updates which keys are held without being read. Those of a consumer that called
// Terminate(false) are kept for its RestartGrace. Reclaimed keys that no consumer subscribes to are
// kept until reclaimWait has passed.
func (m *Member) updateKept() {
	c := &m.claims
	clear(c.kept)
	if m.now < c.want.KeptUntil {
		for _, k := range c.want.Kept {
			if l, ok := m.world().Lease(k); ok && l.Instance == m.cfg.Instance {
				c.kept[k] = true
			}
		}
		if len(c.kept) > 0 {
			m.reconcileAt(c.want.KeptUntil)
		}
	}
	switch {
	case len(c.reclaimed) == 0:
	case !m.reclaimOpen():
		clear(c.reclaimed)
	case c.firstSubscribed != Never:
		m.reconcileAt(c.firstSubscribed + reclaimWait)
	}
}
