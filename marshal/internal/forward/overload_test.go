package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	. "github.com/kafka-marshal/marshal/marshal/internal/forward/flow/flowtest"
)

// TestKnownServices plays services that are common and hard. Most are measured much sooner than the properties ask.
func TestKnownServices(t *testing.T) {
	const quick, second, minute = 20 * time.Millisecond, time.Second, time.Minute
	backlog, live := Load{Forwarders: 1}, Load{Forwarders: 1, PerSecond: 50}
	tooMany := Response{Status: http.StatusTooManyRequests}
	noTimeouts := func(t *testing.T, m *modelled) { assert.Zero(t, m.tally(0, m.now()).TimedOut) } // so no key is stale
	for name, c := range rounds.Cases(t, map[string]struct {
		Plan
		check func(*testing.T, *modelled)
	}{
		"a database hangs": {Plan: Plan{
			Load: Load{Forwarders: 1, PerSecond: 2}, Instances: []int{4}, Takes: second,
			Event: Stalls, At: minute, Lasts: 2 * minute, From: 4 * minute, To: 5 * minute,
		}},
		"one worker at 15 s": {Plan: Plan{Load: backlog, Instances: []int{1}, Takes: 15 * second, From: 5 * minute, To: 15 * minute}},
		"Puma":               {Plan{Load: backlog, Instances: []int{5}, Queue: Puma, Takes: second, From: minute, To: 6 * minute}, noTimeouts},
		"Apache":             {Plan{Load: backlog, Instances: []int{150}, Queue: Apache, Takes: second, From: 20 * second, To: 50 * second}, noTimeouts},
		"three forwarders behind Envoy": {Plan: Plan{
			Load: Load{Forwarders: 3, Apart: 10 * second}, Instances: []int{5}, Takes: second,
			ProxyTimeout: 15 * second, ProxyStatus: http.StatusGatewayTimeout, From: 3 * minute, To: 6 * minute,
		}},
		"one pod becomes four": {Plan: Plan{
			Load: backlog, Instances: []int{10, 10, 10, 10}, Takes: second, Event: Grows, At: 30 * second, From: 80 * second, To: 100 * second,
		}},
		"a dead instance": {Plan: Plan{
			Load: live, Instances: []int{10}, Takes: quick, ProxyTimeout: 15 * second,
			Trouble: DeadInstance, Refusal: Response{Status: http.StatusServiceUnavailable}, From: 20 * second, To: 50 * second,
		}},
		"half get 429": {Plan: Plan{
			Load: live, Instances: []int{10}, Takes: quick, Trouble: ByChance, Share: 0.5, Refusal: tooMany, From: 20 * second, To: 50 * second,
		}},
		"a busy tenant": {Plan: Plan{
			Load: live, Instances: []int{10}, Takes: quick, Trouble: BusyTenant, Share: 0.9, Limit: 10, Refusal: tooMany, From: 10 * second, To: 40 * second,
		}},
		"all get 429 for a minute": {Plan{
			Load: backlog, Instances: []int{10}, Takes: second,
			Event: RefusesAll, Lasts: minute, Outage: Response{Status: http.StatusTooManyRequests, RetryAfter: minute}, From: 70 * second, To: 90 * second,
		}, func(t *testing.T, m *modelled) {
			assert.Less(t, m.tally(0, 10*second).Requests, 250)
			assert.LessOrEqual(t, m.tally(10*second, minute).Requests, 50)
		}},
		"a few keys hang": {Plan{
			Load: live, Instances: []int{10}, Takes: quick, Trouble: HangingKeys, Share: 0.02, From: 30 * second, To: 70 * second,
		}, func(t *testing.T, m *modelled) {
			all := m.tally(0, m.now())
			assert.Greater(t, all.Requests, 10*all.Connections)
		}},
	}, "a database hangs", "all get 429 for a minute") {
		t.Run(name, func(t *testing.T) { playPlan(t, c.Plan, c.check) })
	}
}
