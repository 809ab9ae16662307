package combine

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// heavyBacklog is a backlog whose first batches take nearly all of the default MaxBufferedBytes.
var heavyBacklog = backlog{Partitions: 60, Batches: 3, Sizes: []int{mB}, Message: kB}

// forever is the duration of a call that never returns.
const forever = 24 * time.Hour

func (b backlog) withTopics(others ...backlog) backlog {
	b.Others = others
	return b
}

// setCallTimes sets how long a handler call takes for each topic. It also raises Concurrency, so that
// all partitions can have calls at once.
func (c *backlogFixture) setCallTimes(calls ...time.Duration) {
	c.ro.Concurrency, c.co.DrainTimeout = 10_000, time.Second
	c.work = func(ctx context.Context, p int32) { _ = sleep(ctx, calls[c.topicOf(p)]) }
}

// readChannelInParallel reads ConsumeChannel with a goroutine for each partition, as the manual describes.
func (c *backlogFixture) readChannelInParallel() {
	c.way, c.co.MaxInFlight = readCustom, 10
	c.reader = func(ctx context.Context, consumer *marshal.Consumer) error {
		var wg sync.WaitGroup
		defer wg.Wait()
		queues := make([]chan *marshal.Message, len(c.ends))
		for p := range queues {
			queues[p] = make(chan *marshal.Message, c.co.MaxInFlight)
			defer close(queues[p])
			wg.Go(func() {
				for m := range queues[p] {
					if c.handle(ctx, m) == nil {
						_ = m.Commit() // the worker may be stopping
					}
				}
			})
		}
		for channel := consumer.ConsumeChannel(); ; {
			select {
			case m := <-channel:
				queues[c.numberOf(m)] <- m
			case <-ctx.Done():
				return nil
			}
		}
	}
}

// forEachReadMode runs f for each way of reading that handles partitions concurrently.
// Without LONG_TESTS=1, it runs only the first.
func forEachReadMode(t *testing.T, b backlog, f func(*testing.T, *backlogFixture)) {
	for _, way := range rounds.First(1, []readMode{runByPartition, readClaims, readChannel}) {
		t.Run(string(way), func(t *testing.T) {
			withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
				if c.way = way; way == readChannel {
					c.readChannelInParallel()
				}
				f(t, c)
				downloaded, _ := c.gateway.downloaded()
				assert.Less(t, float64(downloaded), 1.2*float64(c.stored)+c.refetchAllowance(time.Since(c.began)))
				c.checkMemoryAndHealth()
				assert.Empty(t, c.memoryError)
			})
		})
	}
}

func TestABacklogDoesNotDelayAnotherTopic(t *testing.T) {
	type work struct {
		backlog
		batches int
		call    time.Duration // chosen so that each partition has 10 s of work
		after   time.Duration
	}
	one, twenty := backlog{Partitions: 1, Sizes: []int{mB}, Message: 50 * kB}, backlog{Partitions: 20, Sizes: []int{mB}, Message: 50 * kB}
	cases := map[string]work{
		"one partition, from the start":     {one, 10, 50 * ms, 0},
		"one partition, later":              {one, 10, 50 * ms, 5 * time.Second},
		"twenty partitions, from the start": {twenty, 2, 250 * ms, 0},
		"twenty partitions, later":          {twenty, 2, 250 * ms, 5 * time.Second},
	}
	for name, w := range rounds.Cases(t, cases, "twenty partitions, later") {
		t.Run(name, func(t *testing.T) {
			forEachReadMode(t, heavyBacklog.withTopics(w.backlog), func(t *testing.T, c *backlogFixture) {
				c.setCallTimes(time.Second, w.call)
				if w.after == 0 {
					c.fill(c.topics[1], w.batches)
				}
				c.join("a")
				if w.after > 0 {
					time.Sleep(w.after)
					c.fill(c.topics[1], w.batches)
				}
				took := c.slowest(1, time.Minute)
				t.Logf("10 s of work took %v", took)
				assert.Less(t, took, 15*time.Second)
			})
		})
	}
}

func TestABacklogDoesNotDelayASmallerBacklogOfAnotherTopic(t *testing.T) {
	live := backlog{Partitions: 1, Batches: 500, Sizes: []int{2 * kB}, Message: 2 * kB}
	forEachReadMode(t, heavyBacklog.withTopics(live), func(t *testing.T, c *backlogFixture) {
		c.setCallTimes(time.Second, 4*ms)
		c.join("a")
		took := c.slowest(1, time.Minute)
		t.Logf("2 s of work took %v", took)
		assert.Less(t, took, 3*time.Second)
	})
}

