package combine

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/consume/budget"
	"github.com/kafka-marshal/marshal/testutil"
)

// backlogPlan is a single-topic scenario of TestRandomBacklogs, generated from a random seed.
type backlogPlan struct {
	backlog
	Way      readMode
	Call     time.Duration
	Memory   int // MaxBufferedBytes
	Handover bool
	Pause    bool
	Seek     bool
	Election bool
}

// logUniform draws a number between least and most, with every order of magnitude equally likely.
func logUniform[N int | time.Duration](r *rand.Rand, least, most N) N {
	return N(math.Round(float64(least) * math.Pow(float64(max(most, least))/float64(least), r.Float64())))
}

// These limits keep a seed cheap to run.
const (
	mostBacklogBytes    = 60 * mB
	mostBacklogMessages = 6000
	longestBacklog      = 3 * time.Minute
)

func newBacklogPlan(seed uint64) backlogPlan {
	r := rand.New(rand.NewPCG(seed, 60))
	p := backlogPlan{
		Way:      pick(r, runByKey, runByPartition, runByPartition, runBatches, readMessages, readBatches, readChannel, readClaims, readReader),
		Handover: oneIn(r, 4), Pause: oneIn(r, 4), Seek: oneIn(r, 4), Election: oneIn(r, 4),
	}
	p.Spare, p.Brokers, p.Growth, p.WholeBatches = 1, logUniform(r, 1, 8), pick(r, 0, 0, logUniform(r, 2, 100)), oneIn(r, 5)
	var size int
	for p.Partitions == 0 || 2*p.Partitions*size > mostBacklogBytes {
		p.Partitions, size = logUniform(r, 1, 1000), logUniform(r, 100, 5*mB)
	}
	if p.Way == readReader {
		p.Partitions = 1
	}
	p.Sizes = []int{size}
	for range pick(r, 0, 0, 1, 4) {
		p.Sizes = append(p.Sizes, logUniform(r, 100, size))
	}
	p.Batches = logUniform(r, 2, min(mostBacklogBytes/size, mostBacklogMessages/2)/p.Partitions)
	batches := p.Partitions * p.Batches
	p.Message = size / logUniform(r, 1, min(mostBacklogMessages/batches, size/20))
	// The memory usually holds only part of the backlog, because a limit that holds all of it has no effect.
	p.Memory = max(pick(r, logUniform(r, 16<<10, 256<<20), batches*size/logUniform(r, 1, 30), batches*size/logUniform(r, 1, 30)), 1<<10)

	// Slow calls and long round trips must leave time for the whole backlog.
	p.Call = min(logUniform(r, time.Microsecond, 20*time.Second), longestBacklog/time.Duration(p.serialCalls()))
	if !oneIn(r, 3) {
		roundTrip := min(logUniform(r, 100*time.Microsecond, 300*ms), longestBacklog/time.Duration(p.serialFetches()))
		p.Distance = distance{roundTrip: roundTrip, bandwidth: logUniform(r, 10*mB, 1000*mB)}
	}
	if oneIn(r, 3) { // add partitions that stay idle
		p.Spare = logUniform(r, 1, 1001-p.Partitions)
	}
	return p
}

// inMemory returns how many of the largest batches are certain to fit in a worker's memory at once.
func (p backlogPlan) inMemory() int { return max(p.Memory/2/(p.Sizes[0]*5/4+500), 1) }

// serialCalls returns how many handler calls may have to run one after another.
func (p backlogPlan) serialCalls() int {
	perPartition, side := p.Batches*max(p.Sizes[0]/p.Message, 1), 1
	switch p.Way {
	case runByKey, runByPartition, runBatches, readClaims:
		side = min(p.Partitions, p.inMemory(), 16)
	}
	return perPartition * ((p.Partitions + side - 1) / side)
}

