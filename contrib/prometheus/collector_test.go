package marshalprom

import (
	"context"
	"errors"
	"flag"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

var saveTo = flag.String("save-metrics", "", "write a scrape that has every metric to this file, for promtool")

func join(t testing.TB, broker *testutil.Cluster) *marshal.Marshaler {
	m, err := marshal.NewMarshaler("a\"\n", "g", broker.Addrs(), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	return m
}

func consume(t testing.TB, broker *testutil.Cluster, m *marshal.Marshaler, topic string, partitions int32) *marshal.Consumer {
	require.NoError(t, broker.CreateTopic(topic, partitions, nil))
	c, err := m.NewConsumer([]string{topic}, marshal.ConsumerOptions{})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return len(c.Stats().Partitions) == int(partitions) }, time.Minute, 50*time.Millisecond)
	return c
}

func get(t assert.TestingT, registry *prometheus.Registry) string {
	response := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
	assert.Equal(t, http.StatusOK, response.Code, response.Body)
	return response.Body.String()
}

// awaitSeries waits until a scrape contains all the wanted lines. They are written without the group
// and client labels.
func awaitSeries(t *testing.T, registry *prometheus.Registry, want ...string) (text string) {
	t.Helper()
	shorten := strings.NewReplacer(`client="a\"\n",consumer=`, "", `,group="g"`, "")
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		text = get(t, registry)
		lines := strings.Split(shorten.Replace(text), "\n")
		assert.Empty(t, slices.DeleteFunc(slices.Clone(want), func(line string) bool { return slices.Contains(lines, line) }))
	}, 30*time.Second, 50*time.Millisecond)
	return text
}

func TestCollectorsOfTwoConsumersCanShareARegistry(t *testing.T) {
	broker := testutil.NewCluster(t, testutil.WithTopic("invoices", 1))
	m := join(t, broker)
	orders, wide := consume(t, broker, m, "orders", 1), consume(t, broker, m, "wide", 5)
	registry, collector := prometheus.NewPedanticRegistry(), NewCollector(orders)
	registry.MustRegister(collector, NewCollector(wide, WithMaxPartitions(2)))
	require.NoError(t, wide.Seek(t.Context(), "wide", 0, 0))
	for topic, partition := range map[string]int32{"orders": 0, "wide": 4} {
		_, err := broker.Produce(topic, partition, testutil.Text("a"), testutil.Text("poison"), testutil.Text("c"))
		require.NoError(t, err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		assert.NoError(t, orders.Run(ctx, func(_ context.Context, m *marshal.Message) error {
			if m.Offset == 1 {
				return marshal.Permanent(errors.New("poison"))
			}
			return m.Emit(marshal.Output{Topic: "invoices", Value: m.Value})
		}, marshal.RunOptions{}))
	})

	text := awaitSeries(t, registry,
		`marshal_handled_messages_total{"orders"} 2`,
		`marshal_handler_duration_seconds_count{"orders"} 3`,
		`marshal_partition_offset{"orders",partition="0",topic="orders"} 1`,
		`marshal_conditions{"orders",kind="blocked"} 1`,
		`marshal_problem{"orders",kind="handler_failed"} 1`,
		`marshal_healthy{"orders"} 0`,
		`marshal_healthy{"wide"} 1`,
		`marshal_conditions{"wide",kind="blocked"} 0`,
		`marshal_events_total{"wide",kind="OffsetChanged"} 1`,
		`marshal_group_members{"wide",status="alive"} 1`,
		`marshal_lag_messages{"wide"} 3`,
		`marshal_series_omitted{"wide"} 12`,
		`marshal_handler_time_seconds_bucket{"orders",le="131.072"} 3`,
		`marshal_lag_messages{"orders"} 2`,
		`marshal_unfinished_messages{"orders"} 1`,
		`marshal_partition_lag_seconds{"wide",partition="0",topic="wide"} 0`,
		`marshal_postponed_calls_total{"orders"} 0`,
		`marshal_unavailable_calls_total{"orders"} 0`,
		`marshal_emitted_outputs_total{"orders"} 2`,
		`marshal_pending_outputs{"orders"} 0`,
	)
	assert.Regexp(t, `marshal_lag_seconds{.*"orders".*} [0.]*[1-9]`, text)
	assert.Equal(t, 1+2, strings.Count(text, "\nmarshal_partition_offset{"))
	described := make(chan *prometheus.Desc, 1000)
	collector.Describe(described)
	assert.Equal(t, len(described), strings.Count(text, "# TYPE "))
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	require.NoError(t, err)
	assert.Empty(t, problems)
	rules, err := os.ReadFile("alerts.yml")
	require.NoError(t, err)
	forWorkers, _, _ := strings.Cut(string(rules), "name: marshal-forward") // the forwarder's tests check the rest
	for _, name := range regexp.MustCompile(`marshal_\w+|kind="\w+"`).FindAllString(forWorkers, -1) {
		assert.Regexp(t, name+"[{,}]", text, "used by an alert")
	}
	if *saveTo != "" {
		require.NoError(t, os.WriteFile(*saveTo, []byte(text), 0o600))
	}

	stop()
	awaitSeries(t, registry, `marshal_problem{"orders",kind="terminated"} 1`, `marshal_handled_messages_total{"orders"} 2`)
}
