package kafka

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// createPolicy simulates a broker's create.topic.policy.class.name. It returns nil to accept the topic.
type createPolicy func(replicas int16, configs map[string]string) *kerr.Error

func (p createPolicy) install(k *kfake.Cluster) {
	control(k, kmsg.CreateTopics, func(req kmsg.Request) kmsg.Response {
		topic := req.(*kmsg.CreateTopicsRequest).Topics[0]
		configs := map[string]string{}
		for _, c := range topic.Configs {
			configs[c.Name] = *c.Value
		}
		refusal := p(topic.ReplicationFactor, configs)
		if refusal == nil {
			return nil
		}
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: topic.Topic, ErrorCode: refusal.Code, ErrorMessage: new("not on this plan")}}
		return resp
	})
}

func forbidConfigs(refusal *kerr.Error, names ...string) createPolicy {
	return func(_ int16, configs map[string]string) *kerr.Error {
		if slices.ContainsFunc(names, func(name string) bool { return configs[name] != "" }) {
			return refusal
		}
		return nil
	}
}

func acceptOnly(ok func(replicas int16, configs map[string]string) bool) createPolicy {
	return func(replicas int16, configs map[string]string) *kerr.Error {
		if ok(replicas, configs) {
			return nil
		}
		return kerr.PolicyViolation
	}
}

// useMSKDefaults makes DescribeConfigs report Amazon MSK's defaults for what the topic leaves unset.
func useMSKDefaults(k *kfake.Cluster) {
	control(k, kmsg.DescribeConfigs, func(req kmsg.Request) kmsg.Response {
		configs := map[string]*string{"unclean.leader.election.enable": new("true"), "min.insync.replicas": new("2")}
		maps.Copy(configs, k.TopicInfo(spec.Name).Configs)
		r := kmsg.DescribeConfigsResponseResource{ResourceName: spec.Name}
		for name, value := range configs {
			r.Configs = append(r.Configs, kmsg.DescribeConfigsResponseResourceConfig{Name: name, Value: value})
		}
		resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
		resp.Resources = append(resp.Resources, r)
		return resp
	})
}

func ensureOn(t *testing.T, k *kfake.Cluster) (Topic, string, error) {
	t.Helper()
	topic, warnings, err := dial(t, nil, k.ListenAddrs()...).EnsureTopic(within(t, 20*time.Second), spec, nil)
	return topic, strings.Join(warnings, "\n"), err
}

func TestEnsureTopicAcceptsAmazonMSKDefaultsWithoutWarnings(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3))
		useMSKDefaults(k)
		_, warnings, err := ensureOn(t, k)
		require.NoError(t, err)
		assert.Empty(t, warnings)
	})
}

func TestEnsureTopicOmitsOnlyWhatAPolicyForbids(t *testing.T) {
	const unclean, minISR, retention = "unclean.leader.election.enable", "min.insync.replicas", "retention.ms"
	all := []string{unclean, minISR, retention, "cleanup.policy", "message.timestamp.type", "max.message.bytes"}
	for name, c := range map[string]struct {
		policy   createPolicy
		omitted  []string
		replicas int
	}{
		"one setting":   {forbidConfigs(kerr.PolicyViolation, unclean), all[:1], 3},
		"two settings":  {forbidConfigs(kerr.InvalidConfig, unclean, minISR), all[:2], 3},
		"every setting": {forbidConfigs(kerr.InvalidRequest, all...), all, 3},
		"two forbidden, one required": {acceptOnly(func(_ int16, c map[string]string) bool {
			return c[unclean] == "" && c[retention] == "" && c[minISR] == "2"
		}), []string{unclean, retention}, 3},
		"two replicas":     {acceptOnly(func(n int16, _ map[string]string) bool { return n == 2 }), nil, 2},
		"default replicas": {acceptOnly(func(n int16, _ map[string]string) bool { return n == -1 }), []string{minISR}, 3},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(3))
			c.policy.install(k)
			topic, warnings, err := ensureOn(t, k)
			require.NoError(t, err)
			assert.Equal(t, c.replicas, topic.Partitions[0].Replicas)
			assert.ElementsMatch(t, all, slices.AppendSeq(slices.Clone(c.omitted), maps.Keys(k.TopicInfo(spec.Name).Configs)))
			for _, name := range c.omitted {
				assert.Contains(t, warnings, name)
			}
		})
	}
}

