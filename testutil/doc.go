// Package testutil tests programs that use Marshal, without a Kafka installation.
//
// [NewCluster] starts an embedded Kafka broker for one test. Create a topic, produce some messages,
// and pass [Cluster.Addrs] to the worker that you want to test:
//
//	func TestWorker(t *testing.T) {
//		cluster := testutil.NewCluster(t) // closed when the test ends
//		require.NoError(t, cluster.CreateTopic("orders", 1, nil))
//		_, err := cluster.Produce("orders", 0, testutil.Text("hello"))
//		require.NoError(t, err)
//
//		m, err := marshal.NewMarshaler("worker-1", "billing", cluster.Addrs())
//		require.NoError(t, err)
//		defer m.Terminate()
//		consumer, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
//		require.NoError(t, err)
//
//		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
//		defer cancel()
//		msg, err := consumer.FetchMessage(ctx)
//		require.NoError(t, err)
//		require.Equal(t, "hello", string(msg.Value))
//		require.NoError(t, msg.Commit())
//		require.NoError(t, consumer.Flush(ctx))
//
//		offset, _, err := cluster.Committed("billing", "orders", 0)
//		require.NoError(t, err)
//		require.EqualValues(t, 1, offset)
//	}
//
// [WithBrokers] starts more than one broker, and [Start] runs the same cluster outside a test. The
// brokers listen on TCP ports, so other processes on the machine can connect too.
//
// # Differences from Apache Kafka
//
// The embedded broker is franz-go's kfake. It differs from Kafka in the following ways. Use a real
// broker to test anything that depends on them.
//
//   - Every partition always has a leader, and a leader election never loses records.
//   - There are no quotas.
//   - A wrong password closes the connection, which looks like a broker failure to the client.
//   - Produce responses have no append time. On a LogAppendTime topic, records get the broker's
//     timestamp, but their batches are still marked as CreateTime.
//   - On a LogAppendTime topic, a lookup of an offset by time is exact to the record, not to the
//     batch.
//   - The response to an out-of-range fetch contains the true log start offset.
//   - While a transaction has pending offsets, all offsets of its group are unstable. So after a crash,
//     the other workers' transactions can wait for up to 10 s.
//   - A transactional ID keeps its first transaction timeout. Marshal therefore cannot extend the
//     timeout for a message whose outputs take long to write.
//
// This package corrects kfake so that it matches Kafka in these cases:
//
//   - topics with message.timestamp.type=LogAppendTime
//   - records with a timestamp more than an hour in the future
//   - fetching the offsets of a group that has never committed
//   - offset commits with more than 4,096 bytes of metadata
//   - invalid topic settings
//   - CreatePartitions requests that do not change the partition count
//   - the list of aborted transactions in a Fetch response that reaches its size limit
//   - open connections to a broker that stops
//
// # Fault injection
//
// [Faults] injects network faults for one client or for all. [Cluster.OnResponse] and
// [Cluster.RespondUnusually] change the brokers' responses. [Authority] issues TLS certificates.
//
// # Stability
//
// These names keep working in later releases, like the rest of Marshal's API:
//
//   - [NewCluster] and [Start], with the [Option] values of [WithBrokers], [WithTopic], [WithTLS],
//     [WithUser] and [WithKfake]
//   - [Cluster], with its methods Addrs, Config, Close, CreateTopic, Produce, Offsets, Committed,
//     Faults, OnResponse, RespondUnusually, Authority and Kfake
//   - [Message], [Text], [Logger] and [VerifyNoLeaks]
//   - [Faults], [Fault], [Effect], [ActiveFault], [Unusual] and [Authority], with their methods,
//     fields and constants
//
// All other names, and the subpackages, serve Marshal's own tests and can change in any release.
// Most belong to two independent checkers, which read each process's delivery log ([HandoutLog]).
// [Judge] finds lost messages, unexplained duplicates and overlapping owners. [Linearize] checks that
// each partition had one owner at a time.
package testutil
