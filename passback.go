package marshal

import (
	"fmt"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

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
