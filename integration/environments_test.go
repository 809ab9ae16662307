//go:build integration && environments

package integration

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/testutil/secure"
)

// A cluster is a real Kafka that kafka.sh starts. Clusters run one at a time, and the environments
// of a cluster run in parallel.
type cluster struct {
	name         string
	brokers      int
	script       map[string]string // environment variables of kafka.sh
	properties   []string          // additions to server.properties
	environments []environment
}

type environment struct {
	name  string
	quick bool // whether `make environments QUICK=1` runs this environment
	run   func(*trial)
}

var clusters = []cluster{
	{
		name: "shared", brokers: 1, script: map[string]string{"KAFKA_SECURITY": "1", "KAFKA_PLUGINS": "1"},
		environments: []environment{
			{name: "kafka-4.4", run: (*trial).runSteps, quick: true},
			{name: "tiered-storage", run: tieredStorage, quick: true},
			{name: "create-topic-policy", run: createTopicPolicy, quick: true},
			{name: "few-acls", run: fewACLs, quick: true},
			{name: "high-latency", run: highLatency},
			{name: "slow-dials", run: slowDials, quick: true},
			{name: "byte-rate-quota", run: byteRateQuota},
			{name: "long-transaction", run: longTransaction},
			{name: "backlog-under-a-quota", run: backlogUnderAQuota},
		},
	},
	{
		name: "msk", brokers: 3,
		properties: []string{
			"unclean.leader.election.enable=true",
			"num.replica.fetchers=2",
			"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
		},
		environments: []environment{
			{name: "msk-defaults", run: mskDefaults, quick: true},
			{name: "racks", run: racks, quick: true},
		},
	},
	{
		// The Marshal group and the franz-go group use two identical listeners, so that each has its
		// own connection rate limit.
		name: "rate-limited", brokers: 1, script: map[string]string{"KAFKA_SECURITY": "1"},
		properties: []string{
			"listener.name.mtls.ssl.client.auth=none",
			"listener.name.mtls.max.connection.creation.rate=4",
			"listener.name.tls.max.connection.creation.rate=4",
		},
		environments: []environment{{name: "connection-rate-limit", run: connectionRateLimit}},
	},
	{
		name: "short-idle", brokers: 1,
		properties:   []string{fmt.Sprint("connections.max.idle.ms=", maxIdle.Milliseconds())},
		environments: []environment{{name: "idle-connections-closed", run: idleConnections}},
	},
	{
		name: "other-defaults", brokers: 1,
		properties: []string{
			"log.cleanup.policy=compact",
			"compression.type=zstd",
			"auto.create.topics.enable=true",
			"max.incremental.fetch.session.cache.slots=0",
		},
		environments: []environment{{name: "compact-by-default", run: compactByDefault}},
	},
	{
		name: "kraft", brokers: 3,
		environments: []environment{{name: "broker-down", run: brokerDown}},
	},
	{
		name: "zookeeper", brokers: 3, script: release("2.8.2"),
		environments: []environment{{name: "broker-down-zookeeper", run: brokerDownWithZooKeeper}},
	},
	{
		name: "kraft-kills", brokers: 3,
		environments: []environment{{name: "broker-dies-kraft", run: brokerDies}},
	},
	{
		name: "zookeeper-kills", brokers: 3, script: release("2.8.2"),
		environments: []environment{{name: "broker-dies-zookeeper", run: brokerDies}},
	},
	{
		name: "2.4", brokers: 1, script: release("2.4.1"),
		environments: []environment{
			{name: "kafka-2.4", run: (*trial).runSteps, quick: true},
			{name: "emit-on-2.4", run: plainEmit, quick: true},
		},
	},
	{
		name: "2.8", brokers: 1, script: release("2.8.2"),
		environments: []environment{{name: "kafka-2.8", run: (*trial).runSteps}},
	},
	{
		name: "3.9", brokers: 1, script: release("3.9.1"),
		environments: []environment{{name: "kafka-3.9", run: (*trial).runSteps}},
	},
}

