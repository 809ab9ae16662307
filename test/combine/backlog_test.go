package combine

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// largeBatches is a backlog whose first batches need nearly twice the default MaxBufferedBytes.
var largeBatches = backlog{Partitions: 120, Batches: 2, Sizes: []int{900 * kB}, Message: 50 * kB}

const memoryAdvice = "record batches do not all fit"

func (b backlog) with(change func(*backlog)) backlog {
	change(&b)
	return b
}

func TestALaggingWorkerDownloadsItsBacklogOnce(t *testing.T) {
	type lag struct {
		backlog
		way  readMode
		call time.Duration
	}
	small := backlog{Partitions: 100, Batches: 16, Sizes: []int{100 * kB}, Message: 10 * kB}
	medium := backlog{Partitions: 120, Batches: 6, Sizes: []int{250 * kB}, Message: 25 * kB}
	compressed := largeBatches.with(func(b *backlog) { b.Growth = 10 })
	spread := largeBatches.with(func(b *backlog) { b.Brokers = 3 })
	cases := map[string]lag{
		"100 KB by key":              {small, runByKey, 100 * ms},
		"100 KB by partition":        {small, runByPartition, 100 * ms},
		"250 KB by key":              {medium, runByKey, 200 * ms},
		"250 KB by partition":        {medium, runByPartition, 200 * ms},
		"900 KB by key":              {largeBatches, runByKey, time.Second},
		"900 KB by partition":        {largeBatches, runByPartition, time.Second},
		"zstd by key":                {compressed, runByKey, time.Second},
		"zstd by partition":          {compressed, runByPartition, time.Second},
		"three brokers by key":       {spread, runByKey, time.Second},
		"three brokers by partition": {spread, runByPartition, time.Second},
		"one message in each batch":  {compressed.with(func(b *backlog) { b.Message = 900 * kB }), runByPartition, 10 * time.Second},
		"calls of 5 s":               {compressed, runByPartition, 5 * time.Second},
		"calls of 20 s":              {compressed, runByPartition, 20 * time.Second},
		"no batch is truncated":      {compressed.with(func(b *backlog) { b.WholeBatches, b.Brokers = true, 3 }), runByPartition, time.Second},
		"uneven batches":             {backlog{Partitions: 32, Batches: 10, Sizes: []int{50 * kB, 200 * kB, 450 * kB, 850 * kB}, Message: 50 * kB}, runByPartition, 200 * ms},
	}
	for name, lag := range rounds.Cases(t, cases, "zstd by partition") {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, lag.backlog, func(t *testing.T, c *backlogFixture) {
				c.way = lag.way
				c.setCallTime(lag.call)
				ideal := time.Duration(c.left) * lag.call / 64 // with the default Concurrency
				if c.way == runByPartition {
					ideal = max(ideal, time.Duration(slices.Max(c.ends))*lag.call)
				}
				c.join("a")
				took := c.await(10 * ideal)
				t.Logf("downloaded %.2f times in %v (ideally %v); at most %d MiB; a partition waited for %v", c.downloads(), took, ideal, c.peak>>20, c.longestWait())
				if lag.call > time.Second { // batches are discarded only until each partition has started, which costs far less than the allowance
					assert.LessOrEqual(t, c.downloads(), 1.2+c.refetchAllowance(min(took, 2*time.Minute))/float64(c.Batches*c.Partitions*c.Sizes[0]))
				} else {
					assert.LessOrEqual(t, c.downloads(), 1.2)
				}
				assert.Less(t, took, ideal*5/4)
				assert.Less(t, c.longestWait(), ideal/2+2*lag.call, "the longest wait of a partition")
				c.checkMemoryAndHealth()
				if c.Sizes[0] == 900*kB && c.way == runByPartition {
					assert.Equal(t, 1, strings.Count(c.logText(), memoryAdvice))
				} else if c.way == runByPartition {
					assert.False(t, c.logged(memoryAdvice))
				}
			})
		})
	}
}

// Small batches are mixed with batches above MaxBytes. No response then reveals the size of the next
// batch, so each request must allow for a large one.
func TestMixOfSmallAndOversizedBatchesCausesNoRefetches(t *testing.T) {
	withBacklog(t, backlog{Partitions: 1, Batches: 100, Sizes: []int{25 * kB, 300}, Message: 5 * kB}, func(t *testing.T, c *backlogFixture) {
		c.co.MaxBytes = 20 * kB
		c.join("a")
		c.await(time.Second)
		assert.Less(t, c.downloads(), 1.05)
	})
}

