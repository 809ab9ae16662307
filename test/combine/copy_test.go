package combine

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// distantCopy is a backlog on three brokers in another region.
var distantCopy = copyJob{
	Way: writeExactlyOnce, Brokers: 3, Partitions: 16, Outputs: 16, Backlog: 100 * mB, Message: kB, Keys: 10_000,
	Distance: distance{roundTrip: 20 * ms, bandwidth: 250 * mB, uplink: 250 * mB, ack: 5 * ms},
}

// briefCopy is long enough to reach full speed, and cheaper to run than distantCopy.
var briefCopy = distantCopy.with(func(j *copyJob) { j.Backlog, j.Message, j.Brokers = 40*mB, 20*kB, 1 })

func (j copyJob) with(change func(*copyJob)) copyJob {
	change(&j)
	return j
}

// Each case takes about half a minute, so the test runs only with LONG_TESTS=1.
func TestCopyThroughputComparedWithFranzGo(t *testing.T) {
	if !rounds.Full() {
		t.Skip("TestABacklogKeepsEveryLeaderBusy covers the same paths")
	}
	for name, race := range map[string]struct {
		change func(*copyJob)
		least  float64 // the minimum fraction of franz-go's rate
	}{
		"ExactlyOnce":           {func(*copyJob) {}, 0.4},
		"ExactlyOnce, no keys":  {func(j *copyJob) { j.Keyless = true }, 0.4},
		"ExactlyOnce at 1 ms":   {func(j *copyJob) { j.Distance.roundTrip = ms }, 0.55},
		"ExactlyOnce at 100 ms": {func(j *copyJob) { j.Distance.roundTrip = 100 * ms }, 0.35},
		"Emit":                  {func(j *copyJob) { j.Way = writePlain }, 0.6},
		"Emit on one broker":    {func(j *copyJob) { j.Way, j.Brokers = writePlain, 1 }, 0.45},
		"dead letters":          {func(j *copyJob) { j.Way = writeDeadLetters }, 0.3},
	} {
		t.Run(name, func(t *testing.T) {
			const runs = 5 // single runs differ by a tenth
			var ours, theirs []float64
			for range runs {
				withCopyJob(t, distantCopy.with(race.change), func(t *testing.T, c *copyFixture) {
					c.startFranzGo()
					theirs = append(theirs, c.await(time.Minute))
				})
				withCopyJob(t, distantCopy.with(race.change), func(t *testing.T, c *copyFixture) {
					c.join("a")
					ours = append(ours, c.await(5*time.Minute))
				})
			}
			slices.Sort(ours)
			slices.Sort(theirs)
			ratio := ours[runs/2] / theirs[runs/2]
			t.Logf("%.1f MB/s; franz-go %.1f; the ratio of the medians is %.2f", ours, theirs, ratio)
			assert.GreaterOrEqual(t, ratio, race.least)
		})
	}
}

// A backlog of outputs or dead letters is written with several concurrent Produce requests to a leader.
func TestABacklogKeepsEveryLeaderBusy(t *testing.T) {
	type busy struct {
		way     writeMode
		keyless bool
		least   float64 // MB/s
	}
	for name, b := range rounds.Cases(t, map[string]busy{
		"ExactlyOnce": {writeExactlyOnce, false, 20}, "no keys": {writeExactlyOnce, true, 20}, "Emit": {writePlain, false, 40}, "dead letters": {writeDeadLetters, false, 30},
	}, "ExactlyOnce") {
		t.Run(name, func(t *testing.T) {
			withCopyJob(t, briefCopy.with(func(j *copyJob) { j.Way, j.Keyless = b.way, b.keyless }), func(t *testing.T, c *copyFixture) {
				c.join("a")
				rate, load := c.await(time.Minute), c.gateway.load()
				t.Logf("%.1f MB/s, %+v", rate, load)
				assert.GreaterOrEqual(t, rate, b.least)
				assert.Greater(t, load.atOnce, 2)
				assert.LessOrEqual(t, load.atOnce, 8)
				assert.LessOrEqual(t, load.connections, 14, "connections for fetches, the coordination topic, eight Produce requests and spares")
				assert.Equal(t, b.way == writeExactlyOnce, load.overlapped)
				assert.Less(t, c.gateway.bytesSent("out"), c.Backlog*103/100)
			})
		})
	}
}