func TestABacklogDoesNotDelayLargeLiveMessages(t *testing.T) {
	live := backlog{Partitions: 4, Sizes: []int{50 * kB, 75 * kB, 100 * kB}, Message: 100 * kB}
	for _, partitions := range rounds.First(1, []int{100, 60}) {
		t.Run(strconv.Itoa(partitions), func(t *testing.T) {
			forEachReadMode(t, heavyBacklog.with(func(b *backlog) { b.Partitions = partitions }).withTopics(live), func(t *testing.T, c *backlogFixture) {
				c.setCallTimes(time.Second, time.Second)
				c.join("a")
				for range 20 {
					c.fill(c.topics[1], 1)
					time.Sleep(4 * time.Second)
				}
				took := c.slowest(1, time.Minute)
				t.Logf("a live message took at most %v", took)
				assert.Less(t, took, 3*time.Second)
			})
		})
	}
}

func TestAHangingBacklogDoesNotDelayOtherTopics(t *testing.T) {
	second := backlog{Partitions: 20, Sizes: []int{mB}, Message: 50 * kB}
	live := backlog{Partitions: 1, Sizes: []int{200}, Message: 200}
	forEachReadMode(t, heavyBacklog.withTopics(second, live), func(t *testing.T, c *backlogFixture) {
		c.setCallTimes(forever, 250*ms, 2*time.Second)
		c.join("a")
		for i := range 8 {
			if c.fill(c.topics[2], 1); i == 2 {
				c.fill(c.topics[1], 2)
			}
			time.Sleep(2 * time.Second)
		}
		took := c.slowest(1, time.Minute)
		t.Logf("10 s of work took %v", took)
		assert.Less(t, took, 20*time.Second)
		assert.Less(t, c.slowest(2, time.Minute), 5*time.Second, "a live message with a call of 2 s")
	})
}

// Each of the 20 keys of the second topic needs ten calls of a second. To run the keys concurrently,
// that topic must hold more memory than its partitions' shares.
func TestAHangingBacklogDoesNotLimitAnotherTopicsConcurrency(t *testing.T) {
	keyed := backlog{Partitions: 2, Sizes: []int{100 * kB}, Message: 5 * kB}
	withBacklog(t, keyed.with(func(b *backlog) { b.Partitions, b.Batches = 100, 2 }).withTopics(keyed), func(t *testing.T, c *backlogFixture) {
		c.co = smallMemory
		c.setCallTimes(forever, time.Second)
		c.join("a")
		time.Sleep(3 * time.Second)
		c.fill(c.topics[1], 10)
		assert.Less(t, c.slowest(1, time.Minute), 15*time.Second)
	})
}

// The blocked messages stay in memory, so their topic always uses more memory than the other one. Its
// only healthy partition must still be fetched.
func TestHealthyPartitionIsFetchedThoughTheRestOfItsTopicIsBlocked(t *testing.T) {
	endless := backlog{Partitions: 40, Batches: 30, Sizes: []int{90 * kB}, Message: 45 * kB}
	withBacklog(t, backlog{Partitions: 40, Spare: 1, Batches: 1, Sizes: []int{90 * kB}, Message: 90 * kB}.withTopics(endless), func(t *testing.T, c *backlogFixture) {
		healthy := int32(c.Partitions)
		c.way, c.co, c.ro.Concurrency = runByPartition, smallMemory, 200
		c.work = func(ctx context.Context, p int32) {
			if p < healthy {
				<-ctx.Done()
			}
			_ = sleep(ctx, 10*time.Second)
		}
		c.join("a")
		time.Sleep(time.Minute)
		for range 3 {
			c.append(healthy, 90*kB)
		}
		took := c.awaitPartition(healthy, 3, 10*time.Minute)
		t.Logf("three batches took %v", took)
		assert.Less(t, took, 4*time.Minute, "each batch may wait for a minute, and its call takes 10 s")
	})
}

