package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// scenario holds the settings that a seed chooses for a whole run.
type scenario struct {
	assignmentOptions

	members        int // the number of processes at the start
	maxProcs       int // the most processes that run at once, including later ones
	keys           int
	topicCount     int
	pace           time.Duration // the factor by which applications are slower than the fastest
	forkAt, forkTo int
	ttl            time.Duration // the TTL of most agents; the others have between half and about 2.5 times as much
	maxTTL         time.Duration
	period         time.Duration // how long faults are injected
	faults         int
	commitEvery    time.Duration
	drainTimeout   time.Duration
	maxInFlight    int
	foreignCommits float64 // the fraction of claims that find an offset committed by another Kafka client
	rejects        float64 // the fraction of heartbeats that are rejected as too large
	slowAppend     time.Duration
	lateEvicts     float64
	whole, mixed   bool
	fastNetwork    bool
	weights        [faultKinds]float64
	toolCase       int // which kind of misbehaviour useTool should prefer, as a case of its switch; -1 for none

	heldUntil        time.Duration // Snapshot chunks are delayed until this time
	forgedHash       bool          // an injected record carries a wrong hash of the group's history
	lastUnsubscribed map[string]time.Duration
	names            map[lease.InstanceID]string
	outages          []span
}

// span is a stretch of real time.
type span struct{ from, to time.Duration }

// setUp creates the coordination topic, the data topics and the processes, and schedules the faults.
func (s *simulation) setUp() {
	s.data, s.byID = map[string]*topic{}, map[lease.InstanceID]*agent{}
	s.names, s.lastUnsubscribed = map[lease.InstanceID]string{}, map[string]time.Duration{}
	s.choose()
	s.chooseAssignmentOptions()
	if s.cfg.Limits != nil {
		s.cfg.Limits(&s.scenario)
	}
	s.setUpLog()
	afterFaults := s.setUpNeighbour()
	s.setUpTopics()
	s.setUpProcesses()
	s.setUpOperator()
	s.setUpReplays()
	s.reportLoad()
	for i := range s.faults {
		s.at(s.period*time.Duration(i)/time.Duration(s.faults)+s.between(0, s.period/time.Duration(s.faults)), s.fault)
	}
	s.every(250*time.Millisecond, s.noteUnsubscribedTopics)
	s.at(s.period, afterFaults)
}

// every repeats fn until the end of the run.
func (s *simulation) every(d time.Duration, fn func()) {
	s.after(d, func() {
		fn()
		s.every(d, fn)
	})
}

func (s *simulation) setUpLog() {
	s.log = virtualLog{millis: 1_700_000_000_000 + s.rng.Int64N(1e9)}
	s.ref = reference{
		world: lease.NewWorld(topicID), baseAt: -1, lastEpoch: map[lease.Key]int64{}, firstJoin: map[lease.InstanceID]int64{},
		takenOver: map[lease.InstanceID]bool{}, endedAt: map[lease.InstanceID]int64{}, resurrected: map[lease.InstanceID]bool{}, uids: map[uint64]int64{},
	}
	if !s.chance(s.weights[lateStartFault]) {
		return
	}
	// Retention has already removed the start of the coordination topic, and only other groups' records remain.
	s.table.fault(lateStartFault)
	s.log.first = 1 + s.rng.Int64N(1_000_000)
	s.log.start, s.log.next = s.log.first, s.log.first
	age := time.Duration(s.pick([]int{5, 55, 65, 300})) * time.Minute
	for n := s.rng.IntN(4); n > 0; n-- {
		s.uid++
		s.log.add(&entry{uid: s.uid, millis: s.log.millis - age.Milliseconds()})
		age = age * 9 / 10
	}
}

func (s *simulation) setUpTopics() {
	for i, count := range s.partitionCounts() {
		t := &topic{name: fmt.Sprintf("t%d", i), id: s.randomID(), count: count}
		for p := range t.count + 3 { // three spare partitions let the topic grow
			t.parts = append(t.parts, &partition{
				key: lease.Key{Topic: t.name, Partition: p}, done: map[lease.TopicID]*finished{}, committed: -1, lastSeek: -1,
			})
		}
		s.topics = append(s.topics, t)
		s.data[t.name] = t
	}
	s.downtimes.topics = s.topics
}

func (s *simulation) setUpProcesses() {
	if s.members >= 8 {
		s.table.fault(manyMembersFault)
	}
	if s.members >= 20 {
		s.table.fault(veryManyMembersFault)
	}
	if s.keys >= 100 {
		s.table.fault(manyKeysFault)
	}
	for range s.members {
		p := s.newProcess()
		s.at(s.between(0, s.ttl), func() {
			if p.phase == dead {
				p.start()
			}
		})
	}
}