// franzGoTimes returns how long a franz-go consumer group needs for a backlog, measured from its start
// and from the arrival of its first records.
func franzGoTimes(t *testing.T, b backlog, options ...kgo.Opt) (fromStart, fromData time.Duration) {
	withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
		began := time.Now()
		client, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.k.Addrs()...), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"),
			kgo.DisableClientMetrics(), kgo.WithDecompressor(newDecompressor()),
			kgo.Dialer(func(_ context.Context, network, addr string) (net.Conn, error) { return c.gateway.dial(network, addr) }))...)
		must(t, err)
		defer client.Close()
		for left := c.left; left > 0; {
			fetches := client.PollFetches(bg)
			must(t, fetches.Err())
			left -= fetches.NumRecords()
		}
		_, firstAt := c.gateway.downloaded()
		fromStart, fromData = time.Since(began), time.Since(firstAt)
	})
	return fromStart, fromData
}

func TestAWorkerKeepsUpWithFranzGoOverAHighLatencyNetwork(t *testing.T) {
	far := distance{roundTrip: 100 * ms, bandwidth: 60 * mB}
	cases := map[string]backlog{
		"100 partitions with 950 KB": {Partitions: 100, Batches: 2, Sizes: []int{950 * kB}, Message: 50 * kB, Distance: far},
		"100 partitions with 50 KB":  {Partitions: 100, Batches: 40, Sizes: []int{50 * kB}, Message: 50 * kB, Distance: far},
		"400 partitions with 500 KB": {Partitions: 400, Batches: 1, Sizes: []int{500 * kB}, Message: 50 * kB, Distance: far},
	}
	for name, b := range rounds.Cases(t, cases, "100 partitions with 950 KB") {
		t.Run(name, func(t *testing.T) {
			theirStart, theirData := franzGoTimes(t, b)
			withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
				began := time.Now()
				c.join("a")
				c.await(time.Minute)
				_, firstAt := c.gateway.downloaded()
				ourStart, ourData := time.Since(began), time.Since(firstAt)
				t.Logf("%v from the start and %v from the first data; franz-go %v and %v; downloaded %.2f times", ourStart, ourData, theirStart, theirData, c.downloads())
				assert.GreaterOrEqual(t, theirData.Seconds()/ourData.Seconds(), 0.9)
				assert.GreaterOrEqual(t, theirStart.Seconds()/ourStart.Seconds(), 0.7)
				assert.LessOrEqual(t, c.downloads(), 1.2)
				assert.False(t, c.logged(memoryAdvice))
			})
		})
	}
}

func TestFetchSizeGrowsWhenItLimitsThroughput(t *testing.T) {
	type race struct {
		backlog
		maxBytes int32
		least    float64 // the minimum fraction of franz-go's rate
	}
	oneFarBehind := backlog{Partitions: 1, Batches: 1500, Sizes: []int{100 * kB}, Message: 50 * kB, Distance: distance{roundTrip: 100 * ms, bandwidth: 125 * mB}}
	tiered := backlog{Partitions: 48, Batches: 40, Sizes: []int{500 * kB}, Message: 100 * kB, Growth: 8, ReadTime: 100 * ms}
	cases := map[string]race{
		"one partition":      {oneFarBehind, 10 * mB, 0.8},
		"slow reads":         {tiered, 0, 0.7},
		"one read at a time": {tiered.with(func(b *backlog) { b.OneRead = true }), 0, 0.7},
	}
	for name, race := range rounds.Cases(t, cases, "one partition") {
		t.Run(name, func(t *testing.T) {
			theirStart, theirData := franzGoTimes(t, race.backlog, kgo.FetchMaxPartitionBytes(max(race.maxBytes, 1<<20)))
			withBacklog(t, race.backlog, func(t *testing.T, c *backlogFixture) {
				c.co.MaxBytes = int(race.maxBytes)
				began := time.Now()
				c.join("a")
				c.await(5 * time.Minute)
				_, firstAt := c.gateway.downloaded()
				ours, theirs := time.Since(firstAt), theirData
				if race.ReadTime > 0 { // joining takes no time here, but the first response takes seconds
					ours, theirs = time.Since(began), theirStart
				}
				t.Logf("it took %v; franz-go %v; downloaded %.2f times", ours, theirs, c.downloads())
				assert.GreaterOrEqual(t, theirs.Seconds()/ours.Seconds(), race.least)
				assert.LessOrEqual(t, c.downloads(), 1.2)
				c.checkMemoryAndHealth()
			})
		})
	}
}