// The network link limits the backlog, so the backlog's topic never uses much memory, and its
// partitions fill every request. The other topic uses far more memory, which its blocked partitions
// hold.
func TestABacklogDoesNotDelayAPartlyBlockedTopicOnASaturatedNetwork(t *testing.T) {
	type setup struct {
		way               readMode
		postpone          bool
		blocked           int // the number of blocked partitions, which have 30 MB in total
		backlogs, brokers int
	}
	cases := map[string]setup{
		"postponed messages": {runByKey, true, 2, 1, 1},
		"calls that hang":    {runByKey, false, 2, 1, 1},
		"two backlogs":       {runByKey, true, 2, 2, 1},
		"three brokers":      {runByKey, true, 2, 1, 3},
		"Claims":             {readClaims, false, 30, 1, 1},
		"ConsumeChannel":     {readChannel, false, 30, 1, 1},
	}
	scale := int(rounds.Count(1, 8)) // divides the sizes and the bandwidth, so the times stay the same
	for name, s := range rounds.Cases(t, cases, "postponed messages") {
		t.Run(name, func(t *testing.T) {
			b := backlog{
				Partitions: s.blocked, Spare: 10, Batches: 30 / s.blocked, Sizes: []int{mB / scale}, Message: 20 * kB / scale,
				Brokers: s.brokers, Distance: distance{roundTrip: ms, bandwidth: 10 * mB / scale, gradual: true},
			}
			quick := backlog{Partitions: 48 / s.backlogs, Sizes: []int{mB / scale}, Message: 250 * kB / scale}
			withBacklog(t, b.withTopics(slices.Repeat([]backlog{quick}, s.backlogs)...), func(t *testing.T, c *backlogFixture) {
				c.co.MaxBufferedBytes, c.co.MaxBytes = 64<<20/scale, 8<<20/scale
				if c.way = s.way; s.way == readChannel {
					c.readChannelInParallel()
				}
				c.setCallTimes(ms, ms, ms)
				c.block(c.topics[0].lagging(), s.postpone)
				c.join("a")
				time.Sleep(10 * time.Second)
				for _, topic := range c.topics[1:] {
					c.fill(topic, 9)
				}
				for range 5 {
					time.Sleep(4 * time.Second)
					for _, p := range c.topics[0].spare() {
						c.append(p, 100*kB) // more than a partition's first request asks for
					}
				}
				live, backlog := c.slowestOf(c.topics[0].spare(), time.Minute), time.Duration(0)
				for i := range s.backlogs {
					backlog = max(backlog, c.slowest(1+i, time.Minute))
				}
				t.Logf("a live message took at most %v, and the backlog %v; downloaded %.2f times", live, backlog, c.downloads())
				assert.Less(t, live, 12*time.Second)
				assert.Less(t, backlog, 52*time.Second, "the link needs 43 s for the backlog")
				assert.Less(t, c.downloads(), 1.1)
			})
		})
	}
}

// block makes the handler hang for some partitions, or postpone their messages. Call it after setting c.work.
func (c *backlogFixture) block(partitions []int32, postpone bool) {
	if postpone {
		c.postponed = append(c.postponed, partitions...)
	}
	work := c.work
	c.work = func(ctx context.Context, p int32) {
		if slices.Contains(partitions, p) {
			<-ctx.Done()
		}
		work(ctx, p)
	}
}

// The first topic fills the memory while its calls hang, and its fetched batches are discarded to make
// room for the backlog. By the time the calls return, no partition is waiting for memory.
func TestABacklogDoesNotDelayUnblockedPartitionsOnASaturatedNetwork(t *testing.T) {
	b := backlog{Partitions: 30, Batches: 2, Sizes: []int{125 * kB}, Message: 5 * kB, Distance: distance{roundTrip: ms, bandwidth: mB}}
	forEachReadMode(t, b.withTopics(backlog{Partitions: 48, Sizes: []int{60 * kB}, Message: 60 * kB}), func(t *testing.T, c *backlogFixture) {
		c.co.MaxBufferedBytes, c.co.MaxBytes = 4<<20, 128<<10
		c.setCallTimes(ms, ms)
		until := time.Now().Add(30 * time.Second)
		c.work = func(ctx context.Context, p int32) {
			if c.topicOf(p) == 0 {
				_ = sleep(ctx, time.Until(until))
			}
		}
		c.join("a")
		time.Sleep(10 * time.Second)
		c.fill(c.topics[1], 25)
		took := c.slowest(0, 2*time.Minute) - 30*time.Second
		t.Logf("the topic took %v after its calls returned", took)
		assert.Less(t, took, 20*time.Second, "with half of the link, the topic needs 15 s")
	})
}

