package sim

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// Parameter is one of the numbers that shape a simulation run, such as the number of members. Each is
// chosen at random from the seed, unless the Schedule overrides it.
type Parameter int

// These are the parameters. Times are in milliseconds, or in percent of the TTL.
const (
	members            Parameter = iota // the number of processes at the start
	keys                                // the total number of partitions
	numTopics                           // the number of topics
	ttlMillis                           // the TTL, in ms
	faultPeriod                         // how long faults are injected, in percent of the TTL
	numFaults                           // the number of faults
	commitInterval                      // the commit interval, in percent of the TTL
	drainLimit                          // the drain timeout, in percent of the TTL
	inFlightLimit                       // the most messages in flight per partition
	pace                                // how slow the application is; 1 is the fastest
	wholeTopics                         // what members subscribe to: 0 for partitions, 1 for whole topics, 2 for both
	fastLinks                           // 1 for a fast network
	externalCommits                     // the percentage of claims that find an offset committed by another Kafka client
	rejectedHeartbeats                  // the percentage of heartbeats that are rejected as too large
	snapshotDelay                       // the longest extra delay of appending a Snapshot or Base record, in ms
	delayedEvicts                       // the percentage of Evict records that are delayed
	often1                              // a fault to make frequent, as its faultKind plus 1
	often2
	often3
	forkAt // the index of the fault at which the run switches to another random stream
	forkTo // the number of that stream; 0 for no switch
	parameters
)

// parameterNames holds the names that schedules use, in the order of the constants above.
var parameterNames = [parameters]string{
	"members", "keys", "topics", "ttl", "span", "faults", "commit", "drain", "flight", "pace", "whole", "fast", "foreign", "rejected", "slow",
	"late", "often", "often2", "often3", "fork", "forkto",
}

// size is the size class of a run. Most runs are small, so that many fit in the time. The larger
// classes reach situations that need many members or a long time.
type size int

const (
	small  size = iota // 2 or 3 processes, up to 8 partitions, and a few faults in quick succession
	medium             // up to 6 processes, many faults, and enough time for long faults
	large              // up to 30 processes and 400 partitions
)

// choice holds the inputs for choosing a parameter's random value.
type choice struct {
	rng  *rand.Rand
	size size
	all  [parameters]int // the parameter values chosen so far
}

func (c *choice) chance(p float64) bool { return c.rng.Float64() < p }

// uniform returns a random number from a to b, inclusive.
func (c *choice) uniform(a, b int) int { return a + c.rng.IntN(b-a+1) }

// logUniform returns a random number from a to b on a logarithmic scale, so 10 to 20 is as likely as 20 to 40.
func (c *choice) logUniform(a, b int) int {
	lo, hi := math.Log(float64(a)), math.Log(float64(b)+0.999)
	return int(math.Exp(lo + c.rng.Float64()*(hi-lo)))
}

// ttls lists the TTLs that a run chooses from at random, in ms. Repeated values are more likely.
var ttls = []int{300, 1000, 1000, 2000, 2000, 2000, 3000, 5000, 5000, 10_000, 10_000}

// draw returns a random value for the parameter.
func (p Parameter) draw(c *choice) int {
	switch p {
	case members:
		switch {
		case c.size == small:
			return c.uniform(2, 3)
		case c.size == medium:
			return c.uniform(2, 6)
		case c.chance(0.6):
			return c.logUniform(8, 30)
		}
		return c.uniform(3, 7)
	case keys:
		switch {
		case c.size == small:
			return c.uniform(1, 8)
		case c.size == medium:
			return c.uniform(4, 20)
		case c.all[members] < 8:
			return c.logUniform(100, 400)
		}
		return c.logUniform(1, 400)
	case numTopics:
		return c.uniform(1, 3)
	case ttlMillis:
		ttl := ttls[c.rng.IntN(len(ttls))]
		switch {
		case c.size == medium && c.chance(0.02):
			return 30_000
		case c.size == large:
			return max(ttl, 2000)
		}
		return ttl
	case faultPeriod:
		switch c.size {
		case small:
			return c.uniform(150, 500)
		case large:
			return c.uniform(150, 300)
		}
		ttl := max(c.all[ttlMillis], 300)
		return min(max(1000, 8_000*100/ttl), 60_000*100/ttl)
	case numFaults:
		switch c.size {
		case small:
			return c.uniform(1, 6)
		case large:
			return c.uniform(1, 5)
		}
		return c.uniform(3, 20)
	case commitInterval:
		if c.size == medium {
			return c.uniform(5, 25)
		}
		return c.uniform(15, 45)
	case drainLimit:
		return c.uniform(10, 200)
	case inFlightLimit:
		return c.uniform(4, 63)
	case pace:
		if c.size == medium {
			return 1
		}
		return c.uniform(1, 4)
	default:
		return p.drawSwitch(c)
	}
}

