package sim

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/mutants"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// runSeeds runs seeds in two goroutines, and returns the results in the order of the seeds.
func runSeeds(first, seeds uint64, broken rule.Rule) []Result {
	results := make([]Result, seeds)
	var next atomic.Uint64
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for i := next.Add(1) - 1; i < seeds; i = next.Add(1) - 1 {
				results[i] = Run(Config{Seed: first + i, Broken: broken})
			}
		})
	}
	workers.Wait()
	return results
}

func requireNoViolation(t *testing.T, results []Result) {
	t.Helper()
	for i := range results {
		if v := results[i].Violation; v != nil {
			require.Failf(t, "violation", "schedule %s: %s\nrerun: go -C dev run ./sim/run -schedule %s", results[i].Schedule, v, results[i].Schedule)
		}
	}
}

// TestEveryProtocolInvariantHoldsUnderSimulatedFaults runs a small, fixed set of seeds. "make sim" runs more.
func TestEveryProtocolInvariantHoldsUnderSimulatedFaults(t *testing.T) {
	seeds := uint64(400)
	if raceEnabled || testing.Short() {
		seeds = 40
	}
	results := runSeeds(1, seeds, rule.None)
	requireNoViolation(t, results)

	var table Table
	for i := range results {
		table.Add(&results[i].Table)
	}
	assert.Less(t, len(table.Zeros()), rows/4, "even these few seeds must reach three quarters of the coverage table's rows; missing: %v", table.Zeros())
}

// For each protocol rule that can be switched off, the simulator has a mix of faults that exposes the
// resulting bug. The test runs each mix with all rules intact. That shows that the violations in
// TestEveryBrokenRuleIsCaughtByTheSimulator come from the broken rule, not from the mix.
func TestFaultsThatExposeBrokenRulesAreHarmlessWithTheRulesIntact(t *testing.T) {
	seeds := uint64(6)
	if raceEnabled || testing.Short() {
		seeds = 1
	}
	for i, r := range mutants.For(mutants.Simulator) {
		requireNoViolation(t, runSeeds(uint64(10_000+1000*i), seeds, r))
	}
}

func TestSimulatorReturnsTheSameResultForTheSameSeed(t *testing.T) {
	traced := func(seed uint64) (Result, uint64, int) {
		h := fnv.New64a()
		lines := 0
		res := Run(Config{Seed: seed, Trace: func(line string) {
			lines++
			fmt.Fprintln(h, line)
		}})
		return res, h.Sum64(), lines
	}
	for seed := range uint64(6) {
		first, firstTrace, lines := traced(100 + seed)
		second, secondTrace, _ := traced(100 + seed)
		assert.Equal(t, first, second, "seed %d", 100+seed)
		assert.Equal(t, firstTrace, secondTrace, "trace of seed %d", 100+seed)
		assert.Positive(t, lines)
		assert.Equal(t, first, Run(Config{Seed: 100 + seed}), "tracing must not change the result, seed %d", 100+seed)
	}
	assert.NotEqual(t, Run(Config{Seed: 1}).Steps, Run(Config{Seed: 2}).Steps)
}

// regressionSeeds are seeds that have found a bug, each with its cause. Any change to the simulator can
// give a seed a different run, so a pass proves little. After such a change, reintroduce the bug and
// look for a new seed.
var regressionSeeds = []struct {
	seed  uint64
	cause string
}{
	{593, "the coordination topic was truncated unnoticed; a new member's Join got an offset that the old members had passed, so they missed its hash and a partition had two owners forever"},
	{1340, "an unnoticed truncation in a settled group: one process kept records that the coordination topic had lost"},
	{3993, "a reclaimed partition above the maximum of one of two consumers is held but not delivered; the simulator had added up the two maximums"},
	{247, "a member started a move by an assignment that ignored its own Release in flight, so one partition too many was handed over"},
	{556, "a member ignored its own Release in flight, when only new members still needed partitions"},
	{5030065, "the new owner of a moved partition claimed it manually, so the others were reassigned; the simulator had not allowed for that"},
	{5006312, "a member decided a move before its own delayed heartbeat arrived and changed the assignment; the simulator assumed that the member knew of the change"},
	{5008074, "two Releases arrived out of order, and the newer assignment sent the earlier one's partition to the member that had just received the other"},
	{5507485, "two Releases were decided together, and after the first an equally good assignment replaced theirs; the simulator assumed that the second knew of the change"},
	{21346689, "balancing by load assumed that a split set was all at the holder of its first partition; policy.TestSplitCoPartitionedSetsAreReunitedWithoutExtraMoves has that state"},
	{60002885, "a partition was freed for a swap, and the move that this made room for was not counted as needed"},
	{60005636, "heartbeats overtook the report of a replay ten times in a row, and the simulator did not wait for the next"},
	{70001526, "a fast reclaim took part of a set from a running instance, and the simulator identified the former owner by comparing epochs of different partitions"},
	{110022644, "a move that waited for room appeared in the assignment when its holder became full, and was not counted as needed"},
	{150018638, "the wall clock was set back between a suspension and the next tick, which is exception 3 of S3"},
	{180087325, "a partition went to a member that pins it, which cancelled a move in progress; the simulator recorded no change of the assignment"},
	{102705, "a fencing token that stemmed from a lost record was compared with later tokens, although lost records are an exception of S3"},
	{11030031, "a Seek was lost with the end of the coordination topic, but the simulator still let it cancel an earlier skip"},
	{11030191, "two Snapshots ended at one offset, from before and after a truncation; the simulator took the last for the one that a process had loaded"},
}