// The first topic has filled whole fetch requests on its own. That must not lower its priority once it has caught up.
func TestABacklogDoesNotDelayACaughtUpTopicOnASaturatedNetwork(t *testing.T) {
	scale := int(rounds.Count(1, 8)) // divides the sizes and the bandwidth, so the times stay the same
	for name, holdsMessages := range rounds.Cases(t, map[string]bool{"it is idle": false, "some calls hang": true}, "some calls hang") {
		t.Run(name, func(t *testing.T) {
			batch := 400 * kB / scale
			b := backlog{
				Partitions: 100, Sizes: []int{batch}, Message: batch / 4,
				Distance: distance{roundTrip: ms, bandwidth: 10 * mB / scale, gradual: true},
			}
			other := backlog{Partitions: 6, Sizes: []int{mB / scale}, Message: 250 * kB / scale}
			withBacklog(t, b.withTopics(slices.Repeat([]backlog{other}, 8)...), func(t *testing.T, c *backlogFixture) {
				c.co.MaxBufferedBytes, c.co.MaxBytes, c.co.DrainTimeout = 64<<20/scale, 8<<20/scale, time.Second
				c.way = readCustom
				c.reader = func(ctx context.Context, consumer *marshal.Consumer) error {
					return consumer.Run(ctx, func(call context.Context, m *marshal.Message) error {
						err := c.handle(call, m)
						if holdsMessages && m.Topic == "t" && m.Offset == 0 {
							<-call.Done()
						}
						return err
					}, marshal.RunOptions{Concurrency: 1000, Order: marshal.OrderNone})
				}
				// The messages whose handler calls hang are small. Large ones would cause a memory
				// shortage, and that alone would give their topic the lowest priority for fetching.
				for _, p := range c.topics[0].partitions() {
					c.append(p, 10)
				}
				c.join("a")
				c.await(5 * time.Second)
				c.fill(c.topics[0], 3)
				c.await(time.Minute)
				time.Sleep(5 * time.Second)
				clear(c.took)

				for _, topic := range c.topics[1:] {
					c.fill(topic, 12)
				}
				for _, p := range c.random.Perm(b.Partitions)[:50] {
					time.Sleep(time.Second)
					c.append(int32(p), batch)
				}
				live := c.slowest(0, time.Minute)
				t.Logf("a live message took at most %v", live)
				assert.Less(t, live, 8*time.Second)
				c.await(20 * time.Second) // the link needs a minute for everything
			})
		})
	}
}

// readRoundRobin makes the application take the next message of each claim in turn, as a merge of the
// partitions does.
func (c *backlogFixture) readRoundRobin() {
	c.way = readCustom
	c.reader = func(ctx context.Context, consumer *marshal.Consumer) error {
		var claims []func() (*marshal.Message, error, bool)
		for claim, err := range consumer.Claims(ctx) {
			if err != nil {
				return err
			}
			next, stop := iter.Pull2(claim.Messages(ctx))
			defer stop()
			if claims = append(claims, next); len(claims) == len(c.ends) {
				break
			}
		}
		for i := 0; ctx.Err() == nil; i++ {
			m, err, ok := claims[i%len(claims)]()
			if !ok || err != nil {
				return err
			}
			if c.handle(ctx, m) == nil {
				_ = m.Commit() // the worker may be stopping
			}
		}
		return nil
	}
}

// commitInRounds makes the application read ConsumeChannel, and commit once every partition is at MaxInFlight.
func (c *backlogFixture) commitInRounds() {
	c.way, c.co.MaxInFlight = readCustom, 100
	c.reader = func(ctx context.Context, consumer *marshal.Consumer) error {
		var round []*marshal.Message
		for channel := consumer.ConsumeChannel(); ; {
			select {
			case m := <-channel:
				round = append(round, m)
			case <-ctx.Done():
				return nil
			}
			if len(round) == len(c.ends)*c.co.MaxInFlight && c.handle(ctx, round...) == nil {
				for _, m := range round {
					_ = m.Commit() // the worker may be stopping
				}
				round = nil
			}
		}
	}
}

// lockstepApps lists applications that need a batch of every partition at once.
var lockstepApps = map[string]func(*backlogFixture){"a merge": (*backlogFixture).readRoundRobin, "commits in rounds": (*backlogFixture).commitInRounds}

