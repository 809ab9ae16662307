package member

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// applyStalls pins the stalled keys in a Join and removes the withdrawn interests. The plan does not
// count pinned keys towards a maximum, so each one lowers the maximum of its interest.
func (m *Member) applyStalls(c *joinContent) {
	want := &m.claims.want
	if len(want.Stalled) == 0 && len(want.Withdrawn) == 0 {
		return
	}
	pins := make([]int32, len(want.Interests))
	for _, k := range m.stalledKeys() {
		if i, ok := m.wants(k); ok && m.owns(k) {
			c.pinned = append(c.pinned, k)
			pins[i]++
		}
	}
	c.interests = nil
	for i, interest := range want.Interests {
		if interest.Max > 0 && pins[i] > 0 {
			if interest.Max -= pins[i]; interest.Max < smallestClaim(interest) {
				continue
			}
		}
		if !slices.Contains(want.Withdrawn, i) {
			c.interests = append(c.interests, interest)
		}
	}
}

// ClearMarks writes our Join again, which removes our unfit marks.
func (m *Member) ClearMarks(now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	if m.stage == joined {
		m.join.repeat, m.claims.stale = true, true
	}
	return m.advance(now)
}

// OthersSubscribe reports whether another live member subscribes to one of the topics.
func (m *Member) OthersSubscribe(topics []string) bool {
	listed := func(t lease.TopicInterest) bool { return slices.Contains(topics, t.Topic) }
	for in := range m.world().Instances() {
		for _, interest := range in.Interests {
			if m.isLive(in.ID) && slices.ContainsFunc(interest.Topics, listed) {
				return true
			}
		}
	}
	return false
}
