package policy

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Members of feature levels 4 and 5 also compute the moves of co-partitioned sets. In a group with such
// a member, the assignment must be exactly theirs, including its faults. The expected digests come from
// running this test on the release with level 5.
func TestCoPartitionAssignmentMatchesOlderFeatureLevels(t *testing.T) {
	for level, want := range map[uint8]string{4: "2578 steps, 3262fb50f25dff1536efe6d8", 5: "2573 steps, f0c8419f3d959c401487ab20"} {
		digest, steps := sha256.New(), 0
		for seed := range uint64(400) {
			f := scatteredSets(t, seed, setConfig{level: level, byLoad: seed&2 != 0, maxima: seed&4 != 0, free: seed&8 != 0})
			for range 30 {
				for _, m := range f.plan().Moves() {
					fmt.Fprintln(digest, m.Key.Topic, m.Key.Partition, m.From[:], m.To[:], m.Forced, m.Indirect)
				}
				if _, ok := f.stepSets(); ok {
					steps++
				}
			}
		}
		assert.Equal(t, want, fmt.Sprintf("%d steps, %x", steps, digest.Sum(nil)[:12]), "level %d", level)
	}
}
