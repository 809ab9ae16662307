package kafka

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestSASLSessionFarFromExpirySendsNoExtraRequests(t *testing.T) {
	for _, lifetime := range []string{"0", "3600000"} {
		simulateSubtest(t, lifetime, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-256", "u", "pw"),
				kfake.BrokerConfigs(map[string]string{"connections.max.reauth.ms": lifetime}))
			var logins, versions atomic.Int32
			control(k, kmsg.SASLHandshake, func(kmsg.Request) kmsg.Response { logins.Add(1); return nil })
			control(k, kmsg.ApiVersions, func(kmsg.Request) kmsg.Response { versions.Add(1); return nil })
			f, err := dial(t, scramConfig("pw"), k.ListenAddrs()...).OpenFetch(t.Context(), 0, fetchSettings)
			require.NoError(t, err)
			defer f.Close()
			for range 4 {
				require.NoError(t, f.Send([]FetchPart{{Topic: "t", LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1}}, 400*time.Millisecond))
				_, err := f.Receive()
				require.NoError(t, err)
			}
			assert.Equal(t, logins.Load(), versions.Load(), "each connection must send one ApiVersions request and log in once")
		})
	}
}
