package policy

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Members of feature level 4 also compute the assignment, so in a group with such a member it must be
// exactly theirs. The expected digest comes from running this test on release 291f842. The load figures
// are integers, because the meters' floating point may differ between machines.
func TestBalanceByLoadComputesTheSameAssignmentAsFeatureLevel4(t *testing.T) {
	digest, moves := sha256.New(), 0
	for seed := range uint64(40) {
		f := newFleet(t, seed, 3, make([]float64, 12))
		f.join("old", 4, loadInterest(12, "t"))
		for _, w := range f.workers {
			w.interest.Max = int32(seed % 2 * 3)
			f.subscribe(w)
		}
		var rates []int64
		for range f.traffic {
			rates = append(rates, f.rng.Int64N(3)*[]int64{200, 3000, 50_000}[seed%3])
		}
		slow := 0
		for tick := range 120 {
			if tick%40 == 20 {
				slow = f.rng.IntN(5)
			}
			for i, w := range f.workers {
				var loads []extension.PartitionLoad
				for p, rate := range rates {
					figure := extension.LoadFigure{Rate: rate, Cost: 1e8, Samples: 10}
					if i == slow {
						figure.Cost *= 15
					}
					loads = append(loads, extension.PartitionLoad{Key: key("t", int32(p)), LoadFigure: figure})
				}
				loads = slices.DeleteFunc(loads, func(l extension.PartitionLoad) bool { return f.owner(l.Key) != w })
				f.write(w, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: extension.EncodeLoad(loads)}})
				for steps := 0; steps < 6 && f.step(); steps++ {
					for _, m := range f.plan().Moves() {
						fmt.Fprintln(digest, m.Key.Partition, m.From[:], m.To[:], m.Forced, m.Indirect)
					}
				}
			}
		}
		moves += len(f.moves)
	}
	assert.Equal(t, "1535 moves, a18ea10e787f5337297aced2", fmt.Sprintf("%d moves, %x", moves, digest.Sum(nil)[:12]))
}