// serialFetches returns how many fetches may have to run one after another.
func (p backlogPlan) serialFetches() int {
	each := max(min(p.inMemory()/2, 4*mB/p.Sizes[0]), 1)
	return p.Partitions*p.Batches/min(each, p.Partitions*max(min(each/p.Partitions, mB/p.Sizes[0]), 1)) + 1
}

// TestRandomBacklogs generates scenarios with one to four topics, a network, an application and
// MaxBufferedBytes. Their sizes and speeds vary over several orders of magnitude. It checks the bytes
// downloaded, the memory, the time, and that no partition starves. A scenario with a single topic may
// also have a leader election, a pause, a seek and a handover. Those with several topics are in
// backlog_mixture_test.go. Every third seed has several topics and a network link that is the
// bottleneck.
func TestRandomBacklogs(t *testing.T) {
	for i := range seedsToRun() {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			if seed%3 == 2 {
				newLinkMixture(seed).checkLink(t)
				return
			}
			if m := newMixture(seed); len(m.Topics) > 1 {
				m.check(t)
				return
			}
			p := newBacklogPlan(seed)
			defer func() {
				if t.Failed() {
					t.Logf("the plan: %+v", p)
				}
			}()
			if p.Way == readReader {
				withBacklog(t, p.backlog, p.runReader)
			} else {
				withBacklog(t, p.backlog, p.run)
			}
		})
	}
}

// durations returns how long the backlog should take, and how much of that time is due to the bandwidth.
func (p backlogPlan) durations(stored int) (usual, transfer time.Duration) {
	if p.Distance.bandwidth > 0 {
		transfer = time.Duration(stored) * time.Second / time.Duration(p.Distance.bandwidth)
	}
	return time.Duration(p.serialCalls())*p.Call + time.Duration(p.serialFetches())*p.Distance.roundTrip + transfer, transfer
}

// maxWait returns how long a partition may have to wait, given the duration of the whole backlog. That
// is the time to handle the batches in memory, and one more request for every partition.
func (p backlogPlan) maxWait(whole time.Duration) time.Duration {
	average := 0.0
	for _, size := range p.Sizes {
		average += float64(size) / float64(len(p.Sizes))
	}
	part := float64(p.Memory+p.Partitions*max(p.Sizes[0], budget.MinPartBytes)) / (average * float64(p.Partitions*p.Batches))
	return time.Duration(min(part, 1) * float64(whole))
}

// runReader reads the only partition with a Reader, which has no group and cannot be paused.
func (p backlogPlan) runReader(t *testing.T, c *backlogFixture) {
	c.setCallTime(p.Call)
	usual, _ := p.durations(c.stored)
	config := c.k.Config("reader")
	config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, &link{k: c.k, via: c.gateway}
	reader, err := marshal.NewReader(marshal.ReaderConfig{Brokers: c.k.Addrs(), Topic: "t", MaxBufferedBytes: p.Memory},
		marshal.WithSaramaConfig(config), marshal.WithLogger(testutil.Logger(t)))
	must(t, err)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer func() { assert.NoError(t, reader.Close()) }()
	wg.Go(func() {
		for m, err := range reader.Messages(bg) {
			if assert.NoError(t, err) {
				assert.NoError(t, reader.Healthy())
				assert.NoError(t, c.handle(bg, m))
			}
		}
	})

	time.Sleep(usual / 20)
	repeats := 0
	if p.Election {
		c.placeLeaders(1)
		repeats++
	}
	if p.Seek {
		must(t, reader.SetOffset(0))
		c.expectRedelivery(0)
		repeats++
	}
	c.await(2*usual + 100*p.Distance.roundTrip + 10*p.Call + 10*time.Second)
	p.checkDownloads(t, c, repeats)
}

