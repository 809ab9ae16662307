package test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// gateway is a client's network. Like a NAT gateway, it can forget the connections that are open.
type gateway struct {
	env *testEnv

	mu    sync.Mutex
	conns []*gatewayConn
}

type gatewayConn struct {
	net.Conn
	forgotten atomic.Bool
}

func (c *gatewayConn) Write(b []byte) (int, error) {
	if c.forgotten.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (g *gateway) option() marshal.Option {
	config := g.env.Config("a")
	config.Net.Proxy.Dialer = g
	return marshal.WithSaramaConfig(config)
}

func (g *gateway) Dial(network, addr string) (net.Conn, error) {
	conn, err := g.env.DialContext(context.Background(), network, addr)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.conns = append(g.conns, &gatewayConn{Conn: conn})
	return g.conns[len(g.conns)-1], nil
}

// forget loses all that is sent on the open connections to addr.
func (g *gateway) forget(addr string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.conns {
		c.forgotten.Store(c.RemoteAddr().String() == addr)
	}
}

func TestDialDoesNotWaitForABlackHoledBroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
		b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.Metadata}, Do: testutil.Cut, Count: 1})
		config := b.Config("a")
		config.Net.Proxy.Dialer = badNet{rest: memnet.Of(t), aliases: map[string]string{b.Addrs()[1]: "hole:9092"}}
		began := time.Now()
		c, err := marshal.Dial("a", b.Addrs()[:1], marshal.WithSaramaConfig(config), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		assert.Less(t, time.Since(began), time.Second)
	})
}

func TestDialErrorKeepsTheLastRealCause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.CreateTopics}, Err: kerr.ThrottlingQuotaExceeded, Count: -1})
		network := marshal.WithSaramaConfig(b.NewLink(testenv.Gigabit, 150*time.Millisecond).Config("a"))
		for limit := 2 * time.Second; limit < 3*time.Second; limit += 70 * time.Millisecond { // so that it ends in each request
			_, err := marshal.DialContext(within(t, limit), "a", b.Addrs(), network, marshal.WithLogger(testutil.Logger(t)))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorContains(t, err, "THROTTLING_QUOTA_EXCEEDED")
			require.NotContains(t, err.Error(), "ZooKeeper")
		}
	})
}

func TestDialSuspectsTheControllerOnlyAfterTheFullWait(t *testing.T) {
	for limit, suspects := range map[time.Duration]bool{4 * time.Second: false, 6 * time.Second: true, 9 * time.Second: true} {
		simulateSubtest(t, limit.String(), func(t *testing.T) {
			b := newEnv(t)
			b.loseZooKeeper()
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(limit, cancel)
			_, err := marshal.DialContext(ctx, "a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
			require.ErrorIs(t, err, context.Canceled)
			assert.Equal(t, suspects, strings.Contains(err.Error(), "controller, or its ZooKeeper"), err)
		})
	}
}

func TestTopicIsNotCreatedOnAForgottenConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const controller = 1
		b := newEnvWith(t, testutil.WithBrokers(2), testutil.WithTopic(marshal.MarshalTopic, lease.Shards), testutil.WithTopic("t", 1))
		for shard := range int32(lease.Shards) { // so that no other request finds the forgotten connection first
			require.NoError(t, b.Kfake().MoveTopicPartition(marshal.MarshalTopic, shard, 0))
		}
		require.NoError(t, b.Kfake().MoveTopicPartition("t", 0, controller))
		g := &gateway{env: b}
		m, err := marshal.NewMarshaler("a", testGroup, b.Addrs()[:1], g.option(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()
		_, err = m.GetPartitionOffsets("t", 0) // it leaves an idle connection to the controller
		require.NoError(t, err)
		time.Sleep(5 * time.Second)

		g.forget(b.Addrs()[controller])
		require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
		eventually(t, "the topic to be created", func() bool { return b.Kfake().TopicInfo(marshal.MarshalTopic) != nil })
	})
}

func TestLostRequestToCreateTheTopicIsRepeatedAfterTenMinutes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.CreateTopics}, Do: testutil.Drop, Count: 1})
		began := time.Now()
		c, err := marshal.DialContext(within(t, 15*time.Minute), "a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer c.Terminate()
		assert.InDelta(t, 10, time.Since(began).Minutes(), 1)
	})
}

