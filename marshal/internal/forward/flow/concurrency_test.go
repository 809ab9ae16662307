package flow_test

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	. "github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

var mixed = Mostly(10*ms, 0.1, 3*time.Second)

func TestAServiceWithAQueueIsKeptBusy(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		model
		perSecond   float64
		maxTimeouts int // over the whole 15 minutes
	}{
		"1 worker at 200 ms":                             {model{workers: 1, takes: Always(200 * ms)}, 5, 0},
		"4 workers at 1 s":                               {model{workers: 4, takes: Always(time.Second)}, 4, 0},
		"64 workers at 3 s":                              {model{workers: 64, takes: Always(3 * time.Second)}, 21.3, 0},
		"1 worker at 5 s":                                {model{workers: 1, takes: Always(5 * time.Second)}, 0.2, 10},
		"4 workers at 10 s":                              {model{workers: 4, takes: Always(10 * time.Second)}, 0.4, 10},
		"1 worker at 10 s":                               {model{workers: 1, takes: Always(10 * time.Second)}, 0.1, 30},
		"4 workers, mixed latencies":                     {model{workers: 4, takes: mixed}, 12.9, 0},
		"1 worker, mixed latencies":                      {model{workers: 1, takes: mixed}, 3.2, 100},
		"4 workers that slow down":                       {model{workers: 4, takes: changes(50*ms, time.Second)}, 4, 300},
		"4 workers that speed up":                        {model{workers: 4, takes: changes(10*time.Second, 200*ms)}, 20, 10},
		"3 forwarders share 4 workers":                   {model{workers: 4, forwarders: 3, takes: Always(time.Second)}, 4, 0},
		"8 forwarders share 4 workers":                   {model{workers: 4, forwarders: 8, takes: Always(time.Second)}, 4, 0},
		"4 forwarders share 16 workers, mixed latencies": {model{workers: 16, forwarders: 4, takes: mixed}, 51.8, 0},
	}, "1 worker at 10 s", "4 workers, mixed latencies", "4 workers that slow down", "3 forwarders share 4 workers") {
		s := c.run(15 * time.Minute)
		all, late := s.Tally(0, 15*time.Minute), s.Tally(6*time.Minute, 15*time.Minute)
		share := float64(late.Accepted) / (9 * 60 * c.perSecond)
		t.Logf("%s: %.0f%% of its capacity, %d timeouts", name, 100*share, all.TimedOut)
		assert.Greater(t, share, 0.85, name)
		assert.LessOrEqual(t, all.TimedOut, c.maxTimeouts, name)
	}
}

func TestConcurrencyLimitCostsLittleIfServiceHasNoQueue(t *testing.T) {
	for name, m := range rounds.Cases(t, map[string]model{
		"10 s":            {takes: Always(10 * time.Second)},
		"20 s":            {takes: Always(20 * time.Second)},
		"5 to 25 s":       {takes: Between(5*time.Second, 25*time.Second)},
		"half at 20 s":    {takes: Mostly(10*ms, 0.5, 20*time.Second)},
		"nearly all 10 s": {takes: Mostly(10*time.Second, 0.01, 10*ms)},
		"1 s, then 15 s":  {takes: changes(time.Second, 15*time.Second)},
		"a fifth hangs":   {takes: Always(50 * ms), hangs: Among(0.2)},
		"half hangs":      {takes: Always(50 * ms), hangs: Among(0.5)},
	}, "5 to 25 s", "half hangs") {
		got := m.measure(5*time.Minute, 15*time.Minute)
		m.fixed = 256
		possible := m.measure(5*time.Minute, 15*time.Minute)
		t.Logf("%s: %d of %d", name, got.Accepted, possible.Accepted)
		assert.Greater(t, got.Accepted, possible.Accepted*85/100, name)
	}
}

func TestMixOfFastAndSlowResponsesKeepsConcurrencyHigh(t *testing.T) {
	m := model{takes: func(message int, _ time.Duration) time.Duration {
		if message%10 == 0 {
			return 10 * ms
		}
		return 10 * time.Second
	}}
	assert.Greater(t, m.measure(90*time.Second, 150*time.Second).Accepted, 60*256/9*9/10)
}

func TestForwardingGetsPastLongRunOfHangingMessages(t *testing.T) {
	m := model{takes: Always(time.Second), hangs: func(key int) bool { return 1000 <= key && key < 1600 }}
	assert.Greater(t, m.measure(0, 10*time.Minute).Accepted, 1100)
}

func TestForwarderLetsALongServiceQueueEmptyAfterASlowdown(t *testing.T) {
	m := model{workers: 1, takes: changes(20*ms, 2*time.Second)} // after the slowdown, the service needs eight minutes for 256 requests
	assert.InDelta(t, 150, m.measure(12*time.Minute, 17*time.Minute).Accepted, 2)
}

// Random timeouts look like those of a service whose queue is not first in, first out, but a lower
// concurrency does not prevent them.
func TestRandomTimeoutsCostLittleThroughput(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for name, m := range map[string]model{
		"a long tail":        {takes: func(int, time.Duration) time.Duration { return time.Duration(8e9 * math.Exp(random.NormFloat64())) }},
		"a stalled instance": {takes: Always(50 * ms), hangs: func(int) bool { return random.IntN(2) == 0 }},
	} {
		got := m.measure(5*time.Minute, 15*time.Minute)
		m.fixed = 256
		assert.Greater(t, got.Accepted, m.measure(5*time.Minute, 15*time.Minute).Accepted*8/10, name)
	}
}

func TestServiceWithNonFIFOQueueIsKeptBusyWithoutDeadLetters(t *testing.T) {
	for _, queue := range []Queue{NewestFirst, RandomOrder} {
		report := Plan{
			Forwarders: 1, Keys: 300, Instances: []int{2}, Queue: queue, Takes: time.Second, From: 10 * time.Minute, To: 90 * time.Minute,
		}.Play()
		assert.Empty(t, report.Faults, queue)
		assert.Greater(t, report.Share, 0.8, queue)
	}
}

// The service slows down by a little more than a quarter of the timeout. The concurrency limit must
// then fall to 1, because only there is the service's usual latency measured again. It must not hover
// just above 1.
func TestConcurrencyRecoversAfterLatencyRisesByAQuarterOfTheTimeout(t *testing.T) {
	for _, trouble := range []Trouble{"", DeadInstance} {
		for _, takes := range []time.Duration{8600 * ms, 12 * time.Second} {
			report := Plan{
				Forwarders: 1, Instances: []int{100}, Takes: takes, ProxyTimeout: Timeout, ProxyStatus: 504,
				Event: SlowsDown, At: 10 * time.Second, Factor: 20, Trouble: trouble, Refusal: Response{Status: 503}, RefusalTakes: 50 * ms,
				From: 5 * time.Minute, To: 8 * time.Minute,
			}.Play()
			assert.Greater(t, report.Share, 0.8, "%v %s", takes, trouble)
		}
	}
}
