package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestGroupWideOutageEvictsNoMember(t *testing.T) {
	for name, outage := range map[string]func(b *testEnv) (hits func() int, end func()){
		"the network": func(b *testEnv) (func() int, func()) {
			f := b.Faults().Add(testutil.Fault{Client: "*", Do: testutil.Cut})
			return f.Hits, f.Remove
		},
		"the shard's leader": func(b *testEnv) (func() int, func()) {
			shard := []int32{lease.ShardOf(testGroup)}
			h := b.Fault(
				kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: marshal.MarshalTopic, Partitions: shard, Err: kerr.LeaderNotAvailable, Count: -1},
				kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch, kmsg.Produce}, Topic: marshal.MarshalTopic, Partitions: shard, Err: kerr.NotLeaderForPartition, Count: -1},
			)
			return h.Hits, h.Remove
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			r := newCheckedRun(t, newEnv(t, "t"))
			m1, m2 := r.marshaler("a"), r.marshaler("b")
			r.watch("a", r.consumer(m1, marshal.ConsumerOptions{}, "t"), time.Microsecond)
			r.watch("b", r.consumer(m2, marshal.ConsumerOptions{}, "t"), time.Microsecond)
			waitForBalance(t, 4, m1, m2)
			r.produce("t", 4, 100)
			r.read()
			before := m1.State().Keys
			// Fail writes before reads. Otherwise a member might be unable to read back a record that
			// the broker acknowledged, and after three leases of that it would rejoin the group.
			writes := r.Faults().Add(testutil.Fault{Client: "*", Keys: testutil.Writes, Do: testutil.Cut})
			eventually(t, "both have read all records", func() bool {
				_, next, err := r.Offsets(marshal.MarshalTopic, lease.ShardOf(testGroup))
				return err == nil && m1.State().Offset == next-1 && m2.State().Offset == next-1
			})
			hits, end := outage(r.testEnv)
			writes.Remove()
			eventually(t, "both leases to expire", func() bool { return !leaseValid(m1) && !leaseValid(m2) })
			testenv.WaitTicks(t, 2, testTTL) // the outage lasts about three leases
			eventually(t, "refused requests", func() bool { return hits() > 0 })
			r.produce("t", 4, 100)
			end()
			r.read()
			for i, k := range m1.State().Keys {
				assert.Equal(t, before[i].Epoch, k.Epoch, "%s/%d", k.Topic, k.Partition)
			}
			r.verify()
		})
	}
}
