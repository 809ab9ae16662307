package combine

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
)

// Each case misconfigures the workers or the brokers, so that a guarantee that the plan expects cannot
// hold. The simulation's checks must report that.
func TestSimulationNoticesBrokenPromises(t *testing.T) {
	type (
		consumer = marshal.ConsumerOptions
		run      = marshal.RunOptions
	)
	tests := map[string]struct {
		plan     func(*plan)
		sabotage func(*consumer, *run)
		brokers  func(*kfake.Cluster)
		want     []string
	}{
		"no order": {
			sabotage: func(_ *consumer, r *run) { r.Order = marshal.OrderNone },
			want:     []string{"key order", "one call for a key", "output order"},
		},
		"too many calls": {
			plan:     func(p *plan) { p.Run.Concurrency = 1 },
			sabotage: func(_ *consumer, r *run) { r.Concurrency = 8 },
			want:     []string{"Concurrency"},
		},
		"no rate limit": {
			plan:     func(p *plan) { p.Run.RateLimit = 5 },
			sabotage: func(_ *consumer, r *run) { r.RateLimit = 0 },
			want:     []string{"RateLimit"},
		},
		"too many unfinished messages": {
			plan:     func(p *plan) { p.Consumer.MaxInFlight = 2 },
			sabotage: func(c *consumer, _ *run) { c.MaxInFlight = 0 },
			want:     []string{"MaxInFlight"},
		},
		"too much memory": {
			plan: func(p *plan) {
				p.Consumer.MaxBufferedBytes = 2 << 10
				p.Backlog, p.Burst, p.Padding, p.Steps = 4, 4, 3000, 80
				p.Run.Order, p.Blocker, p.Emit = marshal.OrderByPartition, true, false
			},
			sabotage: func(c *consumer, _ *run) { c.MaxBufferedBytes = 0 },
			want:     []string{"MaxBufferedBytes"},
		},
		"no transactions": {
			plan: func(p *plan) {
				p.Consumer.ExactlyOnce = true
				p.KillerAt, p.Run.MaxCrashes = 30, 2
			},
			sabotage: func(c *consumer, _ *run) { c.ExactlyOnce = false },
			want:     []string{"exactly once"},
		},
		"no producer ID": {
			plan: func(p *plan) { p.Steps, p.WriteEvents = 40, []event{eventLateWrite} },
			brokers: func(k *kfake.Cluster) {
				k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
			},
			want: []string{"a resend repeats nothing"},
		},
		"no partitioner": {
			plan:     func(p *plan) { p.Partitioner = true },
			sabotage: func(_ *consumer, r *run) { r.Partitioner = nil },
			want:     []string{"Partitioner"},
		},
		"one attempt": {
			plan:     func(p *plan) { p.TroubleOneIn = 2 },
			sabotage: func(_ *consumer, r *run) { r.MaxAttempts = 1 },
			want:     []string{"only bad messages are dead letters"},
		},
		"no backoff": {
			plan: func(p *plan) {
				p.Theme, p.Pace, p.FailsAtOnce, p.Run.MaxAttempts = themeFailingMessage, 200*ms, true, 0
				p.Backlog, p.Run.Order = failingOffset, marshal.OrderNone
			},
			sabotage: func(_ *consumer, r *run) { r.RetryBackoffMin, r.RetryBackoffMax = 10*ms, 10*ms },
			want:     []string{"backoff"},
		},
		"no dead letters": {
			plan:     func(p *plan) { p.TroubleOneIn = 2 },
			sabotage: func(_ *consumer, r *run) { r.DeadLetterTopic = "" },
			want:     []string{"progress"},
		},
		"nowhere to save expired messages": {
			plan:     func(p *plan) { p.Backlog, p.Steps, p.Events = 1, 2, []event{eventExpireFailing} },
			sabotage: func(_ *consumer, r *run) { r.DeadLetterTopic = "" },
			want:     []string{"expired messages are saved"},
		},
		"skipped backlog": {
			sabotage: func(c *consumer, _ *run) { c.StartOffset = marshal.StartLatest },
			want:     []string{"at least once"},
		},
		"more crashes": {
			plan:     func(p *plan) { p.KillerAt, p.Run.MaxCrashes = 5, 2 },
			sabotage: func(_ *consumer, r *run) { r.MaxCrashes = 5 },
			want:     []string{"MaxCrashes + 2"},
		},
		"short drains": {
			plan: func(p *plan) {
				p.MinWork, p.MaxWork = time.Second, time.Second
				p.Events = []event{eventStop}
			},
			sabotage: func(c *consumer, _ *run) { c.DrainTimeout = ms },
			want:     []string{"drains end in time"},
		},
		"unsaved state": {
			plan: func(p *plan) { p.Hooks = hooksAtHandover },
			sabotage: func(c *consumer, _ *run) {
				c.Hooks.OnRevoked = func(context.Context, *marshal.Claim) error { return nil }
			},
			want: []string{"exact state"},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			p := plan{
				Brokers: 1, Topics: 1, Partitions: 1, Latency: ms, Backlog: 60, Burst: 12, Keys: 4,
				Run:     marshal.RunOptions{Concurrency: 8, MaxAttempts: 3},
				MaxWork: 60 * ms, Emit: true, Steps: 5, Events: []event{eventNothing},
			}
			if test.plan != nil {
				test.plan(&p)
			}
			s := newSimulation(1, p)
			s.sabotage, s.sabotageBrokers = test.sabotage, test.brokers
			s.runInBubble(t)
			for _, rule := range test.want {
				assert.True(t, s.violated(rule), "no violation of %q, only %v", rule, s.violations)
			}
		})
	}
}

func TestSimulationChecksAllowOneOutputPerReplayedDeadLetter(t *testing.T) {
	tests := map[string]struct {
		replay          bool
		copies, results int
		repeated        bool
	}{
		"two results of two copies":   {replay: true, copies: 2, results: 2},
		"three results of two copies": {replay: true, copies: 2, results: 3, repeated: true},
		"two results of one copy":     {replay: true, copies: 1, results: 2, repeated: true},
		"two copies outside a replay": {copies: 2, results: 2, repeated: true},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			in := &input{}
			c := &call{replay: test.replay, inputs: slices.Repeat([]*input{in}, test.copies)}
			repeated := func(outputs []*kgo.Record, deadLetters []deadLetter) bool {
				s := newSimulation(1, plan{})
				s.t, s.inputs, s.calls = t, []*input{in}, []*call{c}
				s.checkWrittenOnce(outputs, map[*input][]deadLetter{in: deadLetters})
				return s.violated("a resend repeats nothing")
			}
			assert.Equal(t, test.repeated, repeated(slices.Repeat([]*kgo.Record{{Value: []byte("0 0 0 ")}}, test.results), nil), "outputs")
			assert.Equal(t, test.repeated, repeated(nil, slices.Repeat([]deadLetter{{call: c}}, test.results)), "dead letters")
		})
	}
}