func TestSeedsThatOnceFoundBugsBreakNoInvariant(t *testing.T) {
	for _, f := range regressionSeeds {
		res := Run(Config{Seed: f.seed})
		assert.Nil(t, res.Violation, "seed %d: %s", f.seed, f.cause)
	}
}

// regressionSchedules are seeds with parameter overrides that have found a bug, each with its cause.
var regressionSchedules = map[string]string{
	"100073225,often2=crash-restart-with-the-same-client-id": "a late Release put a member above its maximum, and balancing by load " +
		"sent that set back by way of a third member",
	"110000602,topics=2,fork=6,forkto=842783": "the assignment by load changed once a greedy member had released its surplus",
	"915163632686,often2=junk-snapshot,fork=4,forkto=131784": "a set with an unfit mark brought its load to a member, and the " +
		"simulator did not count the moves that even this out as needed",
	"130011452,topics=3":  "an injected record's seq was too high, but was within the limit by the time its duplicate arrived",
	"170000686,keys=16":   "a restarted member kept inherited partitions for the specified 5 s, which the time bound allowed only before its Claim",
	"100160740,foreign=5": "a partition above a member's maximum went back by way of a third member",
	"80000873,often3=tool-asks-for-a-snapshot,fork=3,forkto=686008": "a fast reclaim took effect only in records that the coordination topic had lost, " +
		"so the simulator did not allow its exception",
	"5508619,often2=log-loses-its-tail-fetch-is-blind,fork=9,forkto=285912": "a member was frozen while the brokers lost its Join; it woke up, read its own " +
		"heartbeat back among records of unknown authors, and delivered until it had reread the coordination topic",
	"5292808,pace=2,often=log-loses-its-tail,fork=5,forkto=73863": "the only member waited forever for a heartbeat that the brokers had acknowledged and then lost",
}

func TestSeedsWithOverridesThatOnceFoundBugsBreakNoInvariant(t *testing.T) {
	for text, cause := range regressionSchedules {
		schedule, err := ParseSchedule(text)
		require.NoError(t, err)
		assert.Nil(t, Run(Config{Schedule: schedule}).Violation, "%s: %s", text, cause)
	}
}

func TestSimulatorCoverageTableRowsHaveUniqueNames(t *testing.T) {
	seen := map[string]bool{}
	for i := range rows {
		name := rowName(i)
		assert.NotContains(t, []string{"fault: ", "branch: ", "event: ", "reason: "}, name, "row %d", i)
		assert.False(t, seen[name], "two rows are named %q", name)
		seen[name] = true
	}
}

// The test compares the queue's order with that of a stable sort.
func TestSimulatorEventQueuePopsInTimeOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var q queue
		var want []int
		var at []time.Duration
		var got []int
		for i := range rng.IntN(100) {
			d := time.Duration(rng.IntN(10))
			at = append(at, d)
			want = append(want, i)
			q.push(d, func() { got = append(got, i) })
		}
		slices.SortStableFunc(want, func(x, y int) int { return int(at[x] - at[y]) })
		for e, ok := q.pop(); ok; e, ok = q.pop() {
			e.fn()
		}
		assert.Equal(t, want, got)
	}
}

func TestSimulatedMonotonicClockStopsWhileTheMachineIsSuspended(t *testing.T) {
	c := clock{rate: 1.05, mono: time.Hour, wall: 2 * time.Hour, boot: 3 * time.Hour}
	before := c.at(10*time.Second, true)
	c.suspended += 5 * time.Second
	after := c.at(15*time.Second, true)
	assert.Equal(t, before.Mono, after.Mono)
	assert.Equal(t, before.Wall+5250*time.Millisecond, after.Wall)
	assert.Equal(t, before.Boot+5250*time.Millisecond, after.Boot)
	assert.Zero(t, c.at(time.Second, false).Boot, "the boot clock must be read only on ticks")

	for _, mono := range []time.Duration{time.Hour, time.Hour + 1, time.Hour + 7*time.Second + 13} {
		real := c.real(mono)
		assert.GreaterOrEqual(t, c.at(real, false).Mono, mono)
		assert.Less(t, c.at(real-3, false).Mono, mono)
	}
}