// The test models a link of 10 MB/s, the default limits, and batches of 950 and 500 KB, all scaled down to a tenth.
func TestASaturatedLinkDoesNotMakePartitionsLookStuck(t *testing.T) {
	narrow := distance{roundTrip: 30 * ms, bandwidth: mB}
	cases := map[string]backlog{
		"100 partitions":        {Partitions: 100, Batches: 4, Sizes: []int{95 * kB}, Distance: narrow},
		"400 partitions":        {Partitions: 400, Batches: 2, Sizes: []int{50 * kB}, Distance: narrow},
		"the broker omits some": {Partitions: 400, Batches: 2, Sizes: []int{50 * kB}, Distance: narrow, WholeBatches: true},
	}
	for name, b := range rounds.Cases(t, cases, "400 partitions") {
		t.Run(name, func(t *testing.T) {
			b.Message = 50 * kB
			withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
				c.co = marshal.ConsumerOptions{MaxBufferedBytes: smallMemory.MaxBufferedBytes, MaxBytes: 800 << 10, LagInterval: time.Second}
				w := c.join("a")
				for range 60 { // keep appending, so that the fetch responses in flight report outdated end offsets
					for p := range int32(b.Partitions) {
						c.append(p, 100)
					}
					time.Sleep(time.Second)
				}
				c.await(5 * time.Minute)
				assert.False(t, c.logged("is stuck at"))
				assert.EqualValues(t, 2, w.c.Stats().Dials)
				c.checkMemoryAndHealth()
			})
		})
	}
}

// A caught-up partition is in the same fetch request as a large batch, so its new message waits for a
// response that takes 20 s. Meanwhile, the worker's other connection gets many small responses.
func TestASlowFetchResponseAmongQuickOnesDoesNotLookStuck(t *testing.T) {
	large := backlog{Partitions: 1, Spare: 1, Sizes: []int{2 * mB}, Message: mB, Distance: distance{roundTrip: ms, bandwidth: 100 * kB, gradual: true}}
	small := backlog{Partitions: 1, Batches: 60, Sizes: []int{5 * kB}, Message: 5 * kB}
	withBacklog(t, large.withTopics(small), func(t *testing.T, c *backlogFixture) {
		c.way, c.co = runByPartition, marshal.ConsumerOptions{MaxBufferedBytes: 32 << 10, LagInterval: time.Second}
		c.setCallTimes(ms, 500*ms)
		c.join("a")
		time.Sleep(3 * time.Second)
		c.fill(c.topics[0], 1)
		time.Sleep(time.Second)
		c.append(c.topics[0].spare()[0], 100)
		c.await(2 * time.Minute)
		assert.False(t, c.logged("is stuck at"))
	})
}

func TestIdlePartitionsDoNotSlowABacklogOverAHighLatencyNetwork(t *testing.T) {
	b := backlog{Partitions: 2, Batches: 100, Sizes: []int{100 * kB}, Message: 50 * kB, Distance: distance{roundTrip: 100 * ms}}
	var took []time.Duration
	for _, b.Spare = range []int{0, 200} {
		withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
			c.join("a")
			took = append(took, c.await(time.Minute))
			assert.LessOrEqual(t, c.downloads(), 1.2)
		})
	}
	t.Logf("%v alone and %v among idle partitions", took[0], took[1])
	// If all partitions shared the memory equally, the lagging one would have room for one batch, and
	// would need ninety more round trips.
	assert.Less(t, took[1], took[0]+15*b.Distance.roundTrip)
}

