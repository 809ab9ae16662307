package kafka

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// calls holds, for each kind of request, a call that sends it for t/0 or the group g.
var calls = map[kmsg.Key]func(context.Context, *Client) error{
	kmsg.Metadata: func(ctx context.Context, c *Client) error {
		_, err := c.Topics(ctx, "t")
		return err
	},
	kmsg.ListOffsets: func(ctx context.Context, c *Client) error {
		return c.Offsets(ctx, []OffsetQuery{{Topic: "t", At: sarama.OffsetNewest}})[0].Err
	},
	kmsg.OffsetCommit: func(ctx context.Context, c *Client) error {
		return c.CommitOffsets(ctx, "g", []Committed{{Topic: "t", Offset: 1}})
	},
	kmsg.Produce: func(ctx context.Context, c *Client) error {
		p := c.NewProducer("t", 0)
		defer p.Close()
		_, err := p.Append(ctx, []Message{{Value: []byte("v")}})
		return err
	},
	kmsg.Fetch: fetchTwice,
}

// fetchTwice fetches enough partitions to use a session, which must survive a change of connection.
func fetchTwice(ctx context.Context, c *Client) error {
	leader, _ := c.Leader("t", 0)
	f, err := c.OpenFetch(ctx, leader.Leader, fetchSettings)
	if err != nil {
		return err
	}
	defer f.Close()
	defer context.AfterFunc(ctx, f.Discard)()
	var parts []FetchPart
	for i := range int32(minSessionPartitions) {
		if p, _ := c.Leader("t", i); p.Leader == leader.Leader {
			parts = append(parts, FetchPart{Topic: "t", Partition: i, LeaderEpoch: p.LeaderEpoch, LastEpoch: -1, MaxBytes: 1 << 20})
		}
	}
	for range 2 {
		if err := f.Send(parts, 0); err != nil {
			return err
		}
		response, err := f.Receive()
		if err != nil {
			return err
		}
		if len(response.Parts) == 0 || len(response.Parts[0].Records) == 0 {
			return ErrIncomplete
		}
	}
	return nil
}

// beforeGivingUp is shorter than the default timeouts, so only a failover can end a call within it.
const beforeGivingUp = 15 * time.Second

type faultyCluster struct {
	*kfake.Cluster
	wire   *wire
	client *Client
}

func newFaultyCluster(t *testing.T, brokers int) faultyCluster {
	w := &wire{network: memnet.Of(t)}
	k := newCluster(t, kfake.NumBrokers(brokers), kfake.SeedTopics(minSessionPartitions, "t"), kfake.ListenFn(w.Listen))
	require.NoError(t, k.MoveTopicPartition("t", 0, 0))
	c := dial(t, nil, k.ListenAddrs()[0])
	require.NoError(t, calls[kmsg.Produce](t.Context(), c))
	return faultyCluster{k, w, c}
}

// forEachRequest runs a simulated subtest for each kind of request.
func forEachRequest(t *testing.T, test func(*testing.T, kmsg.Key)) {
	for key := range calls {
		simulateSubtest(t, key.Name(), func(t *testing.T) { test(t, key) })
	}
}

// delay pauses every response to the given API key for d, after the given number of bytes.
func (w *wire) delay(t *testing.T, key kmsg.Key, bytes int, d time.Duration) {
	w.intercept(func(c net.Conn, k int16, frame []byte) bool {
		if k == int16(key) {
			_, _ = c.Write(frame[:bytes])
			clock.Sleep(t.Context(), d)
			_, _ = c.Write(frame[bytes:])
		}
		return k == int16(key)
	})
}

var faultPositions = map[string]int{"before the response": 0, "within the response": 10}

func TestConsistentlySlowResponsesArriveAndAreReported(t *testing.T) {
	for name, bytes := range faultPositions {
		t.Run(name, func(t *testing.T) {
			forEachRequest(t, func(t *testing.T, key kmsg.Key) {
				k := newFaultyCluster(t, 1)
				k.wire.delay(t, key, bytes, IOLimit+time.Second)
				var reports atomic.Int32
				ctx := OnDelay(within(t, beforeGivingUp), func(error) { reports.Add(1) })
				require.NoError(t, calls[key](ctx, k.client))
				assert.Positive(t, reports.Load())
			})
		})
	}
}

func TestRequestOnASilentConnectionIsRepeatedOnAnother(t *testing.T) {
	for name, bytes := range faultPositions {
		t.Run(name, func(t *testing.T) {
			forEachRequest(t, func(t *testing.T, key kmsg.Key) {
				k := newFaultyCluster(t, 1)
				k.wire.once(key, func(c net.Conn, frame []byte) { _, _ = c.Write(frame[:bytes]) })
				require.NoError(t, calls[key](within(t, beforeGivingUp), k.client))
			})
		})
	}
}

func TestRequestSurvivesAnOutageThatAlsoHangsADial(t *testing.T) {
	forEachRequest(t, func(t *testing.T, key kmsg.Key) {
		k := newFaultyCluster(t, 1)
		k.wire.once(key, func(net.Conn, []byte) { k.wire.once(kmsg.ApiVersions, func(net.Conn, []byte) {}) })
		require.NoError(t, calls[key](within(t, maxDialPatience), k.client))
	})
}

