package snippets

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

const orders = 9

// newBroker starts a broker whose topics "orders" and "payments" each hold the same orders.
func newBroker(t *testing.T, options ...testutil.Option) *testutil.Cluster {
	for _, topic := range []string{"orders", "payments", "orders.dlq"} {
		options = append(options, testutil.WithTopic(topic, 1))
	}
	broker := testutil.NewCluster(t, options...)
	for _, topic := range []string{"orders", "payments"} {
		_, err := broker.Produce(topic, 0, testenv.JSONOrders(orders)...)
		require.NoError(t, err)
	}
	return broker
}

func join(t *testing.T, broker *testutil.Cluster) *marshal.Marshaler {
	m, err := marshal.NewMarshaler("a", "billing", broker.Addrs(), marshal.WithSaramaConfig(broker.Config("a")), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	t.Cleanup(m.Terminate)
	return m
}

func saveTo(store *testenv.FlakyStore) marshal.Handler {
	return func(_ context.Context, msg *marshal.Message) error { return store.Save(msg.Offset) }
}

// checkNoOrderIsLost runs a worker with a store that fails.
func checkNoOrderIsLost(t *testing.T, broker *testutil.Cluster, run func(context.Context, marshal.Handler) error) {
	var store testenv.FlakyStore
	testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
		return run(ctx, saveTo(&store))
	})
	assert.Equal(t, testenv.UpTo(orders), store.Saved())
	assert.Zero(t, testenv.EndOffset(t, broker, "orders.dlq"))
}

func TestWorkersLoseNoOrderWhileTheStoreFails(t *testing.T) {
	t.Run("work", func(t *testing.T) { // uses real sockets, because the function work takes no dialer
		t.Parallel()
		broker := newBroker(t)
		checkNoOrderIsLost(t, broker, func(ctx context.Context, handle marshal.Handler) error {
			return work(ctx, "a", broker.Addrs(), handle)
		})
	})
	memnet.SimulateSubtest(t, "runOrders", func(t *testing.T) {
		broker := newBroker(t)
		m := join(t, broker)
		checkNoOrderIsLost(t, broker, func(ctx context.Context, handle marshal.Handler) error {
			return runOrders(ctx, m, handle)
		})
	})
	memnet.SimulateSubtest(t, "withLogging", func(t *testing.T) {
		broker := newBroker(t)
		m := join(t, broker)
		checkNoOrderIsLost(t, broker, func(ctx context.Context, handle marshal.Handler) error {
			return runOrders(ctx, m, withLogging(slog.New(slog.DiscardHandler), handle))
		})
	})
}

func TestEachTopicGetsItsOwnHandler(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		m := join(t, broker)
		var orderStore, paymentStore testenv.FlakyStore
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders", "payments"}, func(ctx context.Context) error {
			return consumeTopics(ctx, m, map[string]marshal.Handler{"orders": saveTo(&orderStore), "payments": saveTo(&paymentStore)})
		})
		assert.Equal(t, testenv.UpTo(orders), orderStore.Saved())
		assert.Equal(t, testenv.UpTo(orders), paymentStore.Saved())
		assert.Zero(t, testenv.EndOffset(t, broker, "orders.dlq"))
	})
}

func TestMiddlewareLogsTheOutcomeAndKeepsTheResult(t *testing.T) {
	results := map[string]error{"handled": nil, "postponed": marshal.Postpone(time.Second), "failed": marshal.Permanent(errors.New("bad"))}
	for outcome, result := range results {
		var line bytes.Buffer
		handle := withLogging(slog.New(slog.NewJSONHandler(&line, nil)), func(context.Context, *marshal.Message) error { return result })
		assert.Equal(t, result, handle(t.Context(), marshal.NewTestMessage(sarama.ConsumerMessage{}, 1)))
		var logged struct{ Msg string }
		require.NoError(t, json.Unmarshal(line.Bytes(), &logged))
		assert.Equal(t, outcome, logged.Msg)
	}
}

func TestHangingDatabaseShardDoesNotBlockCallsToOtherShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		repaired := make(chan struct{})
		shardOf := func(msg *marshal.Message) int { return int(msg.Partition) }
		handle := withShardLimit(2, 3, shardOf, func(_ context.Context, msg *marshal.Message) error {
			if shardOf(msg) == 0 {
				<-repaired
			}
			return nil
		})
		call := func(shard int32) error {
			return handle(t.Context(), marshal.NewTestMessage(sarama.ConsumerMessage{Partition: shard}, 1))
		}
		for range 3 {
			go func() { assert.NoError(t, call(0)) }()
		}
		synctest.Wait()
		_, refused := marshal.IsRetryAfter(call(0))
		assert.True(t, refused)
		assert.NoError(t, call(1))

		close(repaired)
		synctest.Wait()
		assert.NoError(t, call(0))
	})
}

