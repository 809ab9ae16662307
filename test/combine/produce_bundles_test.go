package combine

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// A worker collects the outputs of many messages of a busy partition in a bundle (see
// internal/run/output). When anything goes wrong, it must split the bundle and treat each message
// separately.

const busyMessages, busyKeys = 3000, 500

func TestOutputsOfABusyPartitionSurviveEachProduceFault(t *testing.T) {
	for _, m := range rounds.First(3, ambiguousFaults()) {
		withAndWithoutExactlyOnce(t, m.String(), 1, func(t *testing.T, s *fixture) {
			must(t, s.k.CreateTopic("wide", 6, nil))
			s.put(0, busyMessages, cycle(busyKeys))
			m.count, m.partly = 3, true
			end := s.gateway.addFault(m)
			s.startCopying("wide", 0)
			s.awaitCommit(busyMessages, 10*time.Minute)
			end()
			time.Sleep(m.delay)
			assert.Equal(t, onceEach(busyMessages, cycle(busyKeys)), s.outputs("wide"))
		}, testutil.WithBrokers(2))
	}
}

func TestARefusedOutputOfABusyPartitionBlocksOnlyItsKey(t *testing.T) {
	const bad = 1700
	withAndWithoutExactlyOnce(t, "skipped", 1, func(t *testing.T, s *fixture) {
		s.gateway.refuseBatches(kerr.InvalidRecord, func(b batch) bool {
			return b.contains(func(r *kgo.Record) bool { return bytes.HasPrefix(r.Value, []byte("1700 ")) })
		})
		s.put(0, busyMessages, cycle(busyKeys))
		p := s.start("a", s.perMessage(func(m *marshal.Message) error {
			if m.Offset%7 == 0 { // a message without outputs must still wait for earlier messages of its key
				return nil
			}
			return m.Emit(outputOf(m, "out", 0))
		}))
		due := onceEach(busyMessages, cycle(busyKeys))
		for offset := 0; offset < busyMessages; offset += 7 {
			due = due.without(offset)
		}
		time.Sleep(10 * time.Second)
		assert.Equal(t, due.blockedAt(bad), s.outputs("out"))
		assert.EqualValues(t, bad, s.committed(0))
		s.assertReported(p, bad)
		s.skip(bad)
		s.awaitCommit(busyMessages, time.Minute)
		assert.Equal(t, due.without(bad), s.outputs("out"))
	})
}

// The input partition is busy, and the outputs of a tenth of its keys go to a leader that never responds.
func TestAnUnresponsiveLeaderDoesNotDelayOutputsToOtherLeaders(t *testing.T) {
	withGateway(t, 1, false, func(t *testing.T, s *fixture) {
		k := s.k.Kfake()
		s.admin() // creates the coordination topic
		must(t, s.k.CreateTopic("silent", 1, nil))
		for topic, broker := range map[string]int32{"silent": 1, "out": 0, marshal.MarshalTopic: 0} {
			for partition := range int32(len(k.PartitionInfos(topic))) {
				must(t, k.MoveTopicPartition(topic, partition, broker))
			}
		}
		s.put(0, busyMessages, cycle(busyKeys))
		k.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return nil, nil, k.CurrentNode() == 1 // no response
		})
		p := s.start("a", s.perMessage(func(m *marshal.Message) error {
			if m.Offset%busyKeys%10 == 0 {
				return m.Emit(outputOf(m, "silent", 0))
			}
			return m.Emit(outputOf(m, "out", 0))
		}))
		require.True(t, within(10*time.Second, func() bool { return p.c.Stats().Handled == busyMessages }))
		time.Sleep(time.Second)
		assert.EqualValues(t, busyMessages*9/10, p.c.Stats().Emitted)
	}, testutil.WithBrokers(2))
}
