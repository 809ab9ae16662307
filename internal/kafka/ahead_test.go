package kafka

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// A pool reserves a connection for requests other than fetches. A fetch must not take that connection,
// even if no request has used it yet. A request that may go to any broker can leave such an unused
// connection behind, open or still opening.
func TestFetchDoesNotTakeAnUnusedReservedConnection(t *testing.T) {
	for name, before := range map[string]time.Duration{"opening": 0, "open": time.Second} {
		simulateSubtest(t, name, func(t *testing.T) {
			addrs := newCluster(t, kfake.NumBrokers(2)).ListenAddrs()
			p := dial(t, nil, addrs[0]).pool(addrs[1])
			p.mu.Lock()
			p.startDial(pendingDial{})
			p.mu.Unlock()
			time.Sleep(before)

			p.reserve()
			time.Sleep(time.Second)
			assert.Nil(t, p.tryAcquire(t.Context(), need{dedicated: true}))
			if n := p.tryAcquire(t.Context(), need{}); assert.NotNil(t, n) {
				p.release(n)
			}
		})
	}
}

func TestSpareConnectionsOpenOnlyIfNoRecentDialWasSlow(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBusyLeader(t)
		spares := func() int {
			p := b.w.client.pool(b.addr)
			p.expire(time.Now().Add(time.Second))
			p.takeSpare(t.Context())
			time.Sleep(time.Second)
			p.mu.Lock()
			defer p.mu.Unlock()
			return len(p.idle)
		}
		b.w.client.recordDial(400 * time.Millisecond)
		assert.Zero(t, spares())
		time.Sleep(maxIdle)
		assert.Equal(t, 2, spares())
		assert.Equal(t, 2, spares(), "quick dials must not revive the record of the slow dial")
	})
}

func TestDialDelayEstimateLastsWhileSlowDialsRecur(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := dial(t, nil, newCluster(t).ListenAddrs()...)
		for _, took := range []time.Duration{5 * time.Second, time.Second, time.Second, time.Millisecond} {
			c.recordDial(took)
			assert.Equal(t, 5*time.Second, c.DialQueueing())
			time.Sleep(maxIdle * 3 / 4)
		}
		assert.Zero(t, c.DialQueueing())
		assert.Equal(t, 5*time.Second, c.SlowestDial(), "timeouts must allow for the slow dial until a dial is quick")
		c.recordDial(time.Millisecond)
		assert.Equal(t, time.Millisecond, c.SlowestDial())
	})
}

func TestDialDurationExcludesAFailedAttemptLongAgo(t *testing.T) {
	simulate(t, func(t *testing.T) {
		addr, config := newCluster(t, kfake.NumBrokers(1)).ListenAddrs()[0], sarama.NewConfig()
		var rejects atomic.Bool
		config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, dialFunc(func(network, addr string) (net.Conn, error) {
			if rejects.Swap(false) {
				return nil, io.EOF
			}
			return memnet.Of(t).Dial(network, addr)
		})
		c := dial(t, config, addr)
		for _, step := range []struct{ pause, want time.Duration }{{time.Hour, 0}, {time.Second, time.Second}} {
			rejects.Store(true)
			_, err := c.pool(addr).acquire(t.Context(), need{dedicated: true})
			require.Error(t, err)
			time.Sleep(step.pause)
			_, err = c.pool(addr).acquire(t.Context(), need{dedicated: true})
			require.NoError(t, err)
			assert.Equal(t, step.want, c.SlowestDial())
		}
	})
}

func TestDialDelayEstimateExcludesNetworkLatencyToANewCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := dial(t, nil, newCluster(t).ListenAddrs()...)
		require.True(t, c.changeCluster(c.ClusterID(), "distant", "a test"))
		c.recordDial(300 * time.Millisecond)
		c.recordRoundTrip(100 * time.Millisecond)
		assert.Zero(t, c.DialQueueing())
	})
}
