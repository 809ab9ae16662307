package start

import (
	"fmt"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// standbyInterval is how often a worker that stands by asks whether the consumer group has left.
const standbyInterval = 500 * time.Millisecond

// setStandby notes the topics that a consumer group still reads, each with one of its members.
func (c *Starter) setStandby(standby map[string]string) {
	for topic, member := range standby {
		if c.notices.Allow("standby on "+topic, time.Now()) {
			c.config.Reporter.Emit(logrus.WarnLevel, event.Event{Kind: event.Trouble, Topic: topic, Partition: lease.WholeTopic, Text: StandbyReason(topic, member)})
		}
	}
	for topic := range c.standby {
		if standby[topic] == "" {
			c.config.Reporter.Log(logrus.InfoLevel, "no longer standing by on topic "+topic)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.standby = standby
}

// Standby names a member of the consumer group that keeps a topic from starting, or returns "".
func (c *Starter) Standby(topic string) (member string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.standby[topic]
}

// StandbyReason explains a result of Standby.
func StandbyReason(topic, member string) string {
	return fmt.Sprintf("standing by until the consumer group with this group id has left topic %s; one of its members is %s", topic, member)
}
