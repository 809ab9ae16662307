package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestPartitionThatKeepsReturningAfterHandoversIsLoggedAndReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		collect(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
		admin, old := b.admin(), b.NewFakeMember(1)
		old.TTL = lease.MaxTTL
		old.Join("old", lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 4}}})

		reported, released := false, map[int32]int64{}
		for deadline := time.Now().Add(patience); !reported && time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
			old.Heartbeat()
			for _, k := range m.State().Keys {
				if k.Client == "old" && k.Epoch > released[k.Partition] { // the fake member releases the partition, so member a claims it again
					old.ReleaseAt(lease.Key{Topic: k.Topic, Partition: k.Partition}, k.Epoch, 0)
					released[k.Partition] = k.Epoch
				}
			}
			s, err := admin.State(t.Context(), testGroup)
			assert.NoError(t, err)
			for _, p := range s.Problems {
				reported = reported || p.Code == "passed_back"
			}
		}
		assert.True(t, reported)
		assert.True(t, seen.Has("warning", "after a handover, so the next one waits"))
	})
}