// The partition's first requests ask only for its small share of the memory, or for one batch if the sizes vary.
func TestFetchSizeGrowsQuicklyForAPartitionThatStartsToLag(t *testing.T) {
	for name, sizes := range rounds.Cases(t, map[string][]int{"even": {5 * kB}, "uneven": {500, 9 * kB}}, "uneven") {
		t.Run(name, func(t *testing.T) {
			b := backlog{Partitions: 1, Spare: 100, Sizes: sizes, Message: 5 * kB, Distance: distance{roundTrip: 100 * ms}}
			withBacklog(t, b, func(t *testing.T, c *backlogFixture) {
				c.co = smallMemory
				c.setCallTime(100 * time.Microsecond)
				c.join("a")
				time.Sleep(5 * time.Second)
				c.fill(c.topics[0], 600)
				t.Logf("it took %v, and downloaded %.2f times", c.await(10*b.Distance.roundTrip), c.downloads())
				assert.LessOrEqual(t, c.downloads(), 1.2)
			})
		})
	}
}

func TestALargeMinBytesDoesNotSlowABacklog(t *testing.T) {
	b := backlog{Partitions: 8, Spare: 2, Batches: 30, Sizes: []int{100 * kB}, Message: 50 * kB, Distance: distance{roundTrip: 10 * ms}}
	var took []time.Duration
	for _, minBytes := range []int{1, 10 * mB} {
		withBacklog(t, b, func(_ *testing.T, c *backlogFixture) {
			c.co = marshal.ConsumerOptions{MinBytes: minBytes, MaxBytes: 10 * mB}
			c.join("a")
			took = append(took, c.await(time.Minute))
		})
	}
	t.Logf("%v without MinBytes and %v with it", took[0], took[1])
	// Both measured times vary by two round trips, depending on the order of the first requests. If
	// even one fetch waited for MaxWait, that would cost as much as fifty round trips.
	assert.Less(t, took[1], took[0]+3*b.Distance.roundTrip)
}

// manyPartitions and smallMemory are about a tenth of largeBatches and of the default MaxBufferedBytes,
// which makes tests cheaper to run.
var (
	manyPartitions = backlog{Partitions: 100, Spare: 2, Batches: 3, Sizes: []int{90 * kB}, Message: 5 * kB}
	smallMemory    = marshal.ConsumerOptions{MaxBufferedBytes: 6400 << 10, DrainTimeout: time.Second}
)

func TestASingleSlowReaderCausesFewRefetches(t *testing.T) {
	for _, way := range rounds.First(1, []readMode{readMessages, readBatches, readChannel}) {
		t.Run(string(way), func(t *testing.T) {
			withBacklog(t, manyPartitions.with(func(b *backlog) { b.Batches, b.Message = 1, 30*kB }), func(t *testing.T, c *backlogFixture) {
				c.way, c.co = way, smallMemory
				c.setCallTime(400 * ms)
				c.join("a")
				c.await(3 * time.Minute)
				assert.LessOrEqual(t, c.downloads(), 1.2+c.refetchAllowance(time.Minute)/float64(c.stored), "batches should be discarded only until each partition has started")
				c.checkMemoryAndHealth()
			})
		})
	}
}

func TestPartitionsThatFillTheMemoryDoNotStarveOthers(t *testing.T) {
	for _, way := range []readMode{runByPartition, readClaims} {
		for _, state := range rounds.First(1, []string{"slow", "blocked", "paused"}) {
			t.Run(string(way)+", "+state, func(t *testing.T) {
				withBacklog(t, manyPartitions.with(func(b *backlog) { b.WholeBatches = way == readClaims }), func(t *testing.T, c *backlogFixture) {
					quick, live := int32(c.Partitions), int32(c.Partitions+1)
					c.way, c.co, c.ro.Concurrency = way, smallMemory, 200
					c.work = func(ctx context.Context, p int32) {
						if p < quick && state == "blocked" {
							<-ctx.Done()
						} else if p < quick {
							_ = sleep(ctx, 5*time.Second)
						}
					}
					w := c.join("a")
					time.Sleep(3 * time.Second)
					for p := int32(0); p < quick && state == "paused"; p++ {
						w.c.Pause("t", p)
					}
					for range 50 {
						c.append(quick, 90*kB)
					}
					assert.Less(t, c.awaitPartition(quick, 1, time.Minute), time.Second, "the first message of a quick partition")
					assert.Less(t, c.awaitPartition(quick, int(c.ends[quick]), time.Minute), time.Second, "the rest")
					for i := range 30 {
						c.append(live, 100)
						assert.Less(t, c.awaitPartition(live, i+1, time.Minute), 250*ms, "a live message")
						time.Sleep(time.Second)
					}
					assert.Less(t, c.downloads(), 1.0)
					c.checkMemoryAndHealth()
				})
			})
		}
	}
}