// The group's shard is the first partition that the topic lacks.
func TestGroupInShardOneGrowsATopicThatComesBackWithOnePartition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		m, err := marshal.NewMarshaler("a", testenv.GroupsInShard(1, "g", 1)[0], b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()
		b.recreateSmall(nil)
		eventually(t, "the partitions", func() bool { return len(b.Kfake().PartitionInfos(marshal.MarshalTopic)) == lease.Shards })
		healthy(t, m)
	})
}

func TestRunningWorkerWarnsOfWeakSettingsOfARecreatedTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		b.marshaler("a", marshal.WithLogger(log))
		b.recreateSmall(map[string]string{"message.timestamp.type": "CreateTime"})
		assert.True(t, seen.WaitFor("warning", "message.timestamp.type is CreateTime"))
	})
}

// recreateSmall replaces the coordination topic with one of a single partition. It holds the requests of
// client "a" meanwhile, which would otherwise create the topic itself.
func (b *testEnv) recreateSmall(settings map[string]string) {
	held := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
	defer held.Remove()
	require.NoError(b.t, b.RecreateTopic(marshal.MarshalTopic, 1, settings))
}

func TestWorkerPausesBetweenChecksOfAnotherApplicationsTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.SkipAudit = "the coordination topic stays unusable"
		m := b.marshaler("a")
		held := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
		require.NoError(t, b.RecreateTopic(marshal.MarshalTopic, 1, nil))
		b.ProduceNumbered(marshal.MarshalTopic, 1, 0, 100)
		held.Remove()
		time.Sleep(10 * time.Second)

		fetches := b.asked(kmsg.Fetch, marshal.MarshalTopic)
		time.Sleep(21 * time.Second)
		assert.LessOrEqual(t, fetches(), 14, "each check reads the oldest and the newest records")
		assert.ErrorContains(t, m.Healthy(), "holds records of another application")

		require.NoError(t, b.DeleteTopic(marshal.MarshalTopic))
		healthy(t, m)
	})
}

func TestErrorDoubtsTheTopicsNameBeforeItAdvisesAChange(t *testing.T) {
	compacted, readOnly := map[string]string{"cleanup.policy": "compact"}, []marshal.Option{marshal.WithoutTopicCreation()}
	for name, c := range map[string]struct {
		partitions int32
		settings   map[string]string
		options    []marshal.Option
		says       string
	}{
		"small":                          {3, nil, readOnly, "it has 3 partitions and needs 32; add them with"},
		"small and compacted":            {3, compacted, readOnly, "cleanup.policy is compact"},
		"small, compacted, and may grow": {3, compacted, nil, "cleanup.policy is compact"},
		"large and compacted":            {40, compacted, readOnly, "cleanup.policy is compact"},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("orders", c.partitions, c.settings))
			log, seen := testenv.CaptureLogs(t)
			_, err := marshal.Dial("a", b.Addrs(), append(c.options, b.network(), marshal.WithTopic("orders"), marshal.WithLogger(log))...)
			require.Error(t, err)
			assert.Regexp(t, "^marshal: coordination topic orders: this may not be a coordination topic.*"+c.says, err.Error())
			assert.Empty(t, seen.Lines(), "no warning may advise another change")
		})
	}
}

// hideTopic makes the brokers report a topic as unknown for some time.
func (b *testEnv) hideTopic(topic string, d time.Duration) {
	hidden := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: topic, Err: kerr.UnknownTopicOrPartition, Count: -1})
	timer := time.AfterFunc(d, func() { hidden.Remove() })
	b.t.Cleanup(func() { timer.Stop() })
}

func TestNewConsumerAndClaimAllowForANewTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		b.CreateFilled("u", 1)
		m := b.marshaler("a")

		b.hideTopic("t", 300*time.Millisecond)
		began := time.Now()
		k := collect(t, b.consumer(m, marshal.ConsumerOptions{WatchInterval: watchInterval}, "t"))
		assert.Zero(t, time.Since(began), "NewConsumer does not wait for the topic")
		time.Sleep(time.Second)
		assert.Equal(t, 1, k.Count())
		assert.NoError(t, m.Healthy())

		b.hideTopic("u", 300*time.Millisecond)
		_, err := m.Claim(t.Context(), "u", 0)
		assert.NoError(t, err)
	})
}

