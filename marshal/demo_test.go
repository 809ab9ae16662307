package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/secure"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// The demo starts this test binary as its workers.
func init() { workers.Serve() }

// demoOutput collects the demo's output. It calls the function then once, when the text await is first written.
type demoOutput struct {
	mu    sync.Mutex
	text  bytes.Buffer
	await string
	then  func()
}

func (o *demoOutput) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.then != nil && bytes.Contains(b, []byte(o.await)) {
		o.then()
		o.then = nil
	}
	return o.text.Write(b)
}

// demoOn runs the demo on a cluster without security.
func demoOn(t *testing.T, c *testutil.Cluster) (code int, stdout, stderr string) {
	return runCommand(t, "demo", "-plant=", "-brokers", strings.Join(c.Addrs(), ","))
}

func topicsOf(t *testing.T, c *testutil.Cluster) []string {
	t.Helper()
	client, err := kafka.Dial(timeoutContext(t), "test", c.Addrs(), c.Config("test"))
	require.NoError(t, err)
	defer client.Close()
	names, err := client.TopicNames(timeoutContext(t))
	require.NoError(t, err)
	return names
}

// refuse makes the broker fail all requests of one kind with err. If topic is not empty, only requests
// for that topic fail.
func refuse(c *testutil.Cluster, key kmsg.Key, topic string, err *kerr.Error) {
	c.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{key}, Topic: topic, Err: err, Count: -1})
}

func TestDemoSucceedsOverTLSAndSASLWithHighLatency(t *testing.T) {
	t.Parallel()
	const password = "a-demo-password"
	// The demo takes about 18 s plus 300 round trips. Both round-trip times are long enough to make it
	// lengthen its leases.
	roundTrip := 100 * time.Millisecond
	if !rounds.Full() {
		roundTrip = 20 * time.Millisecond
	}
	require.Greater(t, leaseFor(roundTrip), shortestDemoLease)
	c := testutil.NewCluster(t, testutil.WithTLS(), testutil.WithTopic("demo-other", 1),
		testutil.WithUser(sarama.SASLTypeSCRAMSHA512, "user", password), testutil.WithUser(sarama.SASLTypePlaintext, "test", "test"))
	ca, logs := t.TempDir(), t.TempDir()
	require.NoError(t, c.Authority().Save(ca))
	config := tempFile(t, "security.protocol=SASL_SSL", "ssl.ca.location="+filepath.Join(ca, "ca.pem"), "sasl.mechanism=SCRAM-SHA-512",
		"sasl.username=user", "sasl.password="+password, "bootstrap.servers="+c.Addrs()[0])
	c.Faults().Add(testutil.Fault{Do: testutil.DelayAnswers, Delay: roundTrip})

	// The demo must read the file only once, because it could be a pipe. So the test deletes it once
	// the demo has started.
	stdout := &demoOutput{await: "will create", then: func() { assert.NoError(t, os.Remove(config)) }}
	var stderr bytes.Buffer
	code := run(t.Context(), []string{"demo", "-plant=", "-brokers=", "-config", config, "-log-topic", "leases", "-dir", logs}, stdout, &stderr)
	out := stdout.text.String()
	require.Zero(t, code, "%s\n%s", out, &stderr)

	assert.Regexp(t, `^demo: will create topic demo-\S+ .*\ndemo: will create the coordination topic leases `, out)
	assert.Regexp(t, `(?s)topic IDs: yes\n  commits from outside a consumer group: yes\n  transactions: yes\n`+
		`  coordination topic leases: 32 partitions, [^\n]*message.timestamp.type=LogAppendTime[^\n]*retention.ms=604800000`+
		`.*\ndemo: produced=[^\n]* lost=0 overlaps=0 regressions=0 [^\n]* linearizable=12/12 findings=0\n$`, out)
	ttl, err := time.ParseDuration(regexp.MustCompile(`, ttl (\S+)`).FindStringSubmatch(out)[1])
	require.NoError(t, err)
	assert.GreaterOrEqual(t, ttl, leaseFor(roundTrip))
	assert.Equal(t, []string{"demo-other", "leases"}, topicsOf(t, c))

	written := out + stderr.String()
	files, err := filepath.Glob(filepath.Join(logs, "*"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, name := range files {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		written += string(text)
	}
	assert.False(t, strings.Contains(written, password))
}

func TestAnInterruptedDemoDeletesOnlyItsDataTopic(t *testing.T) {
	t.Parallel()
	for at, left := range map[string][]string{"will create topic": {"orders"}, "w1 [": {"__marshal", "orders"}} {
		c := testutil.NewCluster(t, testutil.WithTopic("orders", 1))
		ctx, interrupt := context.WithCancel(t.Context())
		var stderr bytes.Buffer
		assert.Equal(t, 1, run(ctx, []string{"demo", "-brokers", c.Addrs()[0]}, &demoOutput{await: at, then: interrupt}, &stderr), at)
		assert.Equal(t, "marshal demo: interrupted\n", stderr.String(), at)
		assert.Equal(t, left, topicsOf(t, c), at)
	}
}

func TestDemoNamesAMissingPermission(t *testing.T) {
	t.Parallel()
	for says, c := range map[string]struct {
		key   kmsg.Key
		topic string
		err   *kerr.Error
		left  []string
	}{
		"grant Create on topic demo-":    {kmsg.CreateTopics, "", kerr.TopicAuthorizationFailed, nil},
		"grant Write on topic demo-":     {kmsg.Produce, "", kerr.TopicAuthorizationFailed, nil},
		"grant Read on topic demo-":      {kmsg.Fetch, "", kerr.TopicAuthorizationFailed, nil},
		"grant Read on group demo-":      {kmsg.OffsetCommit, "", kerr.GroupAuthorizationFailed, nil},
		"grant Create on it":             {kmsg.CreateTopics, "__marshal", kerr.TopicAuthorizationFailed, nil},
		"grant Read on topic __marshal":  {kmsg.Fetch, "__marshal", kerr.TopicAuthorizationFailed, []string{"__marshal"}},
		"grant Write on topic __marshal": {kmsg.Produce, "__marshal", kerr.TopicAuthorizationFailed, []string{"__marshal"}},
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			cluster := testutil.NewCluster(t)
			refuse(cluster, c.key, c.topic, c.err)
			code, out, errs := demoOn(t, cluster)
			assert.Equal(t, 1, code)
			assert.Contains(t, errs, says)
			assert.Contains(t, errs, "Create, Write, Read and Delete on topics with the prefix demo-")
			assert.NotContains(t, out, "cannot delete")
			assert.Equal(t, c.left, topicsOf(t, cluster))
		})
	}
}

