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

// heavy is a backlog whose first batches take nearly all of the default MaxBufferedBytes.
var heavy = backlog{Partitions: 60, Batches: 3, Sizes: []int{mB}, Message: kB}

// hangs is the duration of a call that never returns.
const hangs = 24 * time.Hour

func (b backlog) beside(others ...backlog) backlog {
	b.Others = others
	return b
}

// takesByTopic gives the calls of each topic a duration, and Run enough calls for all partitions.
func (c *catchUp) takesByTopic(calls ...time.Duration) {
	c.ro.Concurrency, c.co.DrainTimeout = 10_000, time.Second
	c.work = func(ctx context.Context, p int32) { _ = sleep(ctx, calls[c.topicOf(p)]) }
}

// readChannelInParallel reads ConsumeChannel with a goroutine for each partition, as the manual describes.
func (c *catchUp) readChannelInParallel() {
	c.way, c.co.MaxInFlight = readOwnWay, 10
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

// forEachWay runs f for the ways of reading that handle partitions side by side. make test plays only the first.
func forEachWay(t *testing.T, b backlog, f func(*testing.T, *catchUp)) {
	for _, way := range rounds.First(1, []reading{runByPartition, readClaims, readChannel}) {
		t.Run(string(way), func(t *testing.T) {
			playBacklog(t, b, func(t *testing.T, c *catchUp) {
				if c.way = way; way == readChannel {
					c.readChannelInParallel()
				}
				f(t, c)
				downloaded, _ := c.gateway.downloaded()
				assert.Less(t, float64(downloaded), 1.2*float64(c.stored)+c.allowance(time.Since(c.began)))
				c.checkMemoryAndHealth()
				assert.Empty(t, c.starved)
			})
		})
	}
}

func TestABacklogDoesNotDelayAnotherTopic(t *testing.T) {
	type work struct {
		backlog
		batches int
		call    time.Duration // so that each partition has 10 s of work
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
			forEachWay(t, heavy.beside(w.backlog), func(t *testing.T, c *catchUp) {
				c.takesByTopic(time.Second, w.call)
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

func TestABacklogDoesNotDelayTheMessagesThatALiveTopicHasAtTheStart(t *testing.T) {
	live := backlog{Partitions: 1, Batches: 500, Sizes: []int{2 * kB}, Message: 2 * kB}
	forEachWay(t, heavy.beside(live), func(t *testing.T, c *catchUp) {
		c.takesByTopic(time.Second, 4*ms)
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
			forEachWay(t, heavy.with(func(b *backlog) { b.Partitions = partitions }).beside(live), func(t *testing.T, c *catchUp) {
				c.takesByTopic(time.Second, time.Second)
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
	forEachWay(t, heavy.beside(second, live), func(t *testing.T, c *catchUp) {
		c.takesByTopic(hangs, 250*ms, 2*time.Second)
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

// Each of the 20 keys of the other topic has ten calls of a second, so it must hold more than its partitions' shares.
func TestAHangingBacklogDoesNotLimitTheKeysOfAnotherTopic(t *testing.T) {
	keyed := backlog{Partitions: 2, Sizes: []int{100 * kB}, Message: 5 * kB}
	playBacklog(t, keyed.with(func(b *backlog) { b.Partitions, b.Batches = 100, 2 }).beside(keyed), func(t *testing.T, c *catchUp) {
		c.co = crowdLimit
		c.takesByTopic(hangs, time.Second)
		c.join("a")
		time.Sleep(3 * time.Second)
		c.fill(c.topics[1], 10)
		assert.Less(t, c.slowest(1, time.Minute), 15*time.Second)
	})
}

// The blocked messages make t the topic that has most, however long its other partitions wait.
func TestATopicWithBlockedPartitionsStillGetsTurns(t *testing.T) {
	endless := backlog{Partitions: 40, Batches: 30, Sizes: []int{90 * kB}, Message: 45 * kB}
	playBacklog(t, backlog{Partitions: 40, Spare: 1, Batches: 1, Sizes: []int{90 * kB}, Message: 90 * kB}.beside(endless), func(t *testing.T, c *catchUp) {
		healthy := int32(c.Partitions)
		c.way, c.co, c.ro.Concurrency = runByPartition, crowdLimit, 200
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
		assert.Less(t, took, 4*time.Minute, "each may wait for a minute, and its call takes 10 s")
	})
}

// The link limits the backlog, so its topic never uses much memory, and its partitions fill every request. The
// other topic has far more memory, which its blocked partitions keep.
func TestABacklogDoesNotDelayATopicWithBlockedPartitionsOnAFullLink(t *testing.T) {
	type setup struct {
		way               reading
		postpone          bool
		blocked           int // partitions, which share 30 MB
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
	scale := int(rounds.Count(1, 8)) // divides the sizes and the bandwidth, and leaves the times as they are
	for name, s := range rounds.Cases(t, cases, "postponed messages") {
		t.Run(name, func(t *testing.T) {
			b := backlog{
				Partitions: s.blocked, Spare: 10, Batches: 30 / s.blocked, Sizes: []int{mB / scale}, Message: 20 * kB / scale,
				Brokers: s.brokers, Distance: distance{roundTrip: ms, bandwidth: 10 * mB / scale, gradual: true},
			}
			quick := backlog{Partitions: 48 / s.backlogs, Sizes: []int{mB / scale}, Message: 250 * kB / scale}
			playBacklog(t, b.beside(slices.Repeat([]backlog{quick}, s.backlogs)...), func(t *testing.T, c *catchUp) {
				c.co.MaxBufferedBytes, c.co.MaxBytes = 64<<20/scale, 8<<20/scale
				if c.way = s.way; s.way == readChannel {
					c.readChannelInParallel()
				}
				c.takesByTopic(ms, ms, ms)
				c.block(c.topics[0].lagging(), s.postpone)
				c.join("a")
				time.Sleep(10 * time.Second)
				for _, topic := range c.topics[1:] {
					c.fill(topic, 9)
				}
				for range 5 {
					time.Sleep(4 * time.Second)
					for _, p := range c.topics[0].spare() {
						c.append(p, 100*kB) // more than a partition's first request is for
					}
				}
				live, backlog := c.slowestOf(c.topics[0].spare(), time.Minute), time.Duration(0)
				for i := range s.backlogs {
					backlog = max(backlog, c.slowest(1+i, time.Minute))
				}
				t.Logf("a live message took at most %v, and the backlog %v; downloaded %.2f times", live, backlog, c.downloads())
				assert.Less(t, live, 12*time.Second)
				assert.Less(t, backlog, 52*time.Second, "the link needs 43 s for it")
				assert.Less(t, c.downloads(), 1.1)
			})
		})
	}
}

// block makes the calls for some partitions hang, or postpone their messages. Call it after setting c.work.
func (c *catchUp) block(partitions []int32, postpone bool) {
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

// The first topic fills the memory while its calls hang, and its queues are discarded for the backlog. When the calls
// return, no partition waits for memory any more.
func TestABacklogDoesNotDelayPartitionsThatWereBlockedOnAFullLink(t *testing.T) {
	b := backlog{Partitions: 30, Batches: 2, Sizes: []int{125 * kB}, Message: 5 * kB, Distance: distance{roundTrip: ms, bandwidth: mB}}
	forEachWay(t, b.beside(backlog{Partitions: 48, Sizes: []int{60 * kB}, Message: 60 * kB}), func(t *testing.T, c *catchUp) {
		c.co.MaxBufferedBytes, c.co.MaxBytes = 4<<20, 128<<10
		c.takesByTopic(ms, ms)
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
		assert.Less(t, took, 20*time.Second, "half of the link needs 15 s for it")
	})
}

// The first topic has had whole requests to itself, which must not count against it once it has caught up.
func TestABacklogDoesNotDelayATopicThatHasCaughtUpOnAFullLink(t *testing.T) {
	scale := int(rounds.Count(1, 8)) // divides the sizes and the bandwidth, and leaves the times as they are
	for name, holdsMessages := range rounds.Cases(t, map[string]bool{"it is idle": false, "some calls hang": true}, "some calls hang") {
		t.Run(name, func(t *testing.T) {
			batch := 400 * kB / scale
			b := backlog{
				Partitions: 100, Sizes: []int{batch}, Message: batch / 4,
				Distance: distance{roundTrip: ms, bandwidth: 10 * mB / scale, gradual: true},
			}
			other := backlog{Partitions: 6, Sizes: []int{mB / scale}, Message: 250 * kB / scale}
			playBacklog(t, b.beside(slices.Repeat([]backlog{other}, 8)...), func(t *testing.T, c *catchUp) {
				c.co.MaxBufferedBytes, c.co.MaxBytes, c.co.DrainTimeout = 64<<20/scale, 8<<20/scale, time.Second
				c.way = readOwnWay
				c.reader = func(ctx context.Context, consumer *marshal.Consumer) error {
					return consumer.Run(ctx, func(call context.Context, m *marshal.Message) error {
						err := c.handle(call, m)
						if holdsMessages && m.Topic == "t" && m.Offset == 0 {
							<-call.Done()
						}
						return err
					}, marshal.RunOptions{Concurrency: 1000, Order: marshal.OrderNone})
				}
				// The messages that hang are small. If they made the memory short, their topic would go last for that reason.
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

// merge makes the application take the next message of each claim in turn.
func (c *catchUp) merge() {
	c.way = readOwnWay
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
func (c *catchUp) commitInRounds() {
	c.way, c.co.MaxInFlight = readOwnWay, 100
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

// lockstep lists applications that need a batch of every partition at once.
var lockstep = map[string]func(*catchUp){"a merge": (*catchUp).merge, "commits in rounds": (*catchUp).commitInRounds}

func TestAnApplicationGetsABatchOfEveryPartitionIfTheyFit(t *testing.T) {
	for name, read := range rounds.Cases(t, lockstep, "a merge") {
		t.Run(name, func(t *testing.T) {
			playBacklog(t, heavy.with(func(b *backlog) { b.Batches = 2 }), func(t *testing.T, c *catchUp) {
				read(c)
				c.join("a")
				t.Logf("it took %v", c.await(600*ms))
				assert.LessOrEqual(t, c.downloads(), 1.2)
				c.checkMemoryAndHealth()
			})
		})
	}
}

// Round trips limit each partition, so the first ones ask for the memory that the others will need.
func TestBatchesThatWereFetchedAheadMakeWayForAMerge(t *testing.T) {
	far := backlog{Partitions: 55, Batches: 6, Sizes: []int{100 * kB}, Message: kB, Distance: distance{roundTrip: 30 * ms}}
	for name, read := range rounds.Cases(t, lockstep, "a merge") {
		t.Run(name, func(t *testing.T) {
			playBacklog(t, far, func(t *testing.T, c *catchUp) {
				c.co = crowdLimit
				read(c)
				c.join("a")
				t.Logf("it took %v, and downloaded %.2f times", c.await(3*time.Second), c.downloads())
				assert.LessOrEqual(t, c.downloads(), 1.2)
			})
		})
	}
}

func TestHealthyNamesTheMemoryThatAnApplicationNeeds(t *testing.T) {
	b := backlog{Partitions: 100, Batches: 2, Sizes: []int{100 * kB}, Message: 100}
	for name, read := range rounds.Cases(t, lockstep, "a merge") {
		t.Run(name, func(t *testing.T) {
			var enough int
			playBacklog(t, b, func(t *testing.T, c *catchUp) {
				c.co = crowdLimit
				read(c)
				w := c.join("a")
				time.Sleep(55 * time.Second)
				require.NotContains(t, healthOf(w), "wait for memory")
				require.True(t, within(2*time.Minute, func() bool { return strings.Contains(healthOf(w), "wait for memory") }))
				t.Logf("Healthy has named the problem after %v", time.Since(c.began))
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
			playBacklog(t, b, func(_ *testing.T, c *catchUp) {
				c.co.MaxBufferedBytes = enough << 20
				read(c)
				c.join("a")
				c.await(600 * ms)
			})
		})
	}
}

func healthOf(w *process) string { return fmt.Sprint(w.c.Healthy()) }

func TestDiscardsBecomeRareOnceEveryPartitionHasHadATurn(t *testing.T) {
	endless := crowd.with(func(b *backlog) { b.Spare, b.Message = 0, 100 })
	for _, call := range rounds.First(1, []time.Duration{20 * time.Second, time.Second}) {
		t.Run(call.String(), func(t *testing.T) {
			forEachWay(t, endless, func(t *testing.T, c *catchUp) {
				c.co.MaxBufferedBytes = crowdLimit.MaxBufferedBytes
				c.takesByTopic(call)
				c.join("a")
				time.Sleep(150 * time.Second)
				c.tally.Lock()
				assert.NotContains(t, c.lastSeen, time.Time{}, "a partition has had no turn")
				c.tally.Unlock()
				before, _ := c.gateway.downloaded()
				time.Sleep(10 * time.Minute)
				after, _ := c.gateway.downloaded()
				t.Logf("%.2f of the allowance; a partition waited for %v", float64(after-before)/c.allowance(10*time.Minute), c.longestWait())
				assert.Less(t, float64(after-before), c.allowance(10*time.Minute)/5)
			})
		})
	}
}
