package combine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestOperatorWhoFollowsWhySkipsNoGoodMessage(t *testing.T) {
	seeds := []uint64{seedWithBuffer, seedWithOutage, seedWithHungFlush}
	if rounds.Full() || *seedCount > 0 || *firstSeed > 0 {
		seeds = nil
		for i := range seedsToRun() {
			seeds = append(seeds, *firstSeed+i)
		}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) { playLoopPlan(t, seed) })
		})
	}
}

// These quick seeds have the three ways in which a good message becomes overdue.
const seedWithBuffer, seedWithOutage, seedWithHungFlush = 8, 160, 168

// operator runs each skip command that why offers.
type operator struct {
	t       *testing.T
	admin   *marshal.Admin
	skipped []string
	said    []string // in each round; a message is named as in "offset 3 of t/1,"
}

// watch asks why every two seconds for the given time.
func (o *operator) watch(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(min(2*time.Second, time.Until(end))) {
		state, err := o.admin.State(bg, "g")
		must(o.t, err)
		var said strings.Builder
		for _, problem := range state.Problems {
			place := fmt.Sprintf("offset %d of t/%d", problem.Offset, problem.Partition)
			if said.WriteString(problem.Text + "\n"); problem.Code == "stalled" {
				said.WriteString(place + ",\n")
			}
			if strings.HasPrefix(problem.Command, "marshal skip") {
				_, err := o.admin.Skip(bg, "g", "t", problem.Partition, problem.Offset, noOptions)
				must(o.t, err)
				o.skipped = append(o.skipped, place)
			}
		}
		o.said = append(o.said, said.String())
	}
}

// awaitNoLag checks that the group works off its backlog. A reader at its capacity needs as long for that as
// the backlog took to grow.
func (o *operator) awaitNoLag(limit time.Duration) {
	for end := time.Now().Add(limit); ; time.Sleep(2 * time.Second) {
		state, err := o.admin.State(bg, "g")
		must(o.t, err)
		lags := slices.ContainsFunc(state.Keys, func(k marshal.KeyLag) bool { return k.Lag > 0 })
		if !lags || !assert.True(o.t, time.Now().Before(end), "a backlog remains after the outage") {
			return
		}
	}
}

func playLoopPlan(t *testing.T, seed uint64) {
	p, r := newLoopPlan(seed), rand.New(rand.NewPCG(seed, 1))
	t.Logf("%+v", p)
	broker := testutil.NewCluster(t, testutil.WithTopic("t", int32(p.Partitions)))
	ctx, stop := context.WithCancel(bg)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var workers []*marshal.Consumer
	record := new(loopRecord)
	for i := range p.Workers {
		workers = append(workers, loopWorker{p, t, ctx, fmt.Sprint("w", i), record}.start(broker, &running))
	}
	o := &operator{t: t, admin: workers[0].Marshaler().Admin()}
	time.Sleep(5 * time.Second)
	if p.Outage > 0 {
		p.playOutage(o, broker, workers, record)
	}

	produced := make(chan string, 1)
	running.Go(func() { produced <- p.produce(t, r, broker) })
	o.said = nil
	o.watch(3 * time.Minute)
	bad := <-produced
	assert.Subset(t, []string{bad}, o.skipped, "a good message was skipped")
	if !p.InFlush {
		names := func(said string) bool { return strings.Contains(said, bad+",") }
		assert.True(t, slices.ContainsFunc(o.said, names), "why never named %s", bad)
		if last := o.said[len(o.said)-1]; len(o.skipped) == 0 {
			assert.True(t, names(last), "why no longer names %s:\n%s", bad, last)
		}
	}
	if p.Workers == 1 && p.FlushSize == 1 && p.StallTimeout == 0 {
		assert.Contains(t, o.skipped, bad, "nothing else is in flight for long")
	}
	var hung []string
	for client := range record.hung.Range {
		hung = append(hung, client.(string))
	}
	assert.LessOrEqual(t, len(hung), 2, "%s has hung %v", bad, hung)
	assert.True(t, seed != seedWithOutage || record.retried.Load(), "no flush waited for the store")
	assert.True(t, seed != seedWithHungFlush || record.flushHung.Load(), "no flush hung")
}

// playOutage takes the store down under steady traffic, and checks that every worker then gets its share back.
func (p loopPlan) playOutage(o *operator, broker *testutil.Cluster, workers []*marshal.Consumer, record *loopRecord) {
	t := o.t
	ctx, stop := context.WithCancel(bg)
	var producing sync.WaitGroup
	producing.Go(func() {
		gap := max(time.Second/time.Duration(min(p.Partitions, 10)), 2*p.Handling) // one reader can keep up
		for i := 0; sleep(ctx, gap) == nil; i++ {
			_, err := broker.Produce("t", int32(i%p.Partitions), testutil.Text("good"), testutil.Text("good"))
			assert.NoError(t, err)
		}
	})
	defer o.awaitNoLag(p.Outage + time.Minute + 2*p.FlushEvery)
	defer time.Sleep(time.Minute + 2*p.FlushEvery) // the workers settle
	defer producing.Wait()
	defer stop()

	time.Sleep(3 * time.Second)
	record.down.Store(true)
	o.watch(p.Outage)
	record.down.Store(false)
	o.watch(max(p.StallTimeout, 30*time.Second))
	for i, c := range workers {
		assert.GreaterOrEqual(t, c.GetCurrentLoad(), p.Partitions/p.Workers, "the share of w%d", i)
		if c.GetCurrentLoad() > 0 { // otherwise nothing can show that it receives
			assert.NoError(t, c.Healthy(), "w%d", i)
		}
	}
}