// newProcess creates a machine with a process, but does not start it.
func (s *simulation) newProcess() *process {
	i := len(s.procs)
	p := &process{sim: s, name: fmt.Sprintf("p%d", i), client: fmt.Sprintf("c%d", i)}
	s.table.fault(skewFault)
	p.clock = clock{
		rate: 0.95 + 0.1*s.rng.Float64(), mono: s.between(0, time.Hour), boot: s.between(0, time.Hour),
		wall: time.Duration(s.log.millis)*time.Millisecond + s.between(-10*time.Minute, 10*time.Minute),
	}
	if s.chance(0.3) {
		p.clock.rate = s.pick([]float64{0.95, 1.05})
	}
	p.timeout = min(max(s.ttl/8, 30*time.Millisecond), time.Second)
	p.appEvery = s.pace*s.between(s.ttl/16, s.ttl/4) + 10*time.Millisecond
	p.batch = 100
	// After a long silence, processes whose writes were dropped send hundreds of queued records. Small
	// fetches cannot keep up with those. So they are not used in runs with a second group (see
	// indexes.go), which have such silences.
	if s.ttl >= time.Second && s.chance(0.3) && s.neighbour.quality == noIndexes {
		p.batch = 5
	}
	p.window = 1
	if s.chance(0.3) {
		s.table.fault(pipelineFault)
		p.window = 2 + s.rng.IntN(3)
	}
	p.usualLink()
	p.configs = []agentConfig{s.newAgentConfig(p.client)}
	if s.chance(0.15) {
		s.table.fault(twoMembersFault)
		p.configs = append(p.configs, s.newAgentConfig(p.client+"b"))
	}
	s.procs = append(s.procs, p)
	return p
}

// usualLink resets the process's network connection to one without faults.
func (p *process) usualLink() {
	s := p.sim
	p.link = link{low: 200 * time.Microsecond, high: min(s.between(1*time.Millisecond, 20*time.Millisecond), s.ttl/60)}
	if s.fastNetwork {
		p.link.high = 500 * time.Microsecond
	}
	p.slowRead = 0
}

func (s *simulation) newAgentConfig(client string) agentConfig {
	cfg := agentConfig{client: client, ttl: s.ttl, grace: s.between(s.ttl/2, 3*s.ttl), stallsOn: map[lease.Key]bool{}}
	if s.chance(0.3) {
		s.table.fault(unequalFault)
		cfg.ttl = min(max(s.ttl*time.Duration(5+s.rng.IntN(20))/10, lease.MinTTL), lease.MaxTTL)
	}
	s.maxTTL = max(s.maxTTL, cfg.ttl)
	cfg.heartbeat = cfg.ttl / 5
	if s.chance(0.1) {
		cfg.heartbeat = cfg.ttl / 8
	}
	if s.chance(0.1) {
		cfg.maxBytes = max(200, 10*s.keys)
	}
	cfg.wanted = member.Wanted{Interests: s.newInterests(), FastReclaim: s.chance(s.weights[fastReclaimFault])}
	if cfg.wanted.FastReclaim {
		s.table.fault(fastReclaimFault)
	}
	return cfg
}

// newInterests returns random subscriptions for one Marshaler. Most have one consumer that subscribes to all topics.
func (s *simulation) newInterests() []lease.Interest {
	whole := s.whole
	if s.mixed {
		whole = s.chance(0.5)
	}
	in := lease.Interest{Whole: whole}
	for _, t := range s.topics {
		if s.chance(0.85) {
			in.Topics = append(in.Topics, lease.TopicInterest{Topic: t.name, Partitions: t.count})
		}
	}
	if len(in.Topics) == 0 {
		t := s.pick(s.topics)
		in.Topics = append(in.Topics, lease.TopicInterest{Topic: t.name, Partitions: t.count})
	}
	if s.chance(s.weights[maxFault] / 10) {
		s.table.fault(maxFault)
		in.Max = 1 + s.rng.Int32N(6)
	}
	if s.chance(s.weights[weightFault] / 10) {
		s.table.fault(weightFault)
		in.Weight = 1 + s.rng.Int32N(4)
	}
	if s.chance(s.weights[greedyFault] / 20) {
		s.table.fault(greedyFault)
		in.Greedy = true
	}
	if len(in.Topics) > 1 && s.chance(0.15) {
		second := in
		second.Topics = slices.Clone(in.Topics[1:])
		in.Topics = in.Topics[:1]
		return s.withOptions([]lease.Interest{in, second})
	}
	return s.withOptions([]lease.Interest{in})
}

// noteUnsubscribedTopics records the current time for each topic that has no active subscriber.
func (s *simulation) noteUnsubscribedTopics() {
	for _, t := range s.topics {
		wanted := slices.ContainsFunc(s.agents, func(a *agent) bool { return !a.leaving && !a.drainedByOperator() && a.subscribesTo(t.name) })
		if !wanted {
			s.lastUnsubscribed[t.name] = s.now
		}
	}
}

func (a *agent) subscribesTo(topic string) bool {
	for _, in := range a.config.wanted.Interests {
		for _, t := range in.Topics {
			if t.Topic == topic {
				return true
			}
		}
	}
	return false
}

// outageTimeSince returns the total time since from for which the coordination topic was unreachable.
func (s *simulation) outageTimeSince(from time.Duration) time.Duration {
	var d time.Duration
	for _, sp := range s.outages {
		d += max(0, min(sp.to, s.now)-max(sp.from, from))
	}
	return d
}
