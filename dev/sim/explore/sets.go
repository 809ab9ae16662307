package explore

import (
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

var u0 = lease.Key{Topic: "u", Partition: 0}

// coPartitioned returns a subscription to topics t and u, of one partition each, with CoPartition and BalanceByLoad.
func coPartitioned() member.Wanted {
	return member.Wanted{Interests: []lease.Interest{{
		Topics:  []lease.TopicInterest{{Topic: "t", Partitions: 1}, {Topic: "u", Partitions: 1}},
		Options: lease.CoPartition | lease.BalanceByLoad,
	}}}
}

// exclusive reports whether two members must not deliver these partitions or topics at the same time
// (invariants S3 and S9).
func (c *Config) exclusive(a, b lease.Key) bool {
	return conflicting(a, b) || c.Sets && a.Partition == b.Partition
}

// missingFromSet returns a partition of k's co-partitioned set that the member does not hold in its own world state.
func (c *Config) missingFromSet(l *procState, k lease.Key) (lease.Key, bool) {
	for _, other := range c.Keys {
		if held, _ := l.shared.Log.World().Lease(other); c.Sets && other.Partition == k.Partition && held.Instance != l.m.Instance() {
			return other, true
		}
	}
	return lease.Key{}, false
}
