package combine

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"runtime/pprof"
	"sync"
	"testing"
	"time"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

// TestGroupKeepsItsGuaranteesOverWeeksOfRestarts simulates up to several weeks of a group's lifetime:
// runs and stops, crashes, retention, operators' commands and moves between two clusters. Up to 100
// workers of other groups write to the same shard of the coordination topic.
//
// A seed becomes a plan (lifetime_plan_test.go), which lifetime_script_test.go carries out. A ledger
// (lifetime_ledger_test.go) says which messages the group must, may or must not deliver. The checks are
// in lifetime_check_test.go.
func TestGroupKeepsItsGuaranteesOverWeeksOfRestarts(t *testing.T) {
	for i := range seedsToRun() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			var record timedText
			defer func() {
				if problem := recover(); problem != nil { // synctest panics if goroutines stay blocked
					t.Error(problem)
				}
				if t.Failed() {
					t.Logf("to repeat it: go test ./test/combine -run TestGroupKeepsItsGuaranteesOverWeeksOfRestarts -first %d -seeds 1 -count 20", seed)
					showHistory(t, fmt.Sprintf("lifetime-%d.txt", seed), &record)
				}
			}()
			r := rand.New(rand.NewPCG(seed, 61))
			l := &lifetime{lifetimePlan: newLifetimePlan(r), random: r, history: log.New(&record, "", 0)}
			l.neighbourPlan = newNeighbourPlan(rand.New(rand.NewPCG(seed, 71)))
			l.layout = newLayout(rand.New(rand.NewPCG(seed, 87)), l.Moves)
			pprof.Do(bg, pprof.Labels("seed", fmt.Sprint(seed)), func(context.Context) { bubble(t, l.runScript) })
		})
	}
}

// lifetime is the simulation of one lifetimePlan.
type lifetime struct {
	lifetimePlan
	neighbourPlan
	layout
	t       *testing.T
	history *log.Logger
	mirror  *testenv.Mirror

	// Only the script's goroutine uses the fields in this block.
	random    *rand.Rand
	workers   []*lifetimeWorker // the running workers
	processes sync.WaitGroup
	ending    sync.WaitGroup // clean shutdowns in progress
	started   int            // the number of workers started so far
	clientIDs int            // the number of client IDs that may not be reused
	produced  []time.Time    // when each message was produced; every partition has the same messages
	expired   int            // how many of those messages retention has removed
	moved     bool           // the group has changed clusters at least once
	arrival   time.Time      // when workers that ran through a move must have joined on the new cluster

	// mu guards the rest, and the sites' ledgers. Only the script changes the first three fields.
	mu              sync.Mutex
	active, standby *site     // the group should run on active
	holding         bool      // the application cannot finish the messages of heldKey
	replaying       bool      // an operator waits for a replay
	lastFinish      time.Time // when the application last finished a message
}

func (l *lifetime) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// violate reports that a rule was broken. It omits later violations, which would mostly follow from the first.
func (l *lifetime) violate(rule, format string, args ...any) {
	if !l.t.Failed() {
		text := fmt.Sprintf("VIOLATION of %q: %s", rule, fmt.Sprintf(format, args...))
		l.history.Print(text)
		l.t.Error(text)
	}
}

// succeed ends the test if an operation that must succeed has failed. Only the script's goroutine may call it.
func (l *lifetime) succeed(what string, err error) {
	if err != nil {
		l.violate(what+" succeeds", "%v", err)
		l.t.FailNow()
	}
}
