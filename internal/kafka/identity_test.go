package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// misdirect closes all connections, and redirects dials from one address to another for d.
func misdirect(t *testing.T, from, to string, d time.Duration) {
	n := memnet.Of(t)
	n.Redirect(from, to)
	n.Cut()
	time.AfterFunc(d, func() { n.Redirect(from, from) })
}

// retryFor repeats call for d, as the client's callers do, and returns the last result.
func retryFor(t *testing.T, d time.Duration, call func(context.Context) error) (err error) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		err = call(within(t, time.Second))
	}
	return err
}

// poller returns a function that fetches t/0 from broker 0, and keeps its connection until that fails.
func poller(t *testing.T, c *Client) func(context.Context) error {
	var f *FetchConn
	return func(ctx context.Context) (err error) {
		if f == nil {
			if f, err = c.OpenFetch(ctx, 0, fetchSettings); err != nil {
				return err
			}
		}
		var response *FetchResponse
		if err = f.Send([]FetchPart{{Topic: "t", LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1}}, 0); err == nil {
			response, err = f.Receive()
		}
		if err != nil {
			f.Discard()
			f = nil
			return err
		}
		return response.Parts[0].Err
	}
}

func TestAConnectionToTheWrongBrokerIsReplaced(t *testing.T) {
	forEachRequest(t, func(t *testing.T, key kmsg.Key) {
		k := newFaultyCluster(t, 2)
		call := func(ctx context.Context) error { return calls[key](ctx, k.client) }
		node := int32(0)
		switch key {
		case kmsg.Fetch:
			call = poller(t, k.client)
		case kmsg.OffsetCommit:
			node = k.CoordinatorFor("g")
		}
		require.NoError(t, call(t.Context()))
		// Refusals are counted for each connection. If metadata came from the other address, the cross-check
		// would at times open a second connection to this one, and the two would share the refusals.
		memnet.Of(t).Redirect(k.ListenAddrs()[1-node], "closed:9092")
		misdirect(t, k.ListenAddrs()[node], k.ListenAddrs()[1-node], 5*time.Second)
		during := retryFor(t, 3*time.Second, call)
		assert.Equal(t, key == kmsg.Metadata, during == nil, "%v", during)
		require.NoError(t, retryFor(t, 6*time.Second, call))
	})
}

// The old address may lead to a replica that serves fetches, and never refuses one.
func TestAFetchFollowsItsBrokerToANewAddress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		poll, old := poller(t, k.client), k.ListenAddrs()[0]
		require.NoError(t, poll(t.Context()))
		network := memnet.Of(t)
		before := network.Dials()

		k.client.updateAddress(0, "localhost", 1)
		require.NoError(t, retryFor(t, time.Minute, poll), "a new address that does not work must not interrupt fetching")
		assert.LessOrEqual(t, network.Dials(), before+1)

		network.Redirect("localhost:2", old)
		k.client.updateAddress(0, "localhost", 2)
		require.NoError(t, poll(t.Context()))
		assert.False(t, k.client.historyOf("localhost:1").proven.Load())
		assert.True(t, k.client.historyOf("localhost:2").proven.Load())
	})
}

func TestRepeatedNotLeaderErrorsCauseFewReconnects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		poll := poller(t, k.client)
		before := memnet.Of(t).Dials()
		for range 20 { // temporary errors are no reason to reconnect
			require.NoError(t, k.MoveTopicPartition("t", 0, 1))
			require.ErrorIs(t, retryFor(t, time.Second, poll), ErrNotLeader)
			require.NoError(t, k.MoveTopicPartition("t", 0, 0))
			require.NoError(t, retryFor(t, time.Second, poll))
		}
		assert.Equal(t, before+1, memnet.Of(t).Dials())
		require.NoError(t, k.MoveTopicPartition("t", 0, 1))
		require.ErrorIs(t, retryFor(t, 5*time.Minute, poll), ErrNotLeader)
		assert.LessOrEqual(t, memnet.Of(t).Dials(), before+15)
	})
}

// otherCluster starts a cluster with another ID, and fails the test if it is asked for more than
// metadata.
func otherCluster(t *testing.T) *kfake.Cluster {
	other := newCluster(t, kfake.NumBrokers(1), kfake.ClusterID("other"), kfake.SeedTopics(minSessionPartitions, "t"))
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.Fetch, kmsg.ListOffsets, kmsg.FindCoordinator, kmsg.OffsetCommit} {
		control(other, key, func(kmsg.Request) kmsg.Response { t.Errorf("the other cluster received %s", key.Name()); return nil })
	}
	return other
}

func TestAnAddressThatBrieflyLeadsToAnotherClusterIsNotUsed(t *testing.T) {
	forEachRequest(t, func(t *testing.T, key kmsg.Key) {
		k := newFaultyCluster(t, 1)
		log := logOf(k.client)
		call := func(ctx context.Context) error { return calls[key](ctx, k.client) }
		misdirect(t, k.ListenAddrs()[0], otherCluster(t).ListenAddrs()[0], 5*time.Second)
		require.Error(t, retryFor(t, 3*time.Second, call))
		require.NoError(t, retryFor(t, 3*time.Second, call))
		require.NoError(t, retryFor(t, time.Minute, call))
		assert.Equal(t, "kfake", k.client.ClusterID())
		assert.Equal(t, 1, log.count(`"other"`), log.all)
	})
}

func TestANewClusterIsAcceptedOnlyWhenNoAddressReportsTheOldOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 2)
		log := logOf(k.client)
		other := newCluster(t, kfake.NumBrokers(1), kfake.ClusterID("other"), kfake.SeedTopics(1, "t"))
		produce := func(ctx context.Context) error {
			_ = calls[kmsg.Metadata](ctx, k.client)
			return calls[kmsg.Produce](ctx, k.client)
		}
		misdirect(t, k.ListenAddrs()[0], other.ListenAddrs()[0], time.Hour)
		require.ErrorContains(t, retryFor(t, 2*time.Minute, produce), `cluster "other"`)
		assert.Equal(t, "kfake", k.client.ClusterID())
		assert.Zero(t, log.count("now using"))

		k.Close()
		require.NoError(t, retryFor(t, 20*time.Second, produce))
		assert.Equal(t, "other", k.client.ClusterID())
		assert.Equal(t, 1, log.count(`now using cluster "other"`))
	})
}

func TestClientSwitchesBackWhenItsOriginalClusterIsReachableAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		other := newCluster(t, kfake.NumBrokers(1), kfake.ClusterID("other"), kfake.SeedTopics(1, "t"))
		metadata := func(ctx context.Context) error { return calls[kmsg.Metadata](ctx, k.client) }
		misdirect(t, k.ListenAddrs()[0], other.ListenAddrs()[0], time.Minute)
		require.NoError(t, retryFor(t, 55*time.Second, metadata))
		require.Equal(t, "other", k.client.ClusterID())
		require.NoError(t, retryFor(t, 15*time.Second, metadata))
		assert.Equal(t, "kfake", k.client.ClusterID())
		addr, _ := k.client.address(0)
		assert.Equal(t, k.ListenAddrs()[0], addr)
	})
}

func TestMetadataFromAnotherClusterOnAnOpenConnectionIsIgnored(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		k.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			resp := req.ResponseKind().(*kmsg.MetadataResponse)
			resp.ClusterID = new("other")
			return resp, nil, true
		})
		topics, err := k.client.Topics(t.Context(), "t")
		require.NoError(t, err)
		require.NoError(t, topics["t"].Err)
		assert.Equal(t, "kfake", k.client.ClusterID())
	})
}
