package snippets

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// A term is one call of a leader's work.
type term struct {
	client  string
	token   int64
	running bool
}

// election runs workers that call lead, and records their terms.
type election struct {
	t        *testing.T
	broker   *testutil.Cluster
	windDown time.Duration // how long work takes to return once it is cancelled

	mu         sync.Mutex
	terms      []term
	overlapped bool
}

func newElection(t *testing.T, windDown time.Duration) *election {
	return &election{t: t, broker: testutil.NewCluster(t, testutil.WithTopic("leader", 1)), windDown: windDown}
}

// enter starts a worker, which runs until stop is called or the test ends.
func (e *election) enter(client string) (m *marshal.Marshaler, stop func() error) {
	m = joinAs(e.t, e.broker, client)
	stop = sync.OnceValue(inBackground(e.t, func(ctx context.Context) error {
		return lead(ctx, m, "leader", func(ctx context.Context, token int64) error {
			e.mu.Lock()
			e.overlapped = e.overlapped || slices.ContainsFunc(e.terms, func(t term) bool { return t.running })
			i := len(e.terms)
			e.terms = append(e.terms, term{client, token, true})
			e.mu.Unlock()

			<-ctx.Done()
			time.Sleep(e.windDown)

			e.mu.Lock()
			defer e.mu.Unlock()
			e.terms[i].running = false
			return ctx.Err()
		})
	}))
	e.t.Cleanup(func() { _ = stop() })
	return m, stop
}

// await waits until term number i, counted from 0, has started or ended.
func (e *election) await(i int, running bool) (found term) {
	e.t.Helper()
	require.Eventually(e.t, func() bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		if i < len(e.terms) {
			found = e.terms[i]
		}
		return i < len(e.terms) && found.running == running
	}, 2*time.Minute, 10*time.Millisecond, "term %d, running: %v", i, running)
	return found
}

func (e *election) cut(client string) *testutil.ActiveFault {
	return e.broker.Faults().Add(testutil.Fault{Client: client + "*", Do: testutil.Cut})
}

// check asserts that there were n terms, and whether any two of them ran at once.
func (e *election) check(n int, overlapped bool) {
	e.t.Helper()
	e.mu.Lock()
	defer e.mu.Unlock()
	assert.Len(e.t, e.terms, n)
	assert.Equal(e.t, overlapped, e.overlapped, "two leaders at once")
}

func TestACutOffLeaderStopsBeforeItsStandbyStarts(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e := newElection(t, 0)
		e.enter("a")
		first := e.await(0, true)
		e.enter("b")

		cut := e.cut("a")
		second := e.await(1, true)
		assert.Equal(t, "b", second.client)
		assert.Greater(t, second.token, first.token)
		e.check(2, false)

		cut.Remove()
		time.Sleep(2 * marshal.LeaseTTL)
		e.check(2, false) // a is the standby now
	})
}

func TestALeaderWithoutAStandbyResumesAfterACut(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e := newElection(t, 0)
		e.enter("a")
		first := e.await(0, true)
		cut := e.cut("a")
		e.await(0, false)
		cut.Remove()
		assert.Equal(t, first, e.await(1, true))
	})
}

// While lead waits for its work to stop, the topic is lost and regained, and TopicClaims keeps only the last map.
func TestALeaderThatMissesItsEvictionResumesWithTheNewToken(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e := newElection(t, 4*marshal.LeaseTTL)
		a, _ := e.enter("a")
		first := e.await(0, true)
		standby := joinAs(t, e.broker, "b")
		c, err := standby.NewConsumer([]string{"leader"}, marshal.ConsumerOptions{ClaimEntireTopic: true})
		require.NoError(t, err)

		cut := e.cut("a")
		require.True(t, (<-c.TopicClaims())["leader"])
		standby.Terminate()
		cut.Remove()
		testenv.Eventually(t, "a owns the topic again", func() bool {
			keys := a.State().Keys
			return len(keys) > 0 && keys[0].Instance != "" && keys[0].Client == "a" && keys[0].Token > first.token
		})
		e.await(0, true) // it is still winding down

		assert.Equal(t, a.State().Keys[0].Token, e.await(1, true).token)
		e.check(2, false)
	})
}

func TestAHandoverWaitsForTheLeadersWork(t *testing.T) {
	for _, cause := range []string{"shutdown", "drain"} {
		memnet.SimulateSubtest(t, cause, func(t *testing.T) {
			e := newElection(t, time.Second)
			_, stop := e.enter("a")
			e.await(0, true)
			b, _ := e.enter("b")
			began := time.Now()
			if cause == "shutdown" {
				require.NoError(t, stop())
			} else {
				_, err := b.Admin().Drain(t.Context(), "billing", "a", marshal.ControlOptions{})
				require.NoError(t, err)
			}
			assert.Equal(t, "b", e.await(1, true).client)
			assert.Less(t, time.Since(began), marshal.LeaseTTL/2, "the standby does not wait for the lease")
			e.check(2, false)
		})
	}
}

func TestALeaderWhoseWorkFailsGivesWay(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e, failure := newElection(t, 0), errors.New("the disk is full")
		err := lead(t.Context(), joinAs(t, e.broker, "a"), "leader", func(context.Context, int64) error { return failure })
		require.ErrorIs(t, err, failure)
		e.enter("b")
		e.await(0, true)
	})
}

func TestLeadStopsItsWorkWhenTheMarshalerTerminates(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		e := newElection(t, 0)
		m, stop := e.enter("a")
		e.await(0, true)
		m.Terminate()
		synctest.Wait()
		assert.ErrorIs(t, stop(), marshal.ErrTerminated)
		e.await(0, false)
	})
}