func TestRequestToAFrozenBrokerEndsWhenTheClusterReplacesIt(t *testing.T) {
	forEachRequest(t, func(t *testing.T, key kmsg.Key) {
		k := newFaultyCluster(t, 2)
		ctx := within(t, beforeGivingUp)
		require.NoError(t, calls[key](ctx, k.client))
		node := int32(0)
		if key == kmsg.OffsetCommit {
			node = k.CoordinatorFor("g")
		}
		frozen := k.ListenAddrs()[node]
		k.wire.intercept(func(c net.Conn, _ int16, _ []byte) bool { return c.LocalAddr().String() == frozen })
		require.NoError(t, k.RemoveNode(node))
		if key == kmsg.Produce || key == kmsg.Fetch { // their callers retry
			require.ErrorIs(t, calls[key](ctx, k.client), errRerouted)
		}
		require.NoError(t, calls[key](ctx, k.client))
	})
}

func TestDialContinuesAfterItsCallersTimeOut(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		accept := make(chan struct{})
		k.wire.intercept(func(net.Conn, int16, []byte) bool { <-accept; return false })
		for range 5 {
			_, err := k.client.OpenFetch(within(t, 20*time.Millisecond), 0, fetchSettings)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		}
		close(accept)
		require.NoError(t, fetchTwice(within(t, beforeGivingUp), k.client))
		assert.Equal(t, 2, memnet.Of(t).Dials())
	})
}

func TestSequentialRequestsNeedTwoConnections(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		for range 3 {
			for _, call := range calls {
				require.NoError(t, call(within(t, beforeGivingUp), k.client))
				synctest.Wait() // for the request that ends a fetch session
			}
		}
		assert.Equal(t, 2, memnet.Of(t).Dials())
	})
}

func TestIdleConnectionClosedByTheBrokerIsReplaced(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		addr := k.ListenAddrs()[0]
		k.client.pool(addr).idle[0].aliveAt = time.Now().Add(-time.Minute)
		memnet.Of(t).Cut()
		_, err := k.client.sendToRole(within(t, beforeGivingUp), addr, kmsg.NewPtrMetadataRequest(), 4, 12)
		require.NoError(t, err)
	})
}

func TestThrottlingDoesNotCountTowardsTheReadTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		c := dial(t, withReadTimeout(time.Second), k.ListenAddrs()...)
		control(k.Cluster, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
			resp := produceResponse(req, 0).(*kmsg.ProduceResponse)
			resp.ThrottleMillis = 10_000
			return resp
		})
		require.NoError(t, calls[kmsg.Produce](t.Context(), c))
		k.wire.delay(t, kmsg.Produce, 0, 1500*time.Millisecond)
		require.NoError(t, calls[kmsg.Produce](t.Context(), c))
	})
}

func TestRequestHedgingDelayGrowsOnlyAfterRepeatedSlowResponses(t *testing.T) {
	once := latency{}.with(8 * time.Second)
	assert.Equal(t, IOLimit, once.patience())
	twice := once.with(4 * time.Second)
	assert.Equal(t, 6*time.Second, twice.patience())
	assert.Equal(t, IOLimit, twice.with(time.Millisecond).patience())
}

func TestDelayBeforeASecondConcurrentDialGrowsWithTheOutage(t *testing.T) {
	for _, c := range []struct {
		failing, connected bool
		outage, want       time.Duration
	}{
		{false, true, 0, maxDialPatience},
		{true, false, time.Hour, IOLimit},
		{true, true, 8 * time.Second, IOLimit},
		{true, true, 20 * time.Second, 5 * time.Second},
		{true, true, time.Hour, maxDialPatience},
	} {
		assert.Equal(t, c.want, dialPatience(c.failing, c.connected, c.outage), "%+v", c)
	}
}

func TestBackoffDoublesWithJitterUpToMax(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 8 * time.Second}
	seen := map[time.Duration]bool{}
	for range 10 {
		for _, floor := range []float64{1, 2, 4, 4} {
			d := b.Next()
			assert.InDelta(t, 1.5*floor, d.Seconds(), floor/2)
			seen[d] = true
		}
		b.Reset()
	}
	assert.Greater(t, len(seen), 4)
}

func TestARefusedCommitDoesNotAbortASlowRequestToTheCoordinator(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFaultyCluster(t, 1)
		ctx := within(t, beforeGivingUp)
		require.NoError(t, calls[kmsg.OffsetCommit](ctx, f.client))
		obsolete := f.client.watchCoordinators(f.ListenAddrs()[0])
		control(f.Cluster, kmsg.OffsetCommit, func(req kmsg.Request) kmsg.Response {
			resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
			refusal := []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: int16(sarama.ErrUnknownMemberId)}}
			resp.Topics = []kmsg.OffsetCommitResponseTopic{{Topic: "t", Partitions: refusal}}
			return resp
		})
		require.ErrorIs(t, calls[kmsg.OffsetCommit](ctx, f.client), ErrUnknownMember)
		assert.False(t, obsolete())
	})
}