// The demo fails on its write to the coordination topic here, so that the test need not wait for the workers.
func TestDemoReportsFeaturesAndPermissionsThatTheClusterLacks(t *testing.T) {
	t.Parallel()
	versions := kversion.V2_7_0()
	versions.SetMaxKeyVersion(int16(kmsg.InitProducerID), -1)
	c := testutil.NewCluster(t, testutil.WithKfake(kfake.MaxVersions(versions)))
	require.NoError(t, c.CreateTopic("__marshal", 32, map[string]string{"retention.ms": "60000"}))
	refuse(c, kmsg.OffsetCommit, "", kerr.UnknownMemberID)
	refuse(c, kmsg.DeleteTopics, "", kerr.TopicAuthorizationFailed)
	refuse(c, kmsg.Produce, "__marshal", kerr.TopicAuthorizationFailed)
	_, out, _ := demoOn(t, c)
	assert.Contains(t, out, "to the existing coordination topic __marshal")
	assert.Contains(t, out, "topic IDs: no; ")
	assert.Regexp(t, `commits from outside a consumer group: no; .*it lists no members in the group`, out)
	assert.Regexp(t, `transactions: no, .*InitProducerID\): the request is not supported`, out)
	assert.Contains(t, out, "warning: retention.ms is 60000")
	assert.Regexp(t, `grant Delete on topic (demo-\S+); delete it with: kafka-topics.sh .* --delete --topic demo-`, out)
}

func TestDemoLeavesMisconfiguredCoordinationTopicAlone(t *testing.T) {
	t.Parallel()
	for says, c := range map[string]struct {
		partitions int32
		settings   map[string]string
	}{
		"it has 4 partitions and needs 32": {4, nil},
		"cleanup.policy is compact":        {32, map[string]string{"cleanup.policy": "compact"}},
	} {
		cluster := testutil.NewCluster(t)
		require.NoError(t, cluster.CreateTopic("__marshal", c.partitions, c.settings))
		code, out, errs := demoOn(t, cluster)
		assert.Equal(t, 1, code)
		assert.Contains(t, errs, says)
		assert.NotContains(t, out, "will create")
		assert.Nil(t, cluster.Kfake().PartitionInfo("__marshal", c.partitions), "no partition was added")
		assert.Equal(t, []string{"__marshal"}, topicsOf(t, cluster))
	}
}

func TestDemoCreatesNoCoordinationTopicThatWorkersWouldRefuse(t *testing.T) {
	t.Parallel()
	c := testutil.NewCluster(t)
	c.OnResponse(func(resp kmsg.Response) { // the cluster overrides the setting that the demo requests
		if described, ok := resp.(*kmsg.DescribeConfigsResponse); ok {
			for i, setting := range described.Resources[0].Configs {
				if setting.Name == "unclean.leader.election.enable" {
					described.Resources[0].Configs[i].Value = new("true")
				}
			}
		}
	})
	code, _, errs := demoOn(t, c)
	assert.Equal(t, 1, code)
	assert.Contains(t, errs, "unclean.leader.election.enable=true, which workers refuse")
	assert.Empty(t, topicsOf(t, c))
}

func TestDemoReportsAWrongPassword(t *testing.T) {
	b := secure.Embedded(t, secure.SASL)
	config := tempFile(t, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "sasl.username="+secure.Worker, "sasl.password=hunter2")
	code, out, errs := runCommand(t, "demo", "-brokers", b.Addrs[0], "-config", config, "-timeout", "1h")
	assert.Equal(t, 1, code)
	assert.Regexp(t, `Invalid username or password.*; check -config`, errs)
	assert.NotContains(t, errs, "hunter2")
	assert.Empty(t, out)
}

func TestDemoSaysWhatToDoWithoutATemporaryDirectory(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	t.Setenv("TMPDIR", missing)
	assert.ErrorContains(t, new(stage).openDir(), "make "+missing+" writable, or name another directory with -dir")
}

func TestDemoGroupAvoidsBusyCoordinationPartitions(t *testing.T) {
	sizes := slices.Repeat([]int64{1000}, lease.Shards)
	sizes[7] = 3
	first, second := quietGroup(sizes), quietGroup(sizes)
	assert.EqualValues(t, 7, lease.ShardOf(first))
	assert.NotEqual(t, first, second)
}

func TestDemoLeaseGrowsWithRoundTripTime(t *testing.T) {
	for roundTrip, want := range map[time.Duration]time.Duration{
		time.Millisecond: 2 * time.Second, 100 * time.Millisecond: 4 * time.Second, time.Minute: lease.MaxTTL,
	} {
		assert.Equal(t, want, leaseFor(roundTrip))
	}
}
