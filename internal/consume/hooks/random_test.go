package hooks

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// hookChecker checks the hooks of all claims in a random run.
type hookChecker struct {
	t      *testing.T
	mu     sync.Mutex
	claims []*randomClaim
}

// randomClaim is a claim whose hooks take a random time, may ignore their context, and may fail.
type randomClaim struct {
	*Claim
	hookChecker *hookChecker

	// guarded by hookChecker.mu
	random  *rand.Rand
	running bool
	history string // a: OnAssigned failed, A: it succeeded, R: OnRevoked started, L: OnLost started
	ended   bool

	begun, drains bool // owned by the test's goroutine
}

var (
	validHistory = regexp.MustCompile(`^a*(A[RL])?$`)
	hasState     = regexp.MustCompile(`^a*A$`)
)

func overlap(a, b lease.Key) bool {
	return a.Topic == b.Topic && (a.Partition == b.Partition || a.Partition == lease.WholeTopic || b.Partition == lease.WholeTopic)
}

func (c *randomClaim) run(ctx context.Context, letter string) error {
	l := c.hookChecker
	l.mu.Lock()
	for _, o := range l.claims {
		if overlap(c.key, o.key) {
			assert.False(l.t, o.running, "hooks of %v and %v overlap", c.key, o.key)
			assert.False(l.t, o != c && hasState.MatchString(o.history), "%v starts before the last hook of %v", c.key, o.key)
		}
	}
	assert.True(l.t, letter != "L" || c.ended, "OnLost ran before the claim ended")
	c.running, c.history = true, c.history+letter
	takes, obeys, outcome := randomTime(c.random), c.random.IntN(3) > 0, c.random.IntN(10)
	l.mu.Unlock()

	if !obeys {
		ctx = context.Background()
	}
	select {
	case <-time.After(takes):
	case <-ctx.Done():
		outcome %= 4
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if c.running = false; letter == "" && outcome > 2 {
		c.history += "A"
	} else if letter == "" {
		c.history += "a"
	}
	switch outcome {
	case 0:
		panic("boom")
	case 1:
		runtime.Goexit()
	case 2:
		return errStore
	}
	return nil
}

func (c *randomClaim) OnAssigned(ctx context.Context) error { return c.run(ctx, "") }
func (c *randomClaim) OnRevoked(ctx context.Context) error  { return c.run(ctx, "R") }
func (c *randomClaim) OnLost()                              { _ = c.run(context.Background(), "L") }

func randomTime(r *rand.Rand) time.Duration {
	return []time.Duration{0, 0, 10 * time.Millisecond, 300 * time.Millisecond, time.Second, drainTimeout, 3 * drainTimeout}[r.IntN(7)]
}

func (c *randomClaim) end() {
	c.hookChecker.mu.Lock()
	c.ended = true
	c.hookChecker.mu.Unlock()
	c.End(sentinel.ErrClaimLost, nil)
}

// act makes one of the calls that the root package could make now, and reports whether the claim is still active.
func (c *randomClaim) act(r *rand.Rand) bool {
	switch n := r.IntN(12); {
	case n == 0, c.State() == Replace, n < 6 && c.drains && c.Settled() && c.Released():
		c.end()
		return false
	case !c.begun && n > 2:
		c.begun = true
		c.Begin(c)
	case !c.drains && n < 6:
		c.drains = true
		c.Drain()
	case c.drains && n < 3:
		c.drains = false
		c.Resume()
	case c.drains && n < 5:
		until := time.Now().Add(randomTime(r))
		c.Settle(func() bool { return time.Now().Before(until) })
	case c.drains:
		c.Settle(nil)
	}
	if c.State() == Open {
		c.hookChecker.mu.Lock()
		defer c.hookChecker.mu.Unlock()
		assert.Regexp(c.hookChecker.t, hasState, c.history, "the claim delivers although OnAssigned has not succeeded, or a later hook has started")
	}
	return true
}

func TestHooksArePairedAndNeverOverlap(t *testing.T) {
	keys := []lease.Key{{Topic: "a"}, {Topic: "a", Partition: 1}, {Topic: "a", Partition: lease.WholeTopic}, {Topic: "b"}}
	endings := map[string]int{}
	for seed := range uint64(150) {
		synctest.Test(t, func(t *testing.T) {
			r, l, registry := rand.New(rand.NewPCG(seed, 0)), &hookChecker{t: t}, new(Registry)
			var consumers []*consumer
			for range 3 { // a consumer's hooks may outlive it
				c := newConsumer(t, registry, seed%2 == 0)
				consumers = append(consumers, c)
				held := map[lease.Key]*randomClaim{}
				for step := range 80 {
					key := keys[r.IntN(len(keys))]
					if held[key] == nil {
						for _, k := range keys {
							if held[k] != nil && overlap(k, key) {
								key = k
							}
						}
					}
					if held[key] == nil {
						held[key] = &randomClaim{Claim: c.Add(key, 1), hookChecker: l, random: rand.New(rand.NewPCG(r.Uint64(), 0))}
						l.mu.Lock()
						l.claims = append(l.claims, held[key])
						l.mu.Unlock()
					}
					if !held[key].act(r) {
						delete(held, key)
					}
					if c.leaseExpired.Store(r.IntN(10) == 0); step == 70 {
						c.Stop(context.Background())
					}
					time.Sleep(randomTime(r) / 4)
				}
				for _, claim := range held {
					claim.end()
				}
			}
			synctest.Sleep(time.Minute)

			for _, c := range l.claims {
				assert.Regexp(t, validHistory, c.history, fmt.Sprint("seed ", seed))
				endings[c.history[max(len(c.history)-1, 0):]]++
			}
			for _, c := range consumers {
				assert.Empty(t, c.claims)
				assert.Empty(t, c.sets)
			}
			assert.Empty(t, registry.holders)
		})
	}
	for _, ending := range []string{"", "a", "R", "L"} {
		assert.Greater(t, endings[ending], 50, "too few claims end with %q", ending)
	}
}