func TestTopicThatStaysMissingIsAskedForOncePerWatchInterval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3), testutil.WithTopic("t", 1))
		m := b.marshaler("a")
		began := time.Now()
		_, err := m.Claim(t.Context(), "t", 1)
		require.ErrorIs(t, err, marshal.ErrUnknownTopicOrPartition)
		assert.Zero(t, time.Since(began), "only a topic can be new")
		_, err = m.Claim(within(t, 300*time.Millisecond), "missing", 0)
		require.ErrorIs(t, err, sarama.ErrUnknownTopicOrPartition)
		_, err = m.Claim(t.Context(), "missing", 0)
		require.ErrorIs(t, err, marshal.ErrUnknownTopicOrPartition)
		assert.Less(t, time.Since(began), 2*time.Second)

		b.consumer(m, marshal.ConsumerOptions{WatchInterval: watchInterval}, "missing")
		time.Sleep(2 * time.Second)
		requests := b.asked(kmsg.Metadata, "missing")
		time.Sleep(6 * watchInterval)
		assert.Equal(t, 6, requests())
	})
}

func TestSuspensionNamesTheMissingReplicas(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		b.marshaler("a", marshal.WithLogger(log))
		refusal := b.Fault(kfake.Fault{Keys: testutil.Writes, Err: kerr.NotEnoughReplicas, Count: -1})
		defer refusal.Remove()
		require.True(t, seen.WaitFor("warning", "delivery is suspended"))
		assert.True(t, seen.Has("warning", "fewer replicas in sync than min.insync.replicas"))
		assert.False(t, seen.Has("warning", "longer lease"))
	})
}

// lackCoordinator makes the cluster behave as Kafka does while it cannot create __consumer_offsets.
func (b *testEnv) lackCoordinator() *kfake.FaultHandle {
	return b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: kerr.CoordinatorNotAvailable, Count: -1})
}

func (b *testEnv) coordinationReplicas() int {
	topics, err := b.Client().Topics(within(b.t, patience), marshal.MarshalTopic)
	require.NoError(b.t, err)
	return topics[marshal.MarshalTopic].Partitions[0].Replicas
}

func TestCoordinationTopicWaitsForTheBrokersOfANewCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3))
		require.NoError(t, errors.Join(b.StopBroker(0), b.StopBroker(1)))
		incomplete := b.lackCoordinator()
		defer time.AfterFunc(5*time.Second, func() { assert.NoError(t, b.StartBroker(0)) }).Stop()
		defer time.AfterFunc(20*time.Second, func() {
			assert.NoError(t, b.StartBroker(1))
			incomplete.Remove()
		}).Stop()
		logger, logs := testenv.CaptureLogs(t)
		b.marshaler("a", marshal.WithLogger(logger))
		assert.Equal(t, 3, b.coordinationReplicas())
		assert.True(t, logs.Has("warning", "some brokers are not up yet"))
	})
}

func TestCoordinationTopicGetsTheBrokersThatStartDuringTheCheck(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnvWith(t, testutil.WithBrokers(3))
		require.NoError(t, errors.Join(b.StopBroker(0), b.StopBroker(1)))
		b.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Do: testutil.DelayRequests, Delay: time.Second, Count: 1})
		defer time.AfterFunc(500*time.Millisecond, func() { assert.NoError(t, errors.Join(b.StartBroker(0), b.StartBroker(1))) }).Stop()
		b.marshaler("a")
		assert.Equal(t, 3, b.coordinationReplicas())
	})
}

func TestDialNamesBothCausesOfAnIncompleteCluster(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.lackCoordinator()
		_, err := b.dial("a", testGroup, 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "some brokers are not up yet, or offsets.topic.replication.factor")
		assert.Nil(t, b.Kfake().TopicInfo(marshal.MarshalTopic))
	})
}

func TestCoordinationTopicIsCreatedWhileACoordinatorOfACompleteClusterIsDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "__consumer_offsets")
		b.lackCoordinator()
		b.marshaler("a")
		assert.Equal(t, 1, b.coordinationReplicas())
	})
}

func TestCoordinationTopicIsCreatedAtOnceOnASmallCluster(t *testing.T) {
	for brokers := 1; brokers <= 2; brokers++ {
		for name, refusal := range map[string]*kerr.Error{"with a coordinator": nil, "without an ACL": kerr.GroupAuthorizationFailed} {
			simulateSubtest(t, fmt.Sprint(brokers, " ", name), func(t *testing.T) {
				b := newEnvWith(t, testutil.WithBrokers(brokers))
				if refusal != nil {
					b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: refusal, Count: -1})
				}
				c, err := marshal.DialContext(within(t, time.Second), "a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				c.Terminate()
				assert.Equal(t, brokers, b.coordinationReplicas())
			})
		}
	}
}
