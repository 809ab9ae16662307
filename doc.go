// Package marshal shares Kafka partitions among a group of worker processes. It is an alternative
// to a consumer group: workers coordinate through one Kafka topic, __marshal, so moving a partition
// pauses only that partition, and a slow handler does not cost a worker its membership.
//
// Most workers need only a few of its functions. To have Marshal call a handler, use these five:
//
//   - [NewMarshaler] joins a group.
//   - [Marshaler.NewConsumer] subscribes to topics.
//   - [Consumer.Run] calls the handler for each message, concurrently and in key order.
//   - [Permanent] marks a handler's error that no retry can fix.
//   - [Marshaler.Terminate] leaves the group.
//
// To read from a channel in a loop of your own, use these six:
//
//   - [NewMarshaler] joins a group.
//   - [Marshaler.NewConsumer] subscribes to topics.
//   - [Consumer.ConsumeChannel] returns the channel of messages.
//   - [Consumer.Commit] marks one message as processed.
//   - [Marshaler.PrintState] logs who owns each partition.
//   - [Marshaler.Terminate] closes the channel and leaves the group.
//
// This worker uses Run:
//
//	// work passes each message of the topic "orders" to handle until ctx ends.
//	func work(ctx context.Context, clientID string, brokers []string, handle marshal.Handler) error {
//		m, err := marshal.NewMarshaler(clientID, "billing", brokers)
//		if err != nil {
//			return err
//		}
//		defer m.Terminate() // leaves the group
//
//		c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
//		if err != nil {
//			return err
//		}
//		return c.Run(ctx, handle, marshal.RunOptions{}) // nil commits a message; an error retries it
//	}
//
// The manual is in the repository. Start with docs/tutorial.md.
//
// # Choosing a way to read
//
// Use [Consumer.Run] unless you have a reason not to. It commits, retries and writes dead letters
// for you. [Consumer.RunBatch] does the same with many messages per call, as for bulk writes.
//
// With these five, you commit each message and deal with failures yourself:
//
//   - [Consumer.ConsumeChannel] suits a pool of goroutines, or a select.
//   - [Consumer.Messages] suits a for loop.
//   - [Consumer.Batches] is the fastest way to read.
//   - [Consumer.Claims] suits a goroutine per partition, as with sarama.
//   - [Consumer.FetchMessage] returns one message per call, as in kafka-go.
//
// [Consumer.ReadMessage] commits a message before it returns it, so a crash can lose that message.
// To read one partition without a group, use a [Reader].
//
// # Choosing an order
//
// Under Run, the Order field of [RunOptions] says which messages wait for each other. Keep the
// default, [OrderByKey], if each key's messages must be handled in order. Choose [OrderByPartition]
// if a whole partition must be, and [OrderNone] if order does not matter. The Key field changes what
// counts as a message's key.
//
// Without Run, each partition is delivered in order, but Marshal does not wait for you to finish a
// message. The StrictOrdering field of [ConsumerOptions] makes it wait.
//
// # Choosing a backoff
//
// Two structs have the fields RetryBackoffMin and RetryBackoffMax. Those of [RunOptions] set the
// delay after your handler fails. Those of [ConsumerOptions] set the delay after a fetch or an
// OnAssigned hook fails, and rarely need a change.
//
// # Committing
//
// Delivery is at least once, so make your processing safe to repeat. [Message.Commit] marks one
// message as processed, and not those before it. It does no I/O, and may be called in any order from
// any goroutine. The committed offset never passes an uncommitted message.
// [Consumer.CommitMessages] and [Consumer.Flush] wait until the offsets are durable.
//
// # Ownership
//
// A worker's ownership of a partition is a claim. All of a worker's claims depend on its lease,
// which background heartbeats renew. A worker that cannot renew its lease stops delivering messages
// before another worker may take over. A handler that is already running can still outlive the
// claim. So each message carries a fencing token, [Message.Token], with which a store can reject a
// former owner's writes. docs/guarantees.md lists the guarantees and their exceptions.
//
// # Operating
//
// [WithSaramaConfig] configures TLS and SASL; package clientconfig reads them from a properties
// file. [Marshaler.Healthy], [Marshaler.Events], [Marshaler.State] and [Consumer.Stats] show what a
// worker is doing, and [Marshaler.PrintState] logs who owns each partition. [Consumer.Seek] moves the
// offset of a running group. [Admin] explains why a partition is stuck. It can also pause a partition,
// skip a message, drain a worker and replay dead letters. Every call that can block takes a context or
// documents its timeout.
//
// # Names from the original Marshal
//
// Some names are kept from an earlier library called Marshal, so that its programs are easy to
// convert. They still work. The godoc of each says so, and names what new code should use.
package marshal