func release(version string) map[string]string { return map[string]string{"KAFKA_VERSION": version} }

// TestEnvironments runs Marshal on various broker versions and settings. `make environments` runs it,
// and counts the "result:" lines that it prints.
func TestEnvironments(t *testing.T) {
	only, err := regexp.Compile(os.Getenv("ONLY"))
	require.NoError(t, err, "ONLY")
	require.NotEmpty(t, os.Getenv("KAFKA_LAB"), "run this test with make environments")
	selected := 0
	for _, c := range clusters {
		c.environments = slices.DeleteFunc(slices.Clone(c.environments), func(e environment) bool {
			return !only.MatchString(e.name) || os.Getenv("QUICK") == "1" && !e.quick
		})
		if len(c.environments) > 0 {
			selected++
			t.Run(c.name, c.test)
		}
	}
	require.NotZero(t, selected, "no environment matches ONLY=%s", only)
}

func (c cluster) test(t *testing.T) {
	trials := make([]*trial, len(c.environments))
	t.Cleanup(func() {
		for i, e := range c.environments {
			switch r := trials[i]; {
			case r == nil || r.t.Failed():
				t.Logf("result: FAIL %s", e.name)
			case len(r.timings) == 0:
				t.Logf("result: ok   %s", e.name)
			default:
				t.Logf("result: ok   %-24s Marshal/franz-go: %s", e.name, strings.Join(r.timings, ", "))
			}
		}
	})
	for name, value := range c.script {
		t.Setenv(name, value)
	}
	t.Setenv("KAFKA_PROPS", strings.Join(c.properties, "\n"))
	t.Cleanup(func() { kafkaScript(t, "clean") })
	kafkaScript(t, "start", fmt.Sprint(c.brokers))
	t.Setenv("MARSHAL_BROKERS", strings.Join(listener(t, secure.Plain), ","))
	for i, e := range c.environments {
		t.Run(e.name, func(t *testing.T) {
			t.Parallel()
			trials[i] = newTrial(t)
			e.run(trials[i])
		})
	}
}

func authority() string { return filepath.Join(os.Getenv("KAFKA_LAB"), "tls") }

// logIn makes both groups connect with TLS and SASL.
func (r *trial) logIn(user string) {
	r.brokers = listener(r.t, secure.SASLTLS)
	r.franzBrokers = r.brokers
	r.connection.Authority = authority()
	r.connection.User, r.connection.Password = user, secure.Secret(user)
}

// tieredStorage restarts the groups when their next messages, and the whole history in the
// coordination topic, exist only in the remote tier.
func tieredStorage(r *trial) {
	r.topicConfig = map[string]string{
		"remote.storage.enable": "true", "segment.ms": "3000", "local.retention.ms": "1000",
		"message.timestamp.type": "LogAppendTime",
	}
	r.interval = time.Second // well below the quota on remote reads, so that a group can catch up
	r.coordination = marshal.MarshalTopic
	r.create(r.coordination, lease.Shards, r.topicConfig)
	r.whileStopped = func() {
		r.awaitOffload(r.coordination, r.shard())
		r.awaitOffload(r.data, 0)
	}
	r.runSteps()
}

func createTopicPolicy(r *trial) {
	r.coordination = "restricted-" + r.coordination
	week := "604800000"
	forbidden := &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1, ConfigEntries: map[string]*string{"retention.ms": &week}}
	require.ErrorIs(r.t, r.admin.CreateTopic(r.coordination, forbidden, true), sarama.ErrPolicyViolation)
	r.runSteps()
	assert.Equal(r.t, "LogAppendTime", r.coordinationConfig("message.timestamp.type"), "a permitted setting is kept")
}

// fewACLs grants what a consumer group needs, plus Read and Write on a coordination topic that an
// administrator has created.
func fewACLs(r *trial) {
	r.logIn(secure.Limited)
	r.create(r.coordination, lease.Shards, nil)
	r.allow(sarama.AclOperationRead, sarama.AclResourceTopic, r.data, r.coordination)
	r.allow(sarama.AclOperationWrite, sarama.AclResourceTopic, r.coordination)
	r.allow(sarama.AclOperationRead, sarama.AclResourceGroup, r.group, r.franz.id)
	r.runSteps()
}

