package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

const older, newer, unrelated = 1, 2, 3

var writtenWith = map[int]string{
	older: `{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}`,
	newer: `{"type":"record","name":"Order","fields":[{"name":"note","type":"string"},{"name":"id","type":"long"},
		{"name":"quantity","type":"long"}]}`,
	unrelated: `{"type":"record","name":"Order","fields":[{"name":"note","type":"string"}]}`,
}

// encode returns an order with a quantity of 5, encoded with the given schema. Fields that the schema
// lacks are left out.
func encode(t *testing.T, schemaID int, id int64) testutil.Message {
	fields := struct {
		Note     string `avro:"note"`
		ID       int64  `avro:"id"`
		Quantity int64  `avro:"quantity"`
	}{"a gift", id, 5}
	value, err := avro.MustParse(writtenWith[schemaID]).AppendEncode(binary.BigEndian.AppendUint32([]byte{0}, uint32(schemaID)), &fields)
	require.NoError(t, err)
	return testutil.Message{Key: fmt.Append(nil, id), Value: value}
}

// failingRegistry starts a schema registry and returns its URL. Its first responses are failures, each
// of a different kind.
func failingRegistry(t *testing.T) string {
	registry := srfake.NewRegistry()
	for id, schema := range writtenWith {
		registry.SeedSchema(fmt.Sprint("subject-", id), 1, id, sr.Schema{Schema: schema})
	}
	failures := []struct {
		status int
		body   string
	}{
		{503, "unavailable"},
		{404, `{"error_code":40403,"message":"Schema not found"}`},
		{401, `{"error_code":401,"message":"Unauthorized"}`},
		{200, "<html>Please log in</html>"},
		{200, "{}"},
	}
	var requests atomic.Int64
	return memnet.ServeHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n := int(requests.Add(1)) - 1; n < 2*len(failures) {
			failure := failures[n%len(failures)]
			w.WriteHeader(failure.status)
			fmt.Fprint(w, failure.body)
			return
		}
		registry.Handler().ServeHTTP(w, r)
	}))
}

func TestOnlyUnreadableOrdersAreDeadLettersWhileTheRegistryAndTheStoreFail(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		const orders = 12
		cutOff := encode(t, newer, 100)
		cutOff.Value = cutOff.Value[:8]
		bad := []testutil.Message{testutil.Text("not Avro"), cutOff, encode(t, unrelated, 101)}
		var good []testutil.Message
		for id := range int64(orders) {
			good = append(good, encode(t, older+int(id%2), id))
		}
		broker := testutil.NewCluster(t, testutil.WithTopic("orders", 1), testutil.WithTopic("orders.dlq", 1))
		_, err := broker.Produce("orders", 0, append(good, bad...)...)
		require.NoError(t, err)
		m, err := marshal.NewMarshaler("a", "billing", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("a")), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer m.Terminate()

		registry := failingRegistry(t)
		var store testenv.FlakyStore
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
			return consume(ctx, m, registry, func(_ context.Context, o order) error {
				assert.Equal(t, []int64{1, 5}[o.ID%2], o.Quantity, "the older schema has no quantity, so the default applies")
				return store.Save(o.ID)
			})
		})
		assert.Equal(t, testenv.UpTo(orders), store.Saved())
		assert.EqualValues(t, len(bad), testenv.EndOffset(t, broker, "orders.dlq"))
	})
}