// drawSwitch returns a random value for a parameter that is usually 0.
func (p Parameter) drawSwitch(c *choice) int {
	often, value := 0.0, 0
	switch p {
	case wholeTopics:
		often, value = 0.25, c.rng.IntN(4)/3+1
	case fastLinks:
		often, value = 0.3, 1
	case externalCommits:
		often, value = 0.2, 5
	case rejectedHeartbeats:
		often, value = 0.2, 2
	case snapshotDelay:
		often, value = 0.3, c.rng.IntN(4000)
	case delayedEvicts:
		often, value = 0.3, 50
	}
	if c.chance(often) {
		return value
	}
	return 0
}

// drawAll chooses a random value for every parameter, and then applies the given overrides.
func drawAll(rng *rand.Rand, kind size, set []Setting) [parameters]int {
	c := choice{rng: rng, size: kind}
	for p := range parameters {
		c.all[p] = p.draw(&c)
	}
	for _, s := range set {
		c.all[s.Parameter] = s.Value
	}
	return c.all
}

// choose picks the run's random parameters, and builds the scenario from them.
func (s *simulation) choose() {
	kind := small
	switch x := s.rng.Float64(); {
	case s.cfg.Broken != 0 || x > 0.9:
		kind = medium
	case x < 0.012:
		kind = large
	}
	all := drawAll(s.rng, kind, s.cfg.Set)
	s.members, s.keys, s.topicCount = max(1, all[members]), max(1, all[keys]), max(1, all[numTopics])
	s.maxProcs = max(4, s.members+2)
	if kind == medium {
		s.maxProcs = max(8, s.maxProcs)
	}
	s.ttl = time.Duration(max(300, all[ttlMillis])) * time.Millisecond
	s.maxTTL = s.ttl
	s.period = max(s.ttl*time.Duration(all[faultPeriod])/100, 2*time.Second)
	s.faults = all[numFaults]
	s.commitEvery = max(s.ttl*time.Duration(all[commitInterval])/100, 10*time.Millisecond)
	s.drainTimeout = max(s.ttl*time.Duration(all[drainLimit])/100, 10*time.Millisecond)
	s.maxInFlight = max(1, all[inFlightLimit])
	s.pace = time.Duration(max(1, all[pace]))
	s.whole, s.mixed = all[wholeTopics] == 1, all[wholeTopics] == 2
	s.fastNetwork = all[fastLinks] > 0
	s.foreignCommits = float64(all[externalCommits]) / 100
	s.rejects = float64(all[rejectedHeartbeats]) / 100
	s.slowAppend = time.Duration(all[snapshotDelay]) * time.Millisecond
	s.lateEvicts = float64(all[delayedEvicts]) / 100
	s.forkAt, s.forkTo = all[forkAt], all[forkTo]
	s.toolCase = -1
	s.chooseFaultWeights()
	for _, p := range []Parameter{often1, often2, often3} {
		if k := all[p]; k > 0 {
			s.weights[k-1] = 12
		}
	}
	if s.cfg.Broken != 0 {
		s.favourFaultsFor(s.cfg.Broken)
	}
}

// atMaxProcs reports whether the run has reached its limit of processes.
func (s *simulation) atMaxProcs() bool {
	return len(s.alive()) >= s.maxProcs || len(s.procs) >= s.maxProcs+6
}

// spreadPartitions divides the partitions among the topics at random, and returns the counts in descending order.
func (s *simulation) spreadPartitions() []int32 {
	n := min(s.topicCount, s.keys)
	counts := make([]int32, n)
	left := s.keys
	for i := range counts {
		counts[i] = 1
		left--
	}
	for i := n - 1; i > 0 && left > 0; i-- {
		more := s.rng.IntN(left/2 + 1)
		counts[i] += int32(more)
		left -= more
	}
	counts[0] += int32(left)
	slices.SortFunc(counts, func(x, y int32) int { return int(y - x) })
	return counts
}
