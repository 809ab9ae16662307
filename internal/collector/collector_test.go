package collector

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// The tests of contrib/prometheus check the values of the metrics.

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

func get(t *testing.T, registry *prometheus.Registry) string {
	response := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
	assert.Equal(t, http.StatusOK, response.Code, response.Body)
	return response.Body.String()
}

func TestCollectorCachesItsSampleOnlyForALargeGroup(t *testing.T) {
	const terminated = `kind="terminated"} 1`
	for partitions, reused := range map[int32]bool{1: false, largeGroup + 1: true} {
		memnet.Simulate(t, func(t *testing.T) {
			broker := testutil.NewCluster(t, testutil.WithTopic("t", partitions))
			m, err := marshal.NewMarshaler("a", "g", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("a")), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			defer m.Terminate()
			consumer, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{MaximumClaims: 1})
			require.NoError(t, err)
			require.Eventually(t, func() bool { return len(consumer.Stats().Partitions) == 1 }, time.Minute, 10*time.Millisecond)

			now, registry, c := time.Now(), prometheus.NewRegistry(), New(consumer, DefaultMaxPartitions)
			c.(*collector).now = func() time.Time { return now }
			registry.MustRegister(c)
			before := get(t, registry)
			consumer.Terminate(true)
			assert.Equal(t, reused, before == get(t, registry), "%d partitions", partitions)
			now = now.Add(sampleReuse)
			assert.Contains(t, get(t, registry), terminated)
		})
	}
}

func TestLabelValuesAreValidShortAndDistinct(t *testing.T) {
	long := "a" + strings.Repeat("€", 300)
	seen := map[string]bool{}
	for _, name := range []string{"a?", "a\xff", "a\xfe", long + "1", long + "2"} {
		value := labelValue(name)
		assert.True(t, utf8.ValidString(value) && len(value) <= 249 && !seen[value], "%q", value)
		seen[value] = true
	}
	assert.True(t, seen["a?"])
}
