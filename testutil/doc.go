// Package testutil tests programs that use Marshal without a Kafka installation. It provides an
// embedded cluster, network faults that affect a single client, and two independent checkers of
// delivery logs. [Judge] finds lost messages, unexplained duplicates and overlapping owners.
// [Linearize] checks that each partition had one owner at a time.
//
//	c := testutil.NewCluster(t, testutil.WithBrokers(3)) // closed when the test ends
//	require.NoError(t, c.CreateTopic("orders", 12, nil))
//	first, err := c.Produce("orders", 0, testutil.Text("a"), testutil.Text("b"))
//	f := c.Faults().Add(testutil.Fault{Client: "worker-1", Keys: testutil.Reads, Do: testutil.Drop})
//	... // worker-1 can write but not read
//	f.Remove()
//
// [Start] runs the same cluster outside a test. Other processes on the machine can connect over TCP.
//
// # Stability
//
// These names are as stable as the library's own: [NewCluster], [Start], [WithBrokers], [Text],
// [Message], [Logger], and the [Cluster] methods CreateTopic, Produce, Fill, Offsets, Committed, Addrs
// and Close. The rest, including the subpackages, serves Marshal's own tests and may change.
//
// # Differences from Apache Kafka
//
// The broker is franz-go's kfake, corrected to match Kafka in these cases:
//
//   - message.timestamp.type=LogAppendTime, and timestamps more than an hour ahead
//   - offsets of a group that never committed, and commit metadata over 4,096 bytes
//   - invalid topic settings, and CreatePartitions with an unchanged count
//   - aborted transactions in a full Fetch response
//   - connections to a broker that stops
//
// Use a real broker to test anything that depends on the remaining differences:
//
//   - Produce responses have no append time, and batches with a broker timestamp say CreateTime.
//   - Time queries on LogAppendTime topics are exact to the record, not to the batch.
//   - Every partition always has a leader, and elections never lose records.
//   - An out-of-range fetch returns the true log start offset.
//   - There are no quotas.
//   - A transactional ID keeps its first timeout, so a message does not get a long transaction.
//   - A wrong password closes the connection, which looks like a broker failure to the client.
package testutil
