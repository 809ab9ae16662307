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

// runSeeds runs seeds on two cores and gives the results in the order of the seeds.
func runSeeds(first, seeds uint64, broken rule.Rule) []Result {
	results := make([]Result, seeds)
	var next atomic.Uint64
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for i := next.Add(1) - 1; i < seeds; i = next.Add(1) - 1 {
				results[i] = Run(Config{Schedule: Schedule{Seed: first + i}, Broken: broken})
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

// TestEveryInvariantHolds is the fixed slice of the simulation that belongs to the tests; make sim runs more.
func TestEveryInvariantHolds(t *testing.T) {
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
	assert.Less(t, len(table.Zeros()), rows/4, "most of what can occur occurs even in so few seeds: %v", table.Zeros())
}

// TestNothingIsFoundWhereNothingIsBroken runs the fault mixes that are meant for broken rules with all rules whole: what
// the broken build catches is the broken rule, not the mix.
func TestNothingIsFoundWhereNothingIsBroken(t *testing.T) {
	seeds := uint64(6)
	if raceEnabled || testing.Short() {
		seeds = 1
	}
	for i, r := range mutants.For(mutants.Simulator) {
		requireNoViolation(t, runSeeds(uint64(10_000+1000*i), seeds, r))
	}
}

func TestSameSeedSameResult(t *testing.T) {
	traced := func(seed uint64) (Result, uint64, int) {
		h := fnv.New64a()
		lines := 0
		res := Run(Config{Schedule: Schedule{Seed: seed}, Trace: func(line string) {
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
		assert.Equal(t, first, Run(Config{Schedule: Schedule{Seed: 100 + seed}}), "a trace changes nothing, seed %d", 100+seed)
	}
	assert.NotEqual(t, Run(Config{Schedule: Schedule{Seed: 1}}).Steps, Run(Config{Schedule: Schedule{Seed: 2}}).Steps)
}

// failed are seeds that once failed, each with what it found. A change of the simulator gives a seed another run, so this
// table is a memory more than a proof: who changes the simulator breaks the code anew and looks for new seeds.
var failed = []struct {
	seed  uint64
	story string
}{
	{593, "a log lost its tail unseen; a newcomer's Join stood where the old readers were past, so they took no notice of its hash: two owners for ever"},
	{1340, "the same, at rest: one process keeps a history that the log has lost"},
	{3993, "a reclaimed key over the maximum of one of two consumers is held and not run: the simulator had added their maxima"},
	{247, "a member began a move by a plan that did not know of its own Release under way: one key more was handed on than had to be"},
	{556, "the same, with nothing but the shares of newcomers to be made"},
	{5030065, "what a plan moved was claimed by hand where it came to, so the shares of the rest were made anew: the simulator had not allowed for it"},
	{5006312, "a move was decided before its author's own late heartbeat came, which changed the plan: the simulator had taken it for one that its author knew of"},
	{5008074, "the later of two Releases came first; what the earlier had been about went by the newer plan to where the older had just brought another key"},
	{5507485, "two Releases were decided at once; when the first had come, an equally good plan took the place of theirs: the simulator had taken the second for one that knew"},
	{21346689, "the load plan took a split set to start from its lead key's holder; policy.TestScatteredSetsComeTogetherWithoutExtraMoves has its state"},
	{60002885, "a key was freed for a swap, and the move that this made room for was not counted as needed"},
	{60005636, "heartbeats overtook the report of a replay ten times in a row, and the simulator did not wait for the next"},
	{70001526, "a fast reclaim took part of a set from a running instance, and the simulator told the victim by the epochs of different keys"},
	{110022644, "a move that waited for room appeared in the plan when its holder became full, and was not counted as needed"},
	{150018638, "the wall clock was set back between a suspension and the next tick, which is exception 3 of S3"},
	{180087325, "a key went to a member that pins it, which withdrew a move that was under way; the simulator noted no change of plan"},
	{102705, "a token handed out under a lost record was held against those after it, although the loss is an exception"},
}

func TestSeedsThatOnceFailed(t *testing.T) {
	for _, f := range failed {
		res := Run(Config{Schedule: Schedule{Seed: f.seed}})
		assert.Nil(t, res.Violation, "seed %d: %s", f.seed, f.story)
	}
}

// failedSchedules are those that were found near seeds.
var failedSchedules = map[string]string{
	"100073225,often2=crash-restart-with-the-same-client-id": "a late Release put a member above its maximum, and the load plan " +
		"sent that set back by way of a third member",
	"110000602,topics=2,fork=6,forkto=842783": "the load plan changed once a greedy member had shed its surplus",
	"915163632686,often2=junk-snapshot,fork=4,forkto=131784": "a set with an unfit mark brought its load to a member, and the " +
		"simulator did not count the moves that even this out as needed",
	"130011452,topics=3":  "the simulator's record with too high a seq was within the limit by the time that its copy arrived",
	"170000686,keys=16":   "a restarted member kept inherited keys for the specified 5 s, which the bound allowed only before its Claim",
	"100160740,foreign=5": "a partition above a member's maximum went back by way of a third member",
	"80000873,often3=tool-asks-for-a-snapshot,fork=3,forkto=686008": "a fast reclaim took effect only in a history that the log had lost, " +
		"so the simulator did not allow its exception",
	"5508619,often2=log-loses-its-tail-fetch-is-blind,fork=9,forkto=285912": "who was frozen while the brokers lost its Join woke up, read its own " +
		"heartbeat back among records of unknown authors, and handed out until it had read the log a second time",
	"5292808,pace=2,often=log-loses-its-tail,fork=5,forkto=73863": "who is alone and whose heartbeat the brokers had acknowledged and lost waited for it for ever",
}

func TestSchedulesThatOnceFailed(t *testing.T) {
	for text, story := range failedSchedules {
		schedule, err := ParseSchedule(text)
		require.NoError(t, err)
		assert.Nil(t, Run(Config{Schedule: schedule}).Violation, "%s: %s", text, story)
	}
}

func TestEveryRowOfTheTableHasAName(t *testing.T) {
	seen := map[string]bool{}
	for i := range rows {
		name := rowName(i)
		assert.NotContains(t, []string{"fault: ", "branch: ", "event: ", "reason: "}, name, "row %d", i)
		assert.False(t, seen[name], "%q stands for two rows", name)
		seen[name] = true
	}
}

// TestEventsComeInOrder holds the heap against a stable sort.
func TestEventsComeInOrder(t *testing.T) {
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

func TestTheMonotonicClockStandsStillWhileSuspended(t *testing.T) {
	c := clock{rate: 1.05, mono: time.Hour, wall: 2 * time.Hour, boot: 3 * time.Hour}
	before := c.at(10*time.Second, true)
	c.suspended += 5 * time.Second
	after := c.at(15*time.Second, true)
	assert.Equal(t, before.Mono, after.Mono)
	assert.Equal(t, before.Wall+5250*time.Millisecond, after.Wall)
	assert.Equal(t, before.Boot+5250*time.Millisecond, after.Boot)
	assert.Zero(t, c.at(time.Second, false).Boot, "the boot clock is read on ticks only")

	for _, mono := range []time.Duration{time.Hour, time.Hour + 1, time.Hour + 7*time.Second + 13} {
		real := c.real(mono)
		assert.GreaterOrEqual(t, c.at(real, false).Mono, mono)
		assert.Less(t, c.at(real-3, false).Mono, mono)
	}
}