func TestAllPartitionsAreDeliveredAtOnceIfABatchOfEachFitsInMemory(t *testing.T) {
	for name, read := range rounds.Cases(t, lockstepApps, "a merge") {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, heavyBacklog.with(func(b *backlog) { b.Batches = 2 }), func(t *testing.T, c *backlogFixture) {
				read(c)
				c.join("a")
				t.Logf("it took %v", c.await(600*ms))
				assert.LessOrEqual(t, c.downloads(), 1.2)
				c.checkMemoryAndHealth()
			})
		})
	}
}

// Round trips limit each partition's speed, so the first partitions prefetch into the memory that the
// others will need.
func TestPrefetchingDoesNotStallAnApplicationThatMergesPartitions(t *testing.T) {
	far := backlog{Partitions: 55, Batches: 6, Sizes: []int{100 * kB}, Message: kB, Distance: distance{roundTrip: 30 * ms}}
	for name, read := range rounds.Cases(t, lockstepApps, "a merge") {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, far, func(t *testing.T, c *backlogFixture) {
				c.co = smallMemory
				read(c)
				c.join("a")
				t.Logf("it took %v, and downloaded %.2f times", c.await(3*time.Second), c.downloads())
				assert.LessOrEqual(t, c.downloads(), 1.2)
			})
		})
	}
}

func TestHealthySuggestsASufficientMaxBufferedBytes(t *testing.T) {
	b := backlog{Partitions: 100, Batches: 2, Sizes: []int{100 * kB}, Message: 100}
	for name, read := range rounds.Cases(t, lockstepApps, "a merge") {
		t.Run(name, func(t *testing.T) {
			var enough int
			withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
				c.co = smallMemory
				read(c)
				w := c.join("a")
				time.Sleep(55 * time.Second)
				require.NotContains(t, healthOf(w), "wait for memory")
				require.True(t, within(2*time.Minute, func() bool { return strings.Contains(healthOf(w), "wait for memory") }))
				t.Logf("Healthy reported the problem after %v", time.Since(c.began))
				for range 6 {
					time.Sleep(20 * time.Second)
					require.Contains(t, healthOf(w), "wait for memory")
				}
				assert.True(t, c.logged("wait for memory"))
				probe := httptest.NewRecorder()
				w.m.LivenessHandler().ServeHTTP(probe, nil)
				assert.Equal(t, http.StatusOK, probe.Code)
				named := regexp.MustCompile(`to (\d+) MiB`).FindStringSubmatch(healthOf(w))
				require.NotNil(t, named)
				enough, _ = strconv.Atoi(named[1])

				w.c.Pause("t")
				time.Sleep(10 * time.Second)
				assert.NotContains(t, healthOf(w), "wait for memory", "no partition waits any more")
			})
			assert.Less(t, enough<<20, 3*b.Partitions*b.Sizes[0])
			withBacklog(t, b, func(_ *testing.T, c *backlogFixture) {
				c.co.MaxBufferedBytes = enough << 20
				read(c)
				c.join("a")
				c.await(600 * ms)
			})
		})
	}
}

func healthOf(w *process) string { return fmt.Sprint(w.c.Healthy()) }

func TestRefetchesAreRareOnceEveryPartitionHasHadAHandlerCall(t *testing.T) {
	endless := manyPartitions.with(func(b *backlog) { b.Spare, b.Message = 0, 100 })
	for _, call := range rounds.First(1, []time.Duration{20 * time.Second, time.Second}) {
		t.Run(call.String(), func(t *testing.T) {
			forEachReadMode(t, endless, func(t *testing.T, c *backlogFixture) {
				c.co.MaxBufferedBytes = smallMemory.MaxBufferedBytes
				c.setCallTimes(call)
				c.join("a")
				time.Sleep(150 * time.Second)
				c.statsMu.Lock()
				assert.NotContains(t, c.lastSeen, time.Time{}, "a partition has had no handler call")
				c.statsMu.Unlock()
				before, _ := c.gateway.downloaded()
				time.Sleep(10 * time.Minute)
				after, _ := c.gateway.downloaded()
				t.Logf("downloaded %.2f of the allowance for refetches; a partition waited for %v", float64(after-before)/c.refetchAllowance(10*time.Minute), c.longestWait())
				assert.Less(t, float64(after-before), c.refetchAllowance(10*time.Minute)/5)
			})
		})
	}
}
