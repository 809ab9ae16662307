package sim

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestCoPartitionedSetsStayTogetherUnderFaults(t *testing.T) {
	for _, members := range []int{3, 5, 7} {
		for seed := range uint64(6) {
			result := Run(Config{Seed: 9 * seed, Limits: func(s *scenario) {
				assert.Equal(t, lease.CoPartition, s.options)
				s.members, s.maxProcs, s.keys, s.topicCount, s.faults = members, members+2, 24, 2, 20
				clear(s.weights[:])
				for _, k := range []faultKind{newcomerFault, leaveFault, parkFault, crashFault, seekFault, seekTopicFault, slowLinkFault} {
					s.weights[k] = 1
				}
			}})
			assert.Nil(t, result.Violation, "%d members, seed %d", members, 9*seed)
		}
	}
}
