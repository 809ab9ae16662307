package flow_test

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	. "github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

const ms = time.Millisecond

var (
	seeds     = flag.Uint64("seeds", 0, "number of seeds for each test that plays many (default: a few, or more with LONG_TESTS=1)")
	firstSeed = flag.Uint64("first", 0, "the first of those seeds")
)

// TestRandomServices checks the four promises of docs/forward-limits.md against models of randomly
// generated services. With -v, it summarizes the throughput, as a share of what the best fixed
// concurrency gets.
func TestRandomServices(t *testing.T) {
	var mu sync.Mutex
	shares := map[string][]float64{}
	t.Cleanup(func() {
		for kind, all := range shares {
			slices.Sort(all)
			t.Logf("%s: %d services, median share %.2f, worst %.2f", kind, len(all), all[len(all)/2], all[0])
		}
	})
	for i := range cmp.Or(*seeds, rounds.Count(100, 4)) {
		t.Run(fmt.Sprint("seed ", *firstSeed+i), func(t *testing.T) {
			t.Parallel()
			plan := Draw(*firstSeed+i, 100)
			report := plan.Play()
			assert.Empty(t, report.Faults, "%+v", plan)
			mu.Lock()
			defer mu.Unlock()
			kind := cmp.Or(report.LeftOut, fmt.Sprintf("promised %.2f", report.Promised))
			shares[kind] = append(shares[kind], report.Share)
		})
	}
}

// A forwarder that starts while other forwarders have filled the service's queue mistakes that wait for
// the usual latency, although it is nearly as long as the proxy's timeout.
func TestProxyTimeoutIsDetectedWhenOtherForwardersFillQueue(t *testing.T) {
	const workers, until = 5, 15 * time.Minute
	service := Service{Instances: []int{workers}, Takes: Always(time.Second), ProxyTimeout: 15 * time.Second, ProxyStatus: 504}
	for _, load := range []Load{{Forwarders: 2, Apart: 18336 * ms}, {Forwarders: 4, Apart: 11433 * ms}} {
		busy := time.Duration(Play(service, load, until).Tally(0, until).Accepted) * time.Second / workers
		assert.Less(t, until-busy, time.Minute, "time lost with %+v", load)
	}
}

// model is a service with one instance, and forwarders with endless backlogs of distinct keys.
type model struct {
	workers    int // 0 means unlimited
	forwarders int // 0 means one; they start 40 s apart
	takes      Latency
	hangs      func(key int) bool
	refuses    Refusals
	retryAfter time.Duration
	fixed      int // a fixed concurrency that replaces the adaptive limits; see Load.Fixed
}

func (m model) run(until time.Duration) *Server {
	service := Service{Instances: []int{m.workers}, Takes: m.takes, Hangs: m.hangs, Refuses: m.refuses, Refusal: Response{Status: 429, RetryAfter: m.retryAfter}}
	return Play(service, Load{Forwarders: m.forwarders, Apart: 40 * time.Second, Fixed: m.fixed, Partitions: 5}, until)
}

// measure runs the model, and returns the counts of the requests between from and to.
func (m model) measure(from, to time.Duration) Tally { return m.run(to).Tally(from, to) }

// changes returns a latency that is before during the first minute, and after from then on.
func changes(before, after time.Duration) Latency {
	return Changes(Always(before), time.Minute, Always(after))
}