func TestEnsureTopicFailsIfACreationPolicyForcesAnUnsafeSetting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3))
		useMSKDefaults(k)
		forbidConfigs(kerr.PolicyViolation, "unclean.leader.election.enable").install(k)
		_, _, err := ensureOn(t, k)
		assert.ErrorContains(t, err, "kafka-configs.sh --bootstrap-server "+k.ListenAddrs()[0]+
			" --alter --entity-type topics --entity-name __marshal --add-config unclean.leader.election.enable=false")
	})
}

func TestEnsureTopicPrintsTheCommandWhenCreationIsRefused(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3))
		acceptOnly(func(int16, map[string]string) bool { return false }).install(k)
		_, _, err := ensureOn(t, k)
		assert.ErrorContains(t, err, "not on this plan")
		assert.ErrorContains(t, err, "kafka-topics.sh --bootstrap-server "+k.ListenAddrs()[0]+
			" --create --topic __marshal --partitions 32 --replication-factor 3 --config cleanup.policy=delete"+
			" --config unclean.leader.election.enable=false --config min.insync.replicas=2"+
			" --config message.timestamp.type=LogAppendTime --config retention.ms=604800000 --config max.message.bytes=1048588")
	})
}

func TestEnsureTopicLowersTheReplicationFactorIfABrokerIsDown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3))
		require.NoError(t, k.RemoveNode(0))
		useMSKDefaults(k)
		var requested []int16
		acceptOnly(func(n int16, _ map[string]string) bool { requested = append(requested, n); return true }).install(k)
		_, warnings, err := ensureOn(t, k)
		assert.Equal(t, []int16{3, 2}, requested)
		require.NoError(t, err)
		assert.Equal(t, new("1"), k.TopicInfo(spec.Name).Configs["min.insync.replicas"])
		assert.Regexp(t, `^replication factor 2: .*kafka-reassign-partitions.sh .*--add-config min.insync.replicas=2$`, warnings)
	})
}

func TestEnsureTopicWorksOnKafka24WithoutTopicIDs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(3), kfake.MaxVersions(kversion.V2_4_0()),
			kfake.BrokerConfigs(map[string]string{"message.max.bytes": "1000012"}))
		topic, warnings, err := ensureOn(t, k)
		require.NoError(t, err)
		assert.Zero(t, topic.ID)
		assert.Len(t, topic.Partitions, 32)
		assert.Empty(t, warnings)
	})
}

func TestEnsureTopicWarnsOfEachWeakSetting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, c := range []struct {
			replicas int
			setting  setting
			fix      string
		}{
			{3, setting{retentionMillis, "3599999"}, "604800000"},
			{3, setting{retentionMillis, "3600000"}, ""},
			{3, setting{retentionMillis, "-1"}, ""},
			{3, setting{retentionBytes, "1048576"}, "-1"},
			{3, setting{retentionBytes, "1073741824"}, ""},
			{3, setting{maxMessageBytes, "65536"}, "1048588"},
			{3, setting{maxMessageBytes, "1048576"}, ""},
			{3, setting{minISR, "3"}, "2"},
			{3, setting{minISR, "2"}, ""},
			{2, setting{minISR, "2"}, "1"},
			{1, setting{minISR, "2"}, "1"},
			{1, setting{minISR, "1"}, ""},
		} {
			k := newCluster(t, kfake.NumBrokers(c.replicas))
			require.NoError(t, k.CreateTopic(spec.Name, 32, map[string]string{c.setting.name: c.setting.value}))
			_, warnings, err := ensureOn(t, k)
			require.NoError(t, err, c)
			if c.fix == "" {
				assert.NotContains(t, warnings, c.setting.name, c)
			} else {
				assert.Contains(t, warnings, "--add-config "+c.setting.name+"="+c.fix, c)
			}
		}
	})
}

// Some brokers accept only odd replication factors, or only their own default.
func TestEnsureTopicFallsBackWhenAReplicationFactorStaysInvalid(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(2))
		createPolicy(func(replicas int16, _ map[string]string) *kerr.Error {
			if replicas != defaultReplicas {
				return kerr.InvalidReplicationFactor
			}
			return nil
		}).install(k)
		_, warnings, err := ensureOn(t, k)
		require.NoError(t, err)
		assert.Contains(t, warnings, "kafka-reassign-partitions.sh")
	})
}
