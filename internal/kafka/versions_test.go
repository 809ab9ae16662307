package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

func TestRequestsWorkOnEverySupportedVersion(t *testing.T) {
	for _, version := range []string{"2.4", "2.7", "2.8", "3.0", "3.9", "4.0"} {
		simulateSubtest(t, version, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.MaxVersions(kversion.FromString(version)),
				kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-256", "u", "pw"))
			c := dial(t, scramConfig("pw"), k.ListenAddrs()...)
			useEachConnectionKind(t, c)
			ctx := within(t, beforeGivingUp)
			require.NoError(t, calls[kmsg.ListOffsets](ctx, c))
			require.NoError(t, c.FetchOffsets(ctx, "g", []Committed{{Topic: "t"}}))
			_, _, err := c.EnsureTopic(ctx, TopicSpec{Name: "new", Partitions: 2, Retention: time.Hour, MayCreate: true}, nil)
			require.NoError(t, err)
			assert.NotEmpty(t, c.ClusterID())
		})
	}
}

func TestDialRejectsOldBrokersWithoutRetrying(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, version := range []string{"0.10.2", "1.1", "2.3"} {
			k := newCluster(t, kfake.NumBrokers(1), kfake.MaxVersions(kversion.FromString(version)))
			ctx := within(t, 5*time.Second)
			_, err := Dial(ctx, "test", k.ListenAddrs(), memnet.Configure(t, nil))
			require.ErrorContains(t, err, "Kafka 2.4 or later is required", version)
			assert.False(t, Retriable(err))
			assert.NoError(t, ctx.Err())
		}
	})
}

func TestRequestThatTheBrokerLacksIsReportedAsUnsupported(t *testing.T) {
	for name, placeholder := range map[string]bool{"left out": false, "listed with version -1": true} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
			control(k, kmsg.ApiVersions, func(req kmsg.Request) kmsg.Response {
				resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
				kversion.V3_9_0().EachMaxKeyVersion(func(key, newest int16) {
					if key != int16(kmsg.OffsetCommit) && key != int16(kmsg.EndTxn) {
						resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: newest})
					} else if placeholder {
						resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MinVersion: -1, MaxVersion: -1})
					}
				})
				return resp
			})
			c, ctx := dial(t, nil, k.ListenAddrs()...), within(t, beforeGivingUp)
			_, noTransactions := c.CheckTransactions(ctx)
			for request, err := range map[string]error{"OffsetCommit": c.CommitOffsets(ctx, "g", []Committed{{Topic: "t"}}), "EndTxn": noTransactions} {
				require.ErrorIs(t, err, ErrUnsupportedVersion)
				assert.Regexp(t, request+`.*: the request is not supported by the broker`, err.Error())
				assert.NotRegexp(t, `v-?\d`, err.Error())
			}
		})
	}
}
