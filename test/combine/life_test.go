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

// TestLives plays up to weeks of a group's life: runs and stops, crashes, retention, operators' commands
// and moves between two clusters, beside up to 100 workers of other groups.
//
// A seed becomes a plan (life_plan_test.go), which life_script_test.go plays. A ledger (life_ledger_test.go)
// says which messages the group must deliver, and which it may. The checks are in life_check_test.go.
func TestLives(t *testing.T) {
	for i := range seedsToPlay() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			var record timedText
			defer func() {
				if problem := recover(); problem != nil { // synctest panics if goroutines stay blocked
					t.Error(problem)
				}
				if t.Failed() {
					t.Logf("to repeat it: go test ./test/combine -run TestLives -first %d -seeds 1 -count 20", seed)
					showHistory(t, fmt.Sprintf("life-%d.txt", seed), &record)
				}
			}()
			r := rand.New(rand.NewPCG(seed, 61))
			l := &life{lifePlan: newLifePlan(r), random: r, history: log.New(&record, "", 0)}
			l.neighbourPlan = newNeighbourPlan(rand.New(rand.NewPCG(seed, 71)))
			l.layout = newLayout(rand.New(rand.NewPCG(seed, 87)), l.Moves)
			pprof.Do(bg, pprof.Labels("seed", fmt.Sprint(seed)), func(context.Context) { bubble(t, l.play) })
		})
	}
}

// life is one run of a lifePlan.
type life struct {
	lifePlan
	neighbourPlan
	layout
	t       *testing.T
	history *log.Logger
	mirror  *testenv.Mirror

	// Only the script uses these.
	random    *rand.Rand
	workers   []*lifeWorker // those that run
	processes sync.WaitGroup
	ending    sync.WaitGroup // clean shutdowns
	started   int            // workers
	clientIDs int            // that may not be used again
	produced  []time.Time    // of each message, which every partition has
	expired   int            // how many of those retention has removed
	moved     bool           // the group has, at least once
	arrival   time.Time      // when workers that ran through a move must have joined on the new cluster

	// mu guards the rest, and the sites' ledgers. Only the script changes the first three fields.
	mu          sync.Mutex
	here, there *site     // the group is to run here
	holding     bool      // the application cannot finish the messages of heldKey
	replaying   bool      // an operator waits for a replay
	lastFinish  time.Time // of any message
}

func (l *life) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// violate reports the breach of a rule. Later ones would mostly follow from the first, so it omits them.
func (l *life) violate(rule, format string, args ...any) {
	if !l.t.Failed() {
		text := fmt.Sprintf("VIOLATION of %q: %s", rule, fmt.Sprintf(format, args...))
		l.history.Print(text)
		l.t.Error(text)
	}
}

// succeed ends the life if something that must work has failed. Only the script may call it.
func (l *life) succeed(what string, err error) {
	if err != nil {
		l.violate(what+" succeeds", "%v", err)
		l.t.FailNow()
	}
}
