package secure

import (
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Run runs the suite as subtests of t. The subtests cover normal consumption, rejected connections,
// credentials that change while a worker runs, and missing ACLs. Each test calls open to get
// brokers with the kind of listener that it needs. Run does not include [Renewals].
func Run(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	t.Run("flow", func(t *testing.T) { testConsumption(t, open) })
	t.Run("refused", func(t *testing.T) { testRejections(t, open) })
	t.Run("midlife", func(t *testing.T) { testCredentialChanges(t, open) })
	t.Run("rights", func(t *testing.T) { testACLs(t, open) })
}

// testConsumption checks that a group consumes, commits and hands partitions over on each kind of connection.
func testConsumption(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	for _, c := range []struct {
		kind      Kind
		mechanism sarama.SASLMechanism
	}{
		{TLS, ""}, {MutualTLS, ""}, {SASL, sarama.SASLTypePlaintext}, {SASL, sarama.SASLTypeSCRAMSHA256}, {SASL, sarama.SASLTypeSCRAMSHA512},
		{SASLTLS, sarama.SASLTypePlaintext}, {SASLTLS, sarama.SASLTypeSCRAMSHA256}, {SASLTLS, sarama.SASLTypeSCRAMSHA512},
	} {
		t.Run(string(c.kind)+" "+string(c.mechanism), func(t *testing.T) {
			l := newFixture(t, open, c.kind)
			credentials := login{}
			if c.mechanism != "" {
				credentials = loginAs(c.mechanism, Worker)
			}
			topic, group := l.newTopicAndGroup(4)
			l.produce(topic, 4, 5)
			a := l.mustJoin("a", group, credentials).consume(topic)
			eventually(t, "a should read all messages", func() bool { return a.count() == 20 })
			b := l.mustJoin("b", group, credentials).consume(topic)
			eventually(t, "each worker should own two partitions", func() bool { return a.owned() == 2 && b.owned() == 2 })
			a.end()
			eventually(t, "b should own all partitions", func() bool { return b.owned() == 4 })
			l.produce(topic, 4, 5)
			eventually(t, "b should read the new messages", func() bool { return b.count() >= 20 })
			b.end()
			assert.Equal(t, 40, a.count()+b.count(), "no message should be delivered twice")
			l.committed(group, topic, 4, 10)
		})
	}
}

// owned returns the number of partitions that the process owns.
func (p *process) owned() int {
	n := 0
	for _, k := range p.m.State().Keys {
		if k.Instance != "" && k.Client == p.m.ClientID() {
			n++
		}
	}
	return n
}

// committed waits until the group's committed offset of each partition equals next.
func (l *fixture) committed(group, topic string, partitions int32, next int64) {
	l.t.Helper()
	all := make([]int32, partitions)
	for i := range all {
		all[i] = int32(i)
	}
	require.Eventually(l.t, func() bool {
		r, err := l.admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: all})
		if err != nil {
			return false
		}
		for _, id := range all {
			if b := r.GetBlock(topic, id); b == nil || b.Offset != next {
				return false
			}
		}
		return true
	}, patience, 100*time.Millisecond, "committed offsets of %s", topic)
}
