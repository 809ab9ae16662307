package sim

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each seed must pass with the current assignment rules. With the older rules of feature level 5, which
// groups with older members still use, the assignment must fail to converge (invariant L2). That
// failure shows that the seed still produces its scenario. If it stops doing so after a change to the
// simulator, find another seed that fails in the same way with "go -C dev run ./sim/run -level 5 -all".
func TestCoPartitionAssignmentConvergesWhereTheOlderRulesDidNot(t *testing.T) {
	for _, c := range []struct {
		seed              uint64
		scenario, symptom string
	}{
		{21345258, "an eviction starts balancing by load, and frees the first partition of a set", "back and forth"},
		{30111609, "either a set or a single partition can move", "partitions were moved"},
	} {
		t.Run(c.scenario, func(t *testing.T) {
			assert.Nil(t, Run(Config{Schedule: Schedule{Seed: c.seed}}).Violation)

			old := Run(Config{Schedule: Schedule{Seed: c.seed}, Level: 5}).Violation
			require.NotNil(t, old, "schedule %d no longer reaches its scenario", c.seed)
			assert.Equal(t, "L2", old.Invariant)
			assert.Contains(t, old.Text, c.symptom)
		})
	}
}
