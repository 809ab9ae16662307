// Package flowtest models the HTTP services that "marshal forward" posts to, generates random ones, and
// checks the forwarders' throughput against them. It has no clock, lock or goroutine, so two kinds of
// test share it. Model runs package flow in virtual time, and the forwarder's tests put a Server behind
// HTTP on the fake clock.
package flowtest

import (
	"math/rand/v2"
	"time"
)

// Service describes an HTTP service.
type Service struct {
	Instances []int // the number of workers of each instance; 0 for no limit
	Queue     Queue
	Drops     bool // a queued request whose client has gone is not worked on

	// A proxy gives each request to the next instance. Without one, each connection has its instance.
	ProxyTimeout time.Duration // 0 for no proxy
	ProxyStatus  int           // after that timeout

	Takes        Latency
	Refuses      Refusals           // may be nil
	Hangs        func(key int) bool // for ever, without occupying a worker; may be nil
	Refusal      Response           // the response when Refuses returns true
	RefusalTakes time.Duration      // how long a refusal takes with AtOnce; at least a millisecond, unless Jitter is set
	Stage        Stage              // when a request is refused
	Other        func(key int) bool // the keys that count in Tally.Others; nil for all

	// Seed selects all that is left to chance in a run: the jitter, and the backoffs and lots of a Model's forwarders.
	// They decide the order of requests and responses, as the order of goroutines does in a real forwarder.
	Seed   uint64
	Jitter time.Duration // the most that is added to each response's time; 0 shortens it by up to 1% instead
}

// Queue is the order in which an instance takes its requests.
type Queue string

// The queues.
const (
	Fair        Queue = ""
	NewestFirst Queue = "newest first"
	RandomOrder Queue = "random order"
	Puma        Queue = "Puma"   // a worker stays with its connection for 10 requests, or while none waits
	Apache      Queue = "Apache" // a worker stays with its connection for 100 requests, and then closes it
)

func (q Queue) bindsWorkers() bool { return q == Puma || q == Apache }

// Stage says when a request is refused.
type Stage string

// The stages.
const (
	AtOnce    Stage = ""
	InWorker  Stage = "in a worker" // after the queue
	AfterWork Stage = "after the work"
)

// Response is an HTTP response, or a broken connection if its Status is 0.
type Response struct {
	Status     int
	RetryAfter time.Duration
	Closes     bool // whether the server closes the connection
}

// Latency returns for how long a message occupies a worker.
type Latency func(message int, now time.Duration) time.Duration

// Always returns a constant latency.
func Always(d time.Duration) Latency { return Mostly(d, 0, 0) }

// Mostly returns the usual latency, except for a fraction of the messages that have the other one.
func Mostly(usual time.Duration, share float64, other time.Duration) Latency {
	return func(message int, _ time.Duration) time.Duration {
		if lot(message, 1) < share {
			return other
		}
		return usual
	}
}

// Between spreads the latencies evenly.
func Between(least, most time.Duration) Latency {
	return func(message int, _ time.Duration) time.Duration { return least + scale(most-least, lot(message, 1)) }
}

// Changes has one latency until a time, and another from then on.
func Changes(before Latency, at time.Duration, after Latency) Latency {
	return func(message int, now time.Duration) time.Duration {
		if now < at {
			return before(message, now)
		}
		return after(message, now)
	}
}

// Refusals decides whether a request is refused. It may have state.
type Refusals func(key int, now time.Duration) bool

// Bucket is a token bucket.
func Bucket(perSecond, burst float64) Refusals {
	tokens, last := burst, time.Duration(0)
	return func(_ int, now time.Duration) bool {
		if tokens, last = min(tokens+perSecond*(now-last).Seconds(), burst), now; tokens < 1 {
			return true
		}
		tokens--
		return false
	}
}

// Window admits the given number of requests in each period.
func Window(requests int, period time.Duration) Refusals {
	used := map[time.Duration]int{}
	return func(_ int, now time.Duration) bool {
		used[now/period]++
		return used[now/period] > requests
	}
}

// Among selects a fraction of the keys.
func Among(share float64) func(key int) bool {
	return func(key int) bool { return lot(key, 2) < share }
}

// Keys always refuses some keys.
func Keys(which func(key int) bool) Refusals {
	return func(key int, _ time.Duration) bool { return which(key) }
}

// lot returns a number from 0 to 1 that depends only on n and on what it is for.
func lot(n int, purpose uint64) float64 {
	return float64(rand.NewPCG(uint64(n), purpose).Uint64()>>11) / (1 << 53)
}

func scale(d time.Duration, by float64) time.Duration { return time.Duration(float64(d) * by) }
