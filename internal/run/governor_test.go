package run

import (
	"context"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// cpuModel is one CPU that runs goroutines in time slices of 10 ms, under a backlog of messages. It
// tests the governor, which limits the running handlers while goroutines wait long for a CPU.
type cpuModel struct {
	wait    time.Duration // each handler first waits for I/O
	slices  int           // and then computes for this many time slices
	foreign int           // other goroutines that never stop computing
}

// run returns the longest wait for the CPU, and the handlers that finished in the second minute.
func (m cpuModel) run(concurrency int) (longest time.Duration, handled int) {
	const turn, forever, probing = 10 * time.Millisecond, 1 << 30, -1
	g := newGovernor(1, 100*time.Millisecond)
	var queue []int // the time slices that each runnable goroutine still needs
	for range m.foreign {
		queue = append(queue, forever)
	}
	var waiting []time.Duration
	busy, calls, queued := 0, 0, false
	for now := turn; now < 2*time.Minute; now += turn {
		for len(queue) > 0 && queue[0] <= 0 {
			if queue[0] == probing {
				g.observe(probe{at: now, runnable: len(queue) - 1, busy: busy, calls: calls})
				calls, queued = 0, false
			} else if busy--; now > time.Minute {
				handled++
			}
			queue = queue[1:]
		}
		for ; busy < concurrency && g.admits(busy, now); busy, calls = busy+1, calls+1 {
			waiting = append(waiting, now+m.wait)
		}
		for ; len(waiting) > 0 && waiting[0] <= now; waiting = waiting[1:] {
			queue = append(queue, m.slices)
		}
		if !queued && g.probeDue != 0 && g.probeDue <= now {
			queue, queued = append(queue, probing), true
		}
		computing := 0
		for _, slices := range queue {
			computing += min(max(slices, 0), 1)
		}
		longest = max(longest, time.Duration(computing)*turn)
		if len(queue) > 0 && queue[0] > 0 {
			queue = append(queue[1:], queue[0]-1)
		}
	}
	return longest, handled
}

func TestLimitOnComputingHandlersKeepsTheCPUBusyAndItsQueueShort(t *testing.T) {
	for _, m := range []cpuModel{{slices: 5}, {slices: 100}, {wait: 10 * time.Millisecond, slices: 5}, {wait: 30 * time.Millisecond, slices: 1}} {
		longest, handled := m.run(1000)
		assert.Less(t, longest, 1500*time.Millisecond, "%+v", m)
		assert.GreaterOrEqual(t, handled, 6000/m.slices*8/10, "%+v", m)
	}
}

func TestLimitOnComputingHandlersLetsIOBoundOnesRunInABusyProcess(t *testing.T) {
	_, handled := cpuModel{wait: time.Second, foreign: 20}.run(100)
	assert.Greater(t, handled, 3000, "about 5,000 are possible, and the governor's minimum alone allows 200")
}

func TestLimitKeepsAsManyRunnableHandlersAsFitInAQuarterOfTheTolerance(t *testing.T) {
	const runnable = 4000
	for each, want := range map[time.Duration]int{25 * time.Microsecond: 1000, time.Millisecond: 25, 10 * time.Millisecond: 3} {
		g := newGovernor(1, 100*time.Millisecond)
		g.limit = runnable
		g.observe(probe{at: runnable * each, runnable: runnable, busy: runnable})
		assert.InDelta(t, want, g.limit, floorPerCPU, "handlers that need the CPU for %v", each)
	}
}

func TestBlockedHandlersReachFullConcurrency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, Config[message]{Concurrency: 5000, Handler: func(context.Context, *message) error {
			<-t.Context().Done()
			return nil
		}})
		h.add(6000)
		synctest.Sleep(200 * time.Millisecond)
		assert.Equal(t, 5000, h.runner.InFlight(&h.partition).Calls)
		h.runner.lockAndStopSeries()
		defer h.runner.unlock()
		assert.Zero(t, h.runner.throttle.governor.probeDue, "the governor must stop measuring once all handlers have started")
	})
}

func TestComputingHandlersDoNotFillTheRunQueue(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	var running, peak atomic.Int64
	var finished atomic.Bool
	defer finished.Store(true)
	h := startHost(t, Config[message]{Concurrency: 1000, Handler: func(context.Context, *message) error {
		peak.Store(max(peak.Load(), running.Add(1)))
		defer running.Add(-1)
		for !finished.Load() {
		}
		return nil
	}})
	h.add(1000)
	require.Eventually(t, func() bool { return peak.Load() > 100 || len(h.logged()) > 0 }, time.Minute, 10*time.Millisecond)
	assert.LessOrEqual(t, peak.Load(), int64(100))
	assert.Contains(t, strings.Join(h.logged(), "\n"), "CPU starvation")
}
