package test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

var (
	startSeeds = flag.Uint64("start-seeds", 0, "the number of seeds for TestRandomStarts")
	firstStart = flag.Uint64("start-first", 1, "the first seed for TestRandomStarts")
)

// startScenario describes workers that start at the same time, while other groups keep writing to their shard.
type startScenario struct {
	Records   int // the number of records in the shard at the start
	Stopped   bool
	Truncated bool
	Indexed   bool
	Workers   int   // the number of workers, each with twice the bandwidth of the one before; if 0, an observer starts instead
	Bandwidth int64 // in bytes per second
	RoundTrip time.Duration
	Load      float64       // the fraction of the bandwidth that the other groups' records use
	Elections time.Duration // the time between leader elections, or 0 for none
}

func randomStartScenario(seed uint64) startScenario {
	r := rand.New(rand.NewPCG(seed, 0))
	between := func(least, most float64) float64 { return least * math.Pow(most/least, r.Float64()) }
	return startScenario{
		Records: int(between(10_000, 300_000)), Stopped: r.IntN(2) == 0, Truncated: r.IntN(2) == 0, Indexed: r.IntN(4) == 0,
		Workers: r.IntN(4), Bandwidth: int64(between(250e3, 25e6)), RoundTrip: time.Duration(between(1, 200)) * time.Millisecond,
		Load: between(0.01, 0.3), Elections: time.Duration(r.IntN(2)) * time.Duration(between(2, 100)) * time.Second,
	}
}

func TestStartupCatchesUpWithNewRecordsAfterSearchingALargeShard(t *testing.T) {
	for name, p := range rounds.Cases(t, map[string]startScenario{
		"a gap":       {Workers: 2},
		"no base":     {Workers: 2, Truncated: true},
		"an observer": {Stopped: true, Truncated: true, Elections: time.Minute},
	}, "a gap") {
		p.Records, p.Bandwidth, p.Load = 100_000, 160_000, 0.35
		simulateSubtest(t, name, p.run)
	}
}

// TestRandomStarts starts workers on a long shard, in scenarios that are drawn at random from seeds.
func TestRandomStarts(t *testing.T) {
	for i := range cmp.Or(*startSeeds, rounds.Count(20, 1)) {
		simulateSubtest(t, fmt.Sprint(*firstStart+i), randomStartScenario(*firstStart+i).run)
	}
}

func (p startScenario) run(t *testing.T) {
	const heartbeatBytes = 165
	t.Logf("%+v", p)
	s := newOldShard(t, testutil.WithBrokers(2))
	if p.Truncated {
		s.neighbours.Age(2*time.Hour, 100)
		require.NoError(t, s.DeleteRecords(testenv.Topic, s.shard, 1))
	}
	if p.Stopped {
		s.runAndPause()
	}
	s.neighbours.Age(2*time.Hour, p.Records)
	if p.Indexed {
		s.index()
	}
	written := int64(p.Load * float64(p.Bandwidth)) // bytes per second
	s.neighbours.Run(int(written / heartbeatBytes))
	if p.Elections > 0 {
		defer s.electEvery(p.Elections)()
	}
	logger, logs := testenv.CaptureLogs(t)
	workers := make([]*marshal.Marshaler, p.Workers)
	var starts sync.WaitGroup
	for i := range max(p.Workers, 1) {
		starts.Go(func() {
			link, began := s.NewLink(p.Bandwidth<<i, p.RoundTrip), time.Now()
			var state marshal.State
			if p.Workers == 0 {
				state = s.connect(link, marshal.WithAllGroups()).State()[0]
			} else {
				m, err := s.connect(link, marshal.WithLogger(logger)).NewMarshaler(fmt.Sprint("worker-", i), testGroup)
				if !assert.NoError(t, err) {
					return
				}
				workers[i], state = m, m.State()
			}
			size := s.ShardBytes(s.shard)
			t.Logf("read %d of %d bytes in %v", link.Downloaded(), size, time.Since(began))
			assert.Equal(t, p.Stopped, len(state.Pauses) == 1)
			rereads := 10 * written // The newest records are read several times: to confirm a gap in the history, to replay the shard, and to follow it.
			assert.Less(t, link.Downloaded(), size*12/10+maxIndexedStartBytes+rereads)
		})
	}
	starts.Wait()
	for _, m := range workers {
		require.NotNil(t, m)
		eventually(t, "the other members", func() bool { return memberCount(m) == p.Workers })
	}
	assert.Zero(t, logs.Count("warning", "different group history"))
}

// electEvery moves the shard's leader between two brokers at each interval, until stop is called.
func (s *oldShard) electEvery(interval time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var electing sync.WaitGroup
	electing.Go(func() {
		const first = 333 * time.Millisecond // Avoid whole seconds, when the other groups write: their writes are not retried after an election.
		for clock.Sleep(ctx, first); ctx.Err() == nil; clock.Sleep(ctx, interval) {
			assert.NoError(s.t, s.Kfake().MoveTopicPartition(testenv.Topic, s.shard, 1-s.Kfake().LeaderFor(testenv.Topic, s.shard)))
		}
	})
	return func() { cancel(); electing.Wait() }
}