func highLatency(r *trial) {
	r.logIn(secure.Worker)
	r.connection.RoundTrip = 300 * time.Millisecond
	r.runSteps()
}

func slowDials(r *trial) {
	r.connection.DialDelay = 1200 * time.Millisecond
	r.runSteps()
}

// byteRateQuota starts each group on a backlog of 20 seconds' worth of its quota. Marshal's reads of
// the coordination topic count against the same quota.
func byteRateQuota(r *trial) {
	const bytesPerSecond, messageSize = 100_000, 10_000
	r.initial, r.connection.ClientID = 2, "throttled"
	for _, id := range []string{r.connection.ClientID, r.connection.ClientID + franzSuffix} {
		client := []sarama.QuotaEntityComponent{{EntityType: sarama.QuotaEntityClientID, MatchType: sarama.QuotaMatchExact, Name: id}}
		for _, key := range []string{"consumer_byte_rate", "producer_byte_rate"} {
			require.NoError(r.t, r.admin.AlterClientQuotas(client, sarama.ClientQuotasOp{Key: key, Value: bytesPerSecond}, false))
		}
	}
	r.beforeStart = func() {
		value := make([]byte, messageSize)
		rand.Read(value)
		for p := range r.width {
			producer := r.client.NewProducer(r.data, p)
			defer producer.Close()
			for range 20 * bytesPerSecond / messageSize / r.width {
				r.wait("an append", func() bool {
					_, err := producer.Append(r.t.Context(), []kafka.Message{{Value: value}})
					return err == nil
				})
			}
		}
	}
	r.runSteps()
}

func mskDefaults(r *trial) {
	r.runSteps()
	assert.Equal(r.t, "false", r.coordinationConfig("unclean.leader.election.enable"))
	r.assertReplication(3, 2)
}

func racks(r *trial) {
	r.racks = []string{"rack1", "rack2", "rack3"}
	r.runSteps()
}

// connectionRateLimit starts 20 workers of each group at once.
func connectionRateLimit(r *trial) {
	r.brokers, r.franzBrokers = listener(r.t, secure.TLS), listener(r.t, secure.MutualTLS)
	r.connection.Authority = authority()
	r.initial, r.width, r.interval = 20, 21, 500*time.Millisecond
	r.runSteps()
	assert.LessOrEqual(r.t, r.firstStart.marshal, 2*r.firstStart.franz, "time until all workers read")
}

const maxIdle = 3 * time.Second

// idleConnections stops the traffic for long enough that the broker closes unused connections.
func idleConnections(r *trial) {
	r.whileRunning = func() {
		_, err := r.loads[0].Stop() // the produced offsets are not needed, because the next load generator reports all offsets from 0
		require.NoError(r.t, err)
		r.loads = nil
		r.sleep(3 * maxIdle)
		r.load(r.data, r.width, r.interval)
	}
	r.runSteps()
}

func compactByDefault(r *trial) {
	r.topicConfig = map[string]string{"cleanup.policy": "delete"}
	r.runSteps()
	assert.Equal(r.t, "delete", r.coordinationConfig("cleanup.policy"))
}

// brokerDown stops the first bootstrap broker before Marshal's first start. KRaft still places
// replicas on it.
func brokerDown(r *trial) {
	r.beforeStart = func() { kafkaScript(r.t, "stop", "1") }
	r.runSteps()
	r.assertReplication(3, 2)
}

// brokerDownWithZooKeeper is like brokerDown, on a ZooKeeper cluster. Such a cluster refuses to create
// a topic with more replicas than there are live brokers.
func brokerDownWithZooKeeper(r *trial) {
	r.beforeStart = func() { kafkaScript(r.t, "stop", "1") }
	r.runSteps()
	r.assertReplication(2, 1)
	assert.NotZero(r.t, r.countLogged("kafka-reassign-partitions"), "a warning names the repair command")
}
