package test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// maxFollowerFailures is the number of failed redirects after which the leader is used.
const maxFollowerFailures = 3

// followerEnv is a cluster of two brokers. The leader of t/0 redirects each client that states its rack
// to the other broker, as the preferred read replica.
type followerEnv struct {
	*testEnv
	leader, replica int32

	mu           sync.Mutex
	racks        map[string]bool // the racks in fetches that the leader redirected
	redirects    int             // how often the leader redirected a fetch
	fetchCounts  map[int32]int   // the number of fetches of t/0, by broker
	replicaError int16           // the error code with which the replica responds, or 0
	preferred    int32           // the replica to which the leader redirects, or -1 for none
}

func newFollowerEnv(t *testing.T) *followerEnv {
	n := &followerEnv{testEnv: newEnvWith(t, testutil.WithBrokers(2)), racks: map[string]bool{}, fetchCounts: map[int32]int{}}
	require.NoError(t, n.CreateTopic("t", 1, nil))
	k := n.Kfake()
	n.leader = k.LeaderFor("t", 0)
	n.replica = 1 - n.leader
	n.preferred = n.replica
	k.SetFollowers("t", 0, []int32{n.replica})
	id := k.TopicInfo("t").TopicID
	k.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		r := req.(*kmsg.FetchRequest)
		if len(r.Topics) != 1 || r.Topics[0].TopicID != id {
			return nil, nil, false
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		at := k.CurrentNode()
		n.fetchCounts[at]++
		resp := r.ResponseKind().(*kmsg.FetchResponse)
		p := kmsg.NewFetchResponseTopicPartition()
		switch {
		case at == n.leader && r.Rack != "" && n.preferred >= 0:
			n.racks[r.Rack] = true
			n.redirects++
			p.PreferredReadReplica, p.HighWatermark = n.preferred, 10
		case at == n.replica && n.replicaError != 0:
			p.ErrorCode = n.replicaError
		default:
			return nil, nil, false
		}
		rt := kmsg.NewFetchResponseTopic()
		rt.TopicID, rt.Partitions = id, append(rt.Partitions, p)
		resp.Topics = append(resp.Topics, rt)
		return resp, nil, true
	})
	return n
}

func (n *followerEnv) set(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *followerEnv) fetches(broker int32) (count int) {
	n.set(func() { count = n.fetchCounts[broker] })
	return count
}

func (n *followerEnv) redirectCount() (count int) {
	n.set(func() { count = n.redirects })
	return count
}

func (n *followerEnv) read(t *testing.T, rack string) (*marshal.Consumer, *testenv.Collector) {
	config := n.Config("a")
	config.RackID = rack
	c := n.consumer(n.marshaler("a", marshal.WithSaramaConfig(config)), marshal.ConsumerOptions{MaxWait: 20 * time.Millisecond, RetryBackoffMax: 50 * time.Millisecond}, "t")
	return c, collect(t, c)
}

func TestFollowerThatLagsDropsNoFinishedRanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := newFollowerEnv(t)
		n.ProduceNumbered("t", 1, 0, 10)
		o := withRanges(false)
		former := n.consumer(n.marshaler("former"), o, "t")
		commitExcept(t, former, 10, 2, 6)
		require.True(t, former.Terminate(true))

		var lagging atomic.Bool
		lagging.Store(true)
		n.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) {
			if p.PreferredReadReplica >= 0 {
				p.LastStableOffset = 2 // a transaction is open
			} else if lagging.Swap(false) {
				p.HighWatermark, p.LastStableOffset, p.RecordBatches = 2, 2, nil
			}
		})
		config := n.Config("a")
		config.RackID, o.IsolationLevel = "here", sarama.ReadCommitted
		assert.Equal(t, []int64{2, 6}, n.remaining(n.consumer(n.marshaler("a", marshal.WithSaramaConfig(config)), o, "t")))
		assert.Positive(t, n.fetches(n.replica))
	})
}

func TestFollowerFetchUsesThePreferredReadReplica(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := newFollowerEnv(t)
		n.ProduceNumbered("t", 1, 0, 10)
		_, k := n.read(t, "here")
		eventually(t, "all messages", func() bool { return len(k.Offsets("t", 0)) == 10 })
		n.set(func() { assert.Equal(t, map[string]bool{"here": true}, n.racks) })
		before, from := n.fetches(n.leader), n.fetches(n.replica)
		require.Positive(t, from)
		n.ProduceNumbered("t", 1, 10, 10)
		eventually(t, "the new messages", func() bool { return len(k.Offsets("t", 0)) == 20 })
		eventually(t, "more fetches from the replica", func() bool { return n.fetches(n.replica) >= from+5 })
		assert.Equal(t, before, n.fetches(n.leader), "the leader must get no more fetches")
		assert.Equal(t, upTo(20), k.Offsets("t", 0))
	})
}

func TestConsumerWithoutARackFetchesFromTheLeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := newFollowerEnv(t)
		n.ProduceNumbered("t", 1, 0, 10)
		_, k := n.read(t, "")
		eventually(t, "all messages", func() bool { return len(k.Offsets("t", 0)) == 10 })
		assert.Zero(t, n.fetches(n.replica))
	})
}

// After any error from a replica, the consumer asks the leader. That includes an offset out of range,
// which the replica may just not have yet.
func TestFollowerFetchFallsBackToTheLeaderAfterErrors(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for name, code := range map[string]int16{"out of range": 1, "not leader or follower": 6, "fenced epoch": 74, "offset not available": 78, "not authorized": 29} {
			n := newFollowerEnv(t)
			n.ProduceNumbered("t", 1, 0, 10)
			n.replicaError = code
			_, k := n.read(t, "here")
			eventually(t, name+": all messages", func() bool { return len(k.Offsets("t", 0)) == 10 })
			assert.Equal(t, upTo(10), k.Offsets("t", 0), "%s: the offset must not be reset", name)
			assert.Equal(t, maxFollowerFailures, n.redirectCount(), name)
		}
	})
}

func TestFollowerFetchFallsBackToTheLeaderIfReplicaIsGone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := newFollowerEnv(t)
		n.ProduceNumbered("t", 1, 0, 10)
		n.preferred = 77 // No broker has this ID.
		_, k := n.read(t, "here")
		eventually(t, "another fetch from the leader", func() bool { return n.redirectCount() >= 2 })
		n.set(func() { n.preferred = n.replica })
		eventually(t, "all messages", func() bool { return len(k.Offsets("t", 0)) == 10 })
		n.set(func() { n.preferred = -1 })
		require.NoError(t, n.StopBroker(n.replica))
		n.ProduceNumbered("t", 1, 10, 10)
		eventually(t, "the new messages, with the replica stopped", func() bool { return len(k.Offsets("t", 0)) == 20 })
		assert.Equal(t, upTo(20), k.Offsets("t", 0))
	})
}

func TestLaggingFollowerIsAbandoned(t *testing.T) {
	simulate(t, func(t *testing.T) {
		n := newFollowerEnv(t)
		n.ProduceNumbered("t", 1, 0, 10)
		n.respondToFetch(func(*kmsg.FetchResponse, *kmsg.FetchResponseTopicPartition) bool {
			return n.Kfake().CurrentNode() == n.replica // The replica's copy of the partition is still empty.
		})
		_, k := n.read(t, "here")
		eventually(t, "messages from the leader", func() bool { return k.Count() == 10 })
		require.Less(t, n.redirectCount(), 10)
	})
}