func TestReadLoopSnippetsResumeAtTheFailedMessage(t *testing.T) {
	type loop = func(context.Context, *marshal.Marshaler, func(*marshal.Message) error) error
	for name, read := range map[string]loop{"readOrders": readOrders, "fetchOrders": fetchOrders} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			broker := newBroker(t)
			m := join(t, broker)
			failure := errors.New("the store is unavailable")
			var processed []int64
			err := read(t.Context(), m, func(msg *marshal.Message) error {
				if msg.Offset == 4 {
					return failure
				}
				processed = append(processed, msg.Offset)
				return nil
			})
			require.ErrorIs(t, err, failure)
			testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
				return read(ctx, m, func(msg *marshal.Message) error {
					processed = append(processed, msg.Offset)
					return nil
				})
			})
			assert.Equal(t, testenv.UpTo(orders), processed)
		})
	}
}

func TestReadLoopSnippetsGoOnAfterASeekHasCancelledTheirWork(t *testing.T) {
	type process = func(*marshal.Message) error
	for name, read := range map[string]func(context.Context, *marshal.Marshaler, process) error{
		"readOrders": readOrders, "fetchOrders": fetchOrders,
		"readInPool": func(ctx context.Context, m *marshal.Marshaler, p process) error { return readInPool(ctx, m, 1, p) },
		"saveOrders": func(ctx context.Context, m *marshal.Marshaler, p process) error {
			c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
			if err != nil {
				return err
			}
			return saveOrders(ctx, c, p)
		},
	} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			broker := newBroker(t)
			m := join(t, broker)
			testenv.CheckLoopOutlastsASeek(t, broker, "billing", "orders", m.Seek, func(ctx context.Context, work func(context.Context, int64) error) error {
				return read(ctx, m, withTimeout(func(ctx context.Context, msg *marshal.Message) error { return work(ctx, msg.Offset) }))
			})
		})
	}
}

func TestTimeoutSnippetStopsALoopThatHangs(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		err := readOrders(t.Context(), join(t, newBroker(t)), withTimeout(func(ctx context.Context, _ *marshal.Message) error {
			<-ctx.Done()
			return ctx.Err()
		}))
		assert.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestPanicSnippetLogsTheOffsetToSkip(t *testing.T) {
	var output bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&output)
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		m := join(t, broker)
		read := func(ctx context.Context) error {
			return readOrders(ctx, m, logPanics(func(msg *marshal.Message) error {
				if msg.Offset == 5 {
					panic("bad order")
				}
				return nil
			}))
		}
		require.PanicsWithValue(t, "bad order", func() { _ = read(t.Context()) })
		require.Contains(t, output.String(), "panic at -topic orders -partition 0 -offset 5\n")

		_, err := m.Admin().Skip(t.Context(), "billing", "orders", 0, 5, marshal.ControlOptions{})
		require.NoError(t, err)
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, read)
	})
}

func TestWorkerPoolSnippetStopsAtAFailureAndLosesNothing(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		m := join(t, broker)
		var store testenv.FlakyStore
		save := func(msg *marshal.Message) error { return store.Save(msg.Offset) }
		failures := 0
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
			for readInPool(ctx, m, 3, save) != nil {
				failures++
			}
			return nil
		})
		assert.Positive(t, failures)
		assert.Equal(t, testenv.UpTo(orders), store.Saved())
	})
}

func TestWorkerPoolSnippetIsConcurrentAndEndsAtTerminate(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		m := join(t, newBroker(t))
		var started atomic.Int32
		assert.NoError(t, readInPool(t.Context(), m, 3, func(*marshal.Message) error {
			if started.Add(1) == 3 {
				go m.Terminate()
			}
			time.Sleep(time.Second)
			return nil
		}))
		m.Terminate()
		assert.EqualValues(t, 3, started.Load())
		assert.EqualValues(t, 3, m.State().Keys[0].Next)
	})
}

// cancelAfterWrite is a writer that cancels a context.
type cancelAfterWrite struct {
	bytes.Buffer
	cancel context.CancelFunc
}