// At this rate the producer would allow the leader a second concurrent request, but never needs one.
func TestLightProduceTrafficOpensNoExtraConnections(t *testing.T) {
	for _, way := range []writeMode{writeExactlyOnce, writePlain} {
		t.Run(string(way), func(t *testing.T) {
			withCopyJob(t, briefCopy.with(func(j *copyJob) { j.Way, j.Backlog = way, 0 }), func(t *testing.T, c *copyFixture) {
				c.join("a")
				time.Sleep(2 * time.Second) // otherwise the first messages would be a backlog
				c.feed(mB, 6*time.Second)
				c.await(time.Second)
				t.Logf("%+v, median %v", c.gateway.load(), c.latency(0.5))
				assert.LessOrEqual(t, c.gateway.load().connections, 4, "two for fetches, one for the coordination topic and one for the rest")
			})
		})
	}
}

func TestTransactionsKeepUpWithSlowAcknowledgements(t *testing.T) {
	job := distantCopy.with(func(j *copyJob) {
		j.Backlog, j.Message, j.Distance.ack = 0, int(rounds.Count(kB, 20*kB)), 400*ms
	})
	withCopyJob(t, job, func(t *testing.T, c *copyFixture) {
		c.join("a")
		c.feed(mB, time.Duration(rounds.Count(180, 40))*time.Second)
		c.await(10 * time.Second)
		t.Logf("median %v, p99 %v", c.latency(0.5), c.latency(0.99))
		assert.Less(t, c.latency(0.99), 12*time.Second)
	})
}

// The throughput drops suddenly while requests are in flight at full speed. That must not abort a
// transaction, expire a lease or cause outputs to be sent twice.
func TestASuddenBandwidthLimitOnlySlowsWritesDown(t *testing.T) {
	limits := map[string]func(*gateway){
		"uplink": func(g *gateway) { g.setUplink(mB) },
		"queue":  func(g *gateway) { g.setQuota(quota{rate: mB, plain: true}) },
		"quota":  func(g *gateway) { g.setQuota(quota{rate: mB}) },
	}
	type fall struct {
		way   writeMode
		limit func(*gateway)
	}
	falls := map[string]fall{}
	for name, limit := range limits {
		for _, way := range []writeMode{writeExactlyOnce, writePlain, writeDeadLetters} {
			if rounds.Full() || name == "uplink" && way != writeDeadLetters {
				falls[fmt.Sprint(way, ", ", name)] = fall{way, limit}
			}
		}
	}
	for name, f := range rounds.Cases(t, falls, "ExactlyOnce, uplink") {
		t.Run(name, func(t *testing.T) {
			withCopyJob(t, briefCopy.with(func(j *copyJob) { j.Way = f.way }), func(t *testing.T, c *copyFixture) {
				c.join("a")
				for c.gateway.bytesSent("out") < 22*mB && time.Since(c.began) < time.Minute {
					time.Sleep(ms)
				}
				f.limit(c.gateway)
				left, began := c.Backlog-c.gateway.bytesSent("out"), time.Now()
				c.await(5 * time.Minute)
				needed := quota{rate: mB}.timeFor(left)
				t.Logf("%v for what needs %v; sent %.1f MB", time.Since(began), needed, float64(c.gateway.bytesSent("out"))/mB)
				assert.Greater(t, c.gateway.load().atOnce, 2)
				assert.Less(t, time.Since(began), needed*11/10+3*time.Second)
				assert.Less(t, c.gateway.bytesSent("out"), c.Backlog*105/100)
				assert.False(t, c.logged("event="+marshal.HandOutSuspended.String()), "the lease expired")
			})
		})
	}
}

