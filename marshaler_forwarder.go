package marshal

import (
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/protocol/withdraw"
)

// serviceDown is the key of the problem of a forwarder that cannot connect to its service.
const serviceDown = "service down"

// forwarderGroup returns the group as package withdraw sees it. The caller holds the group's lock.
func (m *Marshaler) forwarderGroup() withdraw.Group {
	return withdraw.Group{World: m.group.Log().World(), Extension: m.group.Log().Extension(), Self: m.instance}
}

// followService adapts the subscription of "marshal forward" to the state of its service. Called by the loop with
// the group's lock held.
func (m *Marshaler) followService(now time.Duration) {
	if m.forwarder == nil || m.member == nil || len(m.consumers) == 0 || !m.group.Live() {
		return
	}
	c, group, before := m.consumers[0], m.forwarderGroup(), m.forwarder.Stance()
	service, running := c.runner.Load().Service(group.OthersAreDown())
	if !running || c.phase != consuming {
		return
	}
	if m.forwarder.Review(service, c.topicSet.Names(), group, now) {
		m.updateSubscriptions()
	}
	stance := m.forwarder.Stance()
	if stance != before {
		c.reporter().Clear(serviceDown) // so that the change is logged at once
	}
	if stance != withdraw.Working {
		c.reporter().Remind(serviceDown, event.Failure(time.Now(), stance.Consequence(), service.Err))
	} else if before > withdraw.Working {
		c.reporter().Log(logrus.InfoLevel, "connected to the service; this forwarder takes its share of the partitions")
	}
}