func (p backlogPlan) run(t *testing.T, c *backlogFixture) {
	live := int32(p.Partitions)
	c.way, c.co = p.Way, marshal.ConsumerOptions{MaxBufferedBytes: p.Memory, DrainTimeout: 2*p.Call + time.Second}
	c.work = func(ctx context.Context, partition int32) {
		if partition != live {
			_ = sleep(ctx, p.Call)
		}
	}
	roundTrip := p.Distance.roundTrip
	usual, transfer := p.durations(c.stored)
	began := time.Now()
	a := c.join("a")
	require.True(t, within(time.Minute, func() bool { return len(a.c.Stats().Partitions) == p.Partitions+p.Spare }), "a must get all partitions")

	// A message of a caught-up partition waits only for the calls ahead of it, and not for the backlog.
	time.Sleep(usual / 20)
	c.append(live, 100)
	wait := 2*time.Second + 20*roundTrip + transfer/2
	if p.Way != readClaims {
		wait += time.Duration(p.Partitions+2) * (2*p.Call + 100*ms)
	}
	// Unlike Kafka, the embedded broker visits the idle partitions of a fetch session last, and not at all if the
	// others fill the response. The worker then learns of the message only when it next reads the end offsets.
	if took := c.awaitPartition(live, 1, wait); !p.WholeBatches {
		assert.Less(t, took, wait, "a live message")
	}

	// After an election, a pause, a seek or a handover, the worker fetches again what it had in memory.
	repeats, partition := 0, int32(c.random.IntN(p.Partitions))
	var pauses time.Duration
	if p.Election {
		c.placeLeaders(1)
		repeats++
	}
	if p.Pause {
		pauses = logUniform(c.random, 10*ms, 10*time.Second)
		for i := range live {
			if i%2 == partition%2 {
				a.c.Pause("t", i)
			}
		}
		time.Sleep(pauses)
		for i := range live {
			a.c.Resume("t", i)
		}
		repeats++
	}
	if p.Seek {
		must(t, a.c.Seek(bg, "t", partition, 0))
		c.expectRedelivery(partition)
		usual, repeats = 2*usual, repeats+1
	}
	if p.Handover {
		b := c.join("b")
		time.Sleep(usual/10 + 20*roundTrip)
		b.stop()
		repeats += 3
	}
	delays := pauses + 100*roundTrip + 10*p.Call + 10*time.Second
	c.await(2*usual + delays - time.Since(began))
	t.Logf("the slowest messages took [%v]", time.Since(began))
	assert.Less(t, c.longestWait(), p.maxWait(2*usual)+delays, "the longest wait of a partition")
	p.checkDownloads(t, c, repeats)
	c.checkMemoryAndHealth()
}

// isSlow reports whether a partition may go without a call for over a second, although it has messages in memory.
func (p backlogPlan) isSlow() bool {
	oneReader := p.Way == readMessages || p.Way == readBatches || p.Way == readChannel
	return p.Call > time.Second || oneReader && time.Duration(p.Partitions)*p.Call > time.Second
}

// checkDownloads checks the bytes downloaded. repeats is how often the worker may have refetched
// everything in its memory.
func (p backlogPlan) checkDownloads(t *testing.T, c *backlogFixture, repeats int) {
	t.Helper()
	// A worker may have to drop its first responses, because it does not know their decompressed sizes yet.
	growth := float64(max(p.Growth, 1))
	firstResponses := 0
	if p.Growth > 10 {
		firstResponses = p.Memory / 10
	}
	again := float64(repeats)*float64(min(p.Memory, p.Partitions*p.Batches*p.Sizes[0]))/growth + float64((repeats+1)*(2*p.Brokers*c.largestOnWire+firstResponses))
	again += float64(20 * p.Partitions * p.Batches) // a response may end with the first bytes of the next batch
	if p.isSlow() {
		again += c.refetchAllowance(time.Since(c.began))
	}
	times := 1.2
	if len(p.Sizes) > 1 && !p.WholeBatches { // until the next batch's size is known, a response may end inside a large batch
		times = 1.35
	}
	downloaded, _ := c.gateway.downloaded()
	assert.LessOrEqual(t, float64(downloaded), times*float64(c.stored)+again, "downloaded %.2f times", c.downloads())
}