// Dead letters that are written together need several requests, and the lease may expire between them.
func TestLeaseExpiryStopsABatchOfDeadLetters(t *testing.T) {
	withCopyJob(t, briefCopy.with(func(j *copyJob) { j.Way, j.Outputs, j.Backlog = writeDeadLetters, 1, 24*mB }), func(t *testing.T, c *copyFixture) {
		c.join("a")
		batchEnds := func() bool { // the last request of a batch is not full
			sent := c.gateway.sent("out")
			return c.gateway.bytesSent("out") > 14*mB && sent[len(sent)-1].bytes < 900*kB
		}
		for !batchEnds() && time.Since(c.began) < time.Minute {
			time.Sleep(ms)
		}
		speedUp := c.gateway.addFault(produceFault{faultKind: arrivesLate, delay: 4 * time.Second, count: math.MaxInt})
		allowHeartbeats := c.gateway.refuseBatches(kerr.NotEnoughReplicas, func(b batch) bool { return b.Topic == marshal.MarshalTopic })
		require.True(t, within(time.Minute, func() bool { return c.logged("event=" + marshal.HandOutSuspended.String()) }))
		sent := c.gateway.bytesSent("out")
		require.Less(t, sent, c.Backlog)
		speedUp()
		time.Sleep(10 * time.Second)
		assert.Equal(t, sent, c.gateway.bytesSent("out"))

		allowHeartbeats()
		c.await(time.Minute)
	})
}

// Several requests are in flight at once, and the producer must track the outcome of each separately.
func TestProduceFaultsAtFullSpeedRepeatNoOutput(t *testing.T) {
	faults := []produceFault{
		{faultKind: responseCut, count: 4},
		{faultKind: failsAfterAppend, err: afterAppend[0], partly: true, count: 2},
		{faultKind: arrivesAfterReset, delay: 200 * ms, count: 2},
		{faultKind: responseLost, count: 1},
		{faultKind: arrivesTwice, delay: 30 * ms, count: 3},
	}
	for _, m := range faults[:rounds.Count(uint64(len(faults)), 1)] {
		for _, way := range rounds.First(1, []writeMode{writePlain, writeExactlyOnce}) {
			t.Run(fmt.Sprint(way, ", ", m), func(t *testing.T) {
				withCopyJob(t, briefCopy.with(func(j *copyJob) { j.Way = way }), func(t *testing.T, c *copyFixture) {
					m.concurrent, m.skipFirst = true, 8
					happened := c.gateway.addFault(m)
					c.join("a")
					c.await(time.Minute)
					assert.True(t, happened())
					assert.True(t, c.gateway.load().disturbed)
					time.Sleep(15 * time.Second) // a late copy of a request may still arrive
				})
			})
		}
	}
}

// Kafka 3.6.1 verifies one request of a transaction at a time, and refuses the others (KAFKA-16386).
func TestTransactionsSurviveABrokerThatRefusesConcurrentProduces(t *testing.T) {
	withCopyJob(t, briefCopy, func(t *testing.T, c *copyFixture) {
		c.gateway.addFault(produceFault{faultKind: failsBeforeAppend, err: kerr.NetworkException, concurrent: true, count: math.MaxInt})
		c.join("a")
		c.await(10 * time.Second)
		assert.True(t, c.gateway.load().disturbed)
		assert.Len(t, c.gateway.producerInits(), 1)
	})
}

// With a single key, each message waits for the previous one's write. The manual states the resulting rates.
func TestThroughputOfWritesOneAtATimeMatchesTheManual(t *testing.T) {
	for _, wait := range []struct {
		way       writeMode
		strict    bool
		perSecond float64
	}{{writeDeadLetters, false, 40}, {writePlain, true, 40}, {writeExactlyOnce, true, 6}} {
		job := distantCopy.with(func(j *copyJob) { j.Way, j.Keys, j.Backlog = wait.way, 1, 100*j.Message })
		withCopyJob(t, job, func(t *testing.T, c *copyFixture) {
			c.co.StrictOrdering = wait.strict
			c.join("a")
			assert.InEpsilon(t, wait.perSecond, c.await(time.Minute)*mB/float64(c.Message), 0.1, wait.way)
		})
	}
}
