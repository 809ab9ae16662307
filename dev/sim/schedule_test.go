package sim

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSimulatorSeedAndOverridesRoundTripThroughText(t *testing.T) {
	for _, text := range []string{"0", "7331", "7331,members=30", "1,keys=400,often=freeze,often2=terminate-true,fork=3,forkto=9"} {
		sc, err := ParseSchedule(text)
		require.NoError(t, err)
		assert.Equal(t, text, sc.String())
	}
	rng := rand.New(rand.NewPCG(1, 2))
	sc := Schedule{Seed: 5}
	for range 500 {
		next := sc.Mutate(rng, Schedule{Seed: 6})
		read, err := ParseSchedule(next.String())
		require.NoError(t, err)
		assert.Equal(t, next, read)
		if len(next.Set) < 8 {
			sc = next
		}
	}
	for _, text := range []string{"", "x", "1,members", "1,members=x", "1,members=-1", "1,size=3", "1,often=nothing", "1,often=77", "1,"} {
		_, err := ParseSchedule(text)
		assert.Error(t, err, text)
	}
}

func TestSimulatedFaultsHaveUniqueLabels(t *testing.T) {
	seen := map[string]bool{}
	for k := range timedFaults {
		assert.False(t, seen[faultLabel(k)], faultLabel(k))
		assert.NotContains(t, faultLabel(k), ",")
		seen[faultLabel(k)] = true
	}
}

// With one parameter overridden, the same seed must produce the same random values for all the other parameters.
func TestOverridingOneSimulatorParameterLeavesTheOthersUnchanged(t *testing.T) {
	for seed := range uint64(50) {
		plain := newSimulation(Config{Seed: seed})
		plain.choose()
		set := newSimulation(Config{Schedule: Schedule{Seed: seed}.with(members, 11)})
		set.choose()
		assert.Equal(t, 11, set.members)
		plain.members, plain.maxProcs, set.maxProcs = 11, 0, 0
		assert.Equal(t, plain.scenario, set.scenario)
	}
}

// The "fork" setting switches to another random stream at a given fault. The run must start as before,
// and then differ.
func TestSwitchingTheRandomStreamMidRunChangesOnlyLaterEvents(t *testing.T) {
	traced := func(sc Schedule) (lines []string) {
		Run(Config{Schedule: sc, Trace: func(line string) { lines = append(lines, line) }})
		return lines
	}
	base := Schedule{Seed: 31}.with(numFaults, 6)
	plain, forked := traced(base), traced(base.with(forkAt, 4).with(forkTo, 1))
	same := 0
	for same < min(len(plain), len(forked)) && plain[same] == forked[same] {
		same++
	}
	assert.Greater(t, same, 10, "both traces must start with the same lines")
	assert.NotEqual(t, plain, forked)
}

func TestRandomVariationOfASimulatorRunAlwaysOverridesAParameter(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for seed := range uint64(200) {
		assert.NotEmpty(t, Schedule{Seed: seed}.Mutate(rng, Schedule{Seed: seed + 1}).Set, "seed %d", seed)
	}
}
