package main

import (
	"runtime"
	"sync"
	"time"
)

// compute stands for a handler's own work, such as decoding JSON. It takes a number of steps and not a time,
// so that a handler gains nothing from being preempted.
func compute(steps int) {
	x := uint64(1)
	for range steps {
		x = x*6364136223846793005 + x>>32
	}
	runtime.KeepAlive(x)
}

// stepsPerSecond is measured once, so that all clients of a run do the same work.
var stepsPerSecond = sync.OnceValue(func() (fastest float64) {
	const steps = 100_000
	for range 200 {
		began := time.Now()
		compute(steps)
		fastest = max(fastest, steps/time.Since(began).Seconds())
	}
	return fastest
})

// stepsFor returns the argument with which compute takes d on this machine.
func stepsFor(d time.Duration) int { return int(d.Seconds() * stepsPerSecond()) }
