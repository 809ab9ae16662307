package combine

import (
	"bytes"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// simulation is one run of a plan. It knows every message and every call.
type simulation struct {
	plan
	seed    uint64
	t       *testing.T
	broker  *testenv.Broker
	gateway *gateway // nil unless the plan needs one
	admin   *marshal.Admin
	places  []place
	record  timedText
	history *log.Logger // writes to record

	commands sync.WaitGroup // events that are still in progress
	runs     sync.WaitGroup // goroutines of workers

	// sabotage changes a worker's options without the checks knowing.
	sabotage func(*marshal.ConsumerOptions, *marshal.RunOptions)
	// sabotageBrokers does the same to the brokers.
	sabotageBrokers func(*kfake.Cluster)

	mu         sync.Mutex
	violations []violation
	latency    *testutil.ActiveFault

	inputs       []*input           // by ID
	logs         map[place][]*input // by offset
	keySequences map[keySequenceID]*keySequence
	killers      int  // how many messages with fateKiller have been produced
	nextFate     fate // if set, the fate of the next message
	calls        []*call
	store        map[place]*storedState // the application's database

	workers    []*worker
	live       []*worker // those that have been neither stopped nor killed
	restarts   int       // how many killed workers have yet to be replaced
	freeIDs    []string  // client IDs for which partitions are kept
	happened   map[event]int
	inProgress map[string]bool // names of commands
	seeks      []*seek
	discards   discards
	expiries   []*expiry
	pausedAt   map[place]time.Time
	down       bool // the handler's dependency is down
	storeDown  bool // the store of OnDeadLetter is down

	phase        phase
	lastProgress time.Time
}

// place is a partition, or a whole topic if Partition is -1.
type place = testutil.Place

type phase int

const (
	phaseEvents  phase = iota
	phaseCatchUp       // no more events; the workers catch up
	phaseFixed         // the handler accepts bad messages when they are replayed
	phaseOver          // the workers stop
)

// violation records the first time that a rule was broken.
type violation struct {
	rule, text string
}

func newSimulation(seed uint64, p plan) *simulation {
	s := &simulation{
		plan:         p,
		seed:         seed,
		logs:         map[place][]*input{},
		keySequences: map[keySequenceID]*keySequence{},
		store:        map[place]*storedState{},
		happened:     map[event]int{},
		inProgress:   map[string]bool{},
		pausedAt:     map[place]time.Time{},
	}
	s.history = log.New(&s.record, "", 0)
	return s
}

// rng returns the random numbers for one decision. They depend only on the seed and the decision, so a
// different scheduling of the goroutines changes as few of them as possible.
func (s *simulation) rng(kind decision, subject, round int) *rand.Rand {
	return rand.New(rand.NewPCG(s.seed, uint64(kind)<<56|uint64(subject)<<24|uint64(round)))
}

type decision int

const (
	decideStep decision = iota + 1
	decideInput
	decideCall
	decideHook
	decideWrites
)

func (s *simulation) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// violate records that a rule was broken. The caller holds the lock.
func (s *simulation) violate(rule, text string) {
	if !s.violated(rule) {
		s.violations = append(s.violations, violation{rule, text})
		s.history.Printf("VIOLATION of %q: %s", rule, text)
	}
}

func (s *simulation) violated(rule string) bool {
	return slices.ContainsFunc(s.violations, func(v violation) bool { return v.rule == rule })
}

// count returns how often the events have happened so far.
func (s *simulation) count(events ...event) (n int) {
	for _, e := range events {
		n += s.happened[e]
	}
	return n
}

// kafkaReliable reports whether every request of every worker has had a normal response so far.
func (s *simulation) kafkaReliable() bool {
	return s.count(eventDisconnect, eventCrash, eventKill, eventLose, eventRefuse, eventReset, eventElect, eventRecreate)+s.countWriteFaults() == 0
}

// drainsComplete reports whether every drain so far has waited for its calls.
func (s *simulation) drainsComplete() bool {
	return s.Consumer.DrainTimeout == 0 && s.count(eventDrainTimeout) == 0
}

// handoversClean reports whether every claim so far has ended with a complete handover.
func (s *simulation) handoversClean() bool {
	return s.drainsComplete() && s.countWriteFaults() == 0 &&
		s.count(eventDisconnect, eventCrash, eventKill, eventLose, eventRefuse, eventSeek, eventSeekInHook, eventRecreate) == 0
}

// repeatsRuledOut reports whether the manual promises that no finished message has been redelivered.
// Finished ranges can be dropped after an election, or if a heartbeat cannot hold them.
func (s *simulation) repeatsRuledOut() bool {
	return s.handoversClean() && s.count(eventElect) == 0 && s.Theme != themeFullHeartbeat
}

// claimOf returns what a worker claims in order to read a partition.
func (s *simulation) claimOf(p place) place {
	if s.Consumer.ClaimEntireTopic {
		p.Partition = -1
	}
	return p
}

// setOf returns the claims that have the same owner as a partition.
func (s *simulation) setOf(p place) []place {
	if !s.Consumer.CoPartition {
		return []place{s.claimOf(p)}
	}
	var set []place
	for _, topic := range s.topics() {
		set = append(set, place{Topic: topic, Partition: p.Partition})
	}
	return set
}

func (p *plan) topics() []string { return []string{"t0", "t1"}[:p.Topics] }

// timedText collects lines, each with the time on the fake clock. It is safe for concurrent use.
type timedText struct {
	mu    sync.Mutex
	began time.Time
	text  bytes.Buffer
}

func (t *timedText) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.began.IsZero() {
		t.began = time.Now()
	}
	fmt.Fprintf(&t.text, "%8.3f %s", time.Since(t.began).Seconds(), line)
	return len(line), nil
}

func (t *timedText) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.String()
}
