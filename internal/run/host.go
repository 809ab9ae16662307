// Package run carries out Consumer.Run. It takes fetched partitions, calls the handler for their
// messages on a pool of workers, and commits, retries or dead-letters each message. It knows nothing
// of groups or claims: a Host says whether the lease is valid, and each partition's Owner whether it
// may be read. internal/run/keyqueue decides the order.
//
// Read host.go first, then the states of a message in job.go, and then Runner.next in worker.go, which is a
// worker's whole loop. Runner.admit decides whether any call may start, and Runner.settle what becomes of
// each message afterwards. batch.go describes how the calls of Consumer.RunBatch get their messages, and
// outbox.go what happens to a message with outputs.
//
// The lock order is the caller's locks, then Runner.mu, then those of internal/consume/fetch.
// Application code never runs under Runner.mu. A drain closes the partition and then calls
// InFlight, which counts under that lock, so no call starts unseen. Times marked Mono are readings
// of Config.Clock.
package run

import (
	"context"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// Config configures a Runner. It has no defaults.
type Config[M any] struct {
	Options
	Handler      func(context.Context, *M) error
	Batch        *BatchConfig[M]                        // replaces Handler, unless it is nil
	Key          func(*M) []byte                        // nil for the record's key
	OnDeadLetter func(context.Context, *M, error) error // may be nil
	Join         func(m *M, call *Call, index int)      // tells a message which call it is in; may be nil

	// Transactions, unless it is nil, finishes every message and writes all outputs and dead letters.
	Transactions output.Sink

	Partitioner *kafka.Partitioner // for outputs; nil for the default

	Coordination Group // required with MaxCrashes

	Clock   clock.Clock
	Fetcher *fetch.Fetcher
	Client  *kafka.Client   // writes dead letters and outputs
	History kafka.History   // says when their producer IDs are lost; may be nil
	Closed  <-chan struct{} // closed when the host has terminated
}

// Options is the part of Config that does not depend on the type of the messages.
type Options struct {
	// These have the meaning of the public options with the same names.
	Concurrency, MaxAttempts         int
	MaxCrashes                       int
	Order                            Order
	RateLimit                        float64
	MaxOutage                        time.Duration
	Timeout, DrainTimeout            time.Duration
	RetryBackoffMin, RetryBackoffMax time.Duration
	DeadLetterTopic                  string
	KeepPartitions, BalanceByLoad    bool
	CancelOnLeaseExpiry              bool

	Group             string        // for the headers of dead letters
	Lease             time.Duration // its full length
	CoordinationTopic string        // may not receive outputs
	ReservedTopics    []string      // are never suggested for a DeadLetterTopic that is missing
	TerminateTimeout  time.Duration // how long Host.Terminate may take after the drain

	hasCallback bool // OnDeadLetter is set
}

// makesLetters reports whether dead letters have somewhere to go.
func (o *Options) makesLetters() bool { return o.DeadLetterTopic != "" || o.hasCallback }

// Order selects the messages of a partition that run one at a time.
type Order int

// These have the values of the public constants with the same names.
const (
	OrderByKey Order = iota
	OrderByPartition
	OrderNone
)

// Host is the consumer that a Runner works for. Except for Partitions and Terminate, its methods may be called
// under Runner.mu and must not block.
type Host[M any] interface {
	// LeaseValid reads the clock (Mono), and reports whether calls may start at that time.
	LeaseValid() (now time.Duration, ok bool)
	// LeaseDeadline returns the time (Mono) at which the lease expires unless it is renewed.
	LeaseDeadline() time.Duration
	// NextReady returns the next partition that has new batches or has reopened, or nil.
	NextReady() *Partition[M]
	// Changed returns a channel that is closed when NextReady has more, when the lease has become
	// valid, and after Stop.
	Changed() <-chan struct{}
	// Touch records that a call has returned.
	Touch()
	// Asking says that a worker has become free, or that all are busy again.
	Asking(free bool)
	// NotifyIdle signals that the last call of a partition that was dropped has returned, or that a
	// replay has a late outcome.
	NotifyIdle()
	// Warn writes a log line.
	Warn(text string)
	// Partitions returns the number of partitions of the consumer's topics, whoever owns them.
	Partitions() int
	// Terminate ends the consumer, and hands its partitions over if release is set.
	Terminate(ctx context.Context, release bool)
}

// Partition is a partition under one claim. The host allocates it, and calls Runner.Drop after it has
// closed Buffer.
type Partition[M any] struct {
	Owner   Owner[M]
	Key     lease.Key
	TopicID lease.TopicID
	Ctx     context.Context // cancelled when the claim ends
	Buffer  *fetch.Partition

	Inherited bool // see IsInherited

	cost    extension.HandlerCost // only with BalanceByLoad; guarded by Runner.mu
	replays *replayBook           // nil until there is a request; guarded by Runner.mu

	epoch   int64              // of the lease; see InheritCrashes
	crashes *extension.Crashes // nil unless an earlier owner crashed
}

// Owner connects a Partition to its claim. Except for Ready, its methods may be called under
// Runner.mu and must not block.
type Owner[M any] interface {
	// Open reports whether calls may start.
	Open() bool
	// Ready makes Host.NextReady return the partition.
	Ready()
	// NotifyDrain signals that the partition has no running task.
	NotifyDrain()
	// Trouble logs text and sends it as an event. err may be nil.
	Trouble(offset int64, err error, text string)
	// Bind makes m a message of the partition, and returns the record within it. It may be repeated.
	Bind(m *M) *sarama.ConsumerMessage
}
