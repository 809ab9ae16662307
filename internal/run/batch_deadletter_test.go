package run

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// The governor is the part of Run that limits the running calls while goroutines wait long for a CPU.
func TestCPULimitAppliesToTheOnDeadLetterCallsOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		release := make(chan struct{})
		config := withOptions(Options{Concurrency: 1000})
		config.OnDeadLetter = func(context.Context, *message, error) error {
			calls.Add(1)
			<-release
			return nil
		}
		oneCPU := func(h *batchHost) { h.runner.throttle.governor = newGovernor(1, 100*time.Millisecond) }
		h := startBatches(t, batchSetup{Config: config, Size: 200, prepare: oneCPU},
			func(_ context.Context, ms []*message) error {
				failed := failures{}
				for _, m := range ms {
					failed[m] = Permanent(errDeclined)
				}
				return failed
			})
		h.produce(0, 200, 200)
		synctest.Sleep(probeEvery / 2)
		assert.LessOrEqual(t, calls.Load(), int64(initialPerCPU), "too many calls started before the governor first measured the CPU")
		synctest.Sleep(time.Second)
		assert.EqualValues(t, 200, calls.Load(), "calls that block need no CPU, so all must start")
		close(release)
		synctest.Sleep(time.Second)
		h.requireFinished()
	})
}