// A slow partition cannot use the memory that is reserved for quick ones (the express lane of package
// budget). It gets memory only when the batches of other partitions are discarded.
func TestStalledPartitionsYieldMemoryToSlowOnes(t *testing.T) {
	for _, way := range rounds.First(1, []readMode{readClaims, runByPartition}) {
		t.Run(string(way), func(t *testing.T) {
			withBacklog(t, manyPartitions, func(t *testing.T, c *backlogFixture) {
				c.way, c.co, c.ro.Concurrency = way, smallMemory, 200
				c.work = func(ctx context.Context, p int32) {
					if p%10 != 9 {
						<-ctx.Done()
					}
					_ = sleep(ctx, 200*ms)
				}
				// All partitions start before the first response. Otherwise the first few would get
				// larger shares of the memory.
				c.gateway.downloads.slowBroker, c.gateway.downloads.slowBy = c.k.Addrs()[0], 20*ms
				c.join("a")
				began := time.Now()
				for p := int32(9); p < 100; p += 10 {
					c.awaitPartition(p, int(c.ends[p]), time.Minute)
				}
				alone := time.Duration(c.ends[0]) * 200 * ms
				t.Logf("the others needed %v, and would need %v alone", time.Since(began), alone)
				// About 45 partitions wait for their first batch, and at least five get it every two seconds.
				limit := alone + 18*time.Second
				if way == runByPartition { // blocked messages may leave room for only four batches, which ten partitions share
					limit += alone * (10 - 4) / 4
				}
				assert.Less(t, time.Since(began), limit)
				time.Sleep(2 * time.Minute)
				before := c.downloads()
				time.Sleep(time.Minute)
				assert.Equal(t, before, c.downloads(), "blocked partitions must not be refetched repeatedly")
			})
		})
	}
}

func TestAWorkerWithFullMemoryStartsNewlyAssignedPartitions(t *testing.T) {
	const partitions = 200
	withBacklog(t, manyPartitions.with(func(b *backlog) { b.Partitions, b.Spare = partitions, 0 }), func(t *testing.T, c *backlogFixture) {
		c.way, c.co, c.ro.Concurrency = runByPartition, smallMemory, 300
		c.setCallTime(10 * time.Second)
		a, b := c.join("a"), c.join("b")
		require.True(t, within(time.Minute, func() bool { return len(b.c.Stats().Partitions) == partitions/2 }), "b must get half of the partitions")
		time.Sleep(15 * time.Second)
		handed := b.c.Stats().Partitions
		stoppedAt := time.Now()
		b.stop()
		require.True(t, within(time.Minute, func() bool { return len(a.c.Stats().Partitions) == partitions }), "a must get all partitions")
		began := time.Now()
		within(time.Minute, func() bool {
			c.statsMu.Lock()
			defer c.statsMu.Unlock()
			for _, p := range handed {
				if c.lastSeen[p.Partition].Before(stoppedAt) {
					return false
				}
			}
			return true
		})
		t.Logf("all %d have started after %v", len(handed), time.Since(began))
		assert.Less(t, time.Since(began), 1500*ms)
		c.checkMemoryAndHealth()
	})
}

func TestASlowBrokerDoesNotStarveTheOthers(t *testing.T) {
	withBacklog(t, manyPartitions.with(func(b *backlog) { b.Partitions, b.Spare, b.Brokers = 180, 0, 3 }), func(t *testing.T, c *backlogFixture) {
		c.co = smallMemory
		c.setCallTime(10 * ms)
		c.gateway.slowDown(0, 3*time.Second)
		c.join("a")
		began := time.Now()
		for p := range int32(c.Partitions) {
			if c.k.Kfake().LeaderFor("t", p) != 0 {
				c.awaitPartition(p, int(c.ends[p]), time.Minute)
			}
		}
		assert.Less(t, time.Since(began), 3*time.Second)
		// With two requests of eight batches each at a time, the slow broker's 180 batches need 34 s.
		t.Logf("the slow broker's partitions took %v", c.await(time.Minute))
		assert.LessOrEqual(t, c.downloads(), 1.2)
	})
}