func (w *cancelAfterWrite) Write(p []byte) (int, error) {
	defer w.cancel()
	return w.Buffer.Write(p)
}

func TestPrintPartitionSnippetStartsAtTheFirstMessage(t *testing.T) {
	t.Parallel()
	broker := newBroker(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out := &cancelAfterWrite{cancel: cancel}
	require.NoError(t, printPartition(ctx, out, broker.Addrs(), "orders", 0))
	assert.Regexp(t, `^0: "{\\"id\\":0,`, out.String())
}

func TestSecureWorkerSnippetUsesItsOwnCoordinationTopic(t *testing.T) {
	t.Parallel()
	broker := testutil.NewCluster(t, testutil.WithUser("SCRAM-SHA-512", "worker", "secret"))
	file := filepath.Join(t.TempDir(), "client.properties")
	properties := fmt.Appendf(nil, "bootstrap.servers=%s\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"+
		"sasl.username=worker\nsasl.password=secret\n", broker.Addrs()[0])
	require.NoError(t, os.WriteFile(file, properties, 0o600))
	var group string
	require.NoError(t, workSecurely(t.Context(), "a", file, func(_ context.Context, m *marshal.Marshaler) error {
		group = m.GroupID()
		return nil
	}))
	assert.Equal(t, "billing", group)
	_, _, err := broker.Offsets("__marshal-payments", 0)
	assert.NoError(t, err)
}

func TestLargeGroupSnippetSetsTheMaximumLeaseTTL(t *testing.T) {
	t.Parallel()
	m, err := joinLargeGroup("a", newBroker(t).Addrs())
	require.NoError(t, err)
	defer m.Terminate()
	assert.Equal(t, 30*time.Second, m.State().Instances[0].TTL)
}

func TestSubscribeSnippetsStartAtTheExpectedOffset(t *testing.T) {
	for name, c := range map[string]struct {
		subscribe func(*marshal.Marshaler) (*marshal.Consumer, error)
		topic     string
		start     int64
	}{
		"by load":    {subscribeByLoad, "orders", 0},
		"for a join": {subscribeForJoin, "payments", 0},
		"new orders": {subscribeToNewOrders, "orders", orders},
	} {
		memnet.SimulateSubtest(t, name, func(t *testing.T) {
			consumer, err := c.subscribe(join(t, newBroker(t)))
			require.NoError(t, err)
			testenv.Eventually(t, "the partition starts", func() bool {
				position, started := consumer.Position(c.topic, 0)
				return started && position == c.start
			})
		})
	}
}

func TestTheCacheIsLoadedBeforeTheFirstMessageAndDroppedAfterTheLast(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		broker := newBroker(t)
		var store testenv.FlakyStore
		consumer, c, err := subscribeWithCache(join(t, broker), func(_ context.Context, partition int32) (map[string]int, error) {
			return map[string]int{"tea": 3}, store.Save(int64(partition))
		})
		require.NoError(t, err)
		testenv.RunUntilCommitted(t, broker, "billing", []string{"orders"}, func(ctx context.Context) error {
			return consumer.Run(ctx, func(_ context.Context, msg *marshal.Message) error {
				c.mu.RLock()
				defer c.mu.RUnlock()
				assert.Equal(t, 3, c.prices[msg.Partition]["tea"])
				return nil
			}, marshal.RunOptions{})
		})
		assert.Equal(t, []int64{0}, store.Saved())
		assert.Empty(t, c.prices)
	})
}

func TestTheIdempotencyKeyTellsARedeliveryFromAReusedOffset(t *testing.T) {
	stored := map[string]string{} // the receiver keeps the first value of each key
	handle := withIdempotencyKey(func(_ context.Context, key string, value []byte) error {
		if _, duplicate := stored[key]; !duplicate {
			stored[key] = string(value)
		}
		return nil
	})
	deliver := func(value string, millis, token int64) {
		record := sarama.ConsumerMessage{Topic: "orders", Partition: 3, Offset: 42, Timestamp: time.UnixMilli(millis), Value: []byte(value)}
		require.NoError(t, handle(t.Context(), marshal.NewTestMessage(record, token)))
	}

	deliver("old", 1000, 1)
	deliver("old", 1000, 2) // redelivered to the next owner
	deliver("new", 1001, 3) // written after a truncation

	assert.Equal(t, map[string]string{"orders/3/42/1000": "old", "orders/3/42/1001": "new"}, stored)
}
