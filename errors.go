package marshal

import (
	"errors"
	"fmt"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// Errors returned by this package. Test for them with [errors.Is].
var (
	// ErrTerminated is returned after Terminate or Close, whether of the value itself or of the
	// Marshaler or KafkaCluster that it belongs to. The value cannot be used again.
	ErrTerminated = sentinel.ErrTerminated
	// ErrClaimLost means that the claim under which a message was delivered has ended, so another
	// owner may process the message again. A store can use [Message.Token] to reject the writes of
	// the older owner.
	ErrClaimLost = sentinel.ErrClaimLost
	// ErrCommitPending means that the commit was recorded but cannot be made durable yet. The
	// partition's offset passes the message only when all earlier messages are committed too.
	ErrCommitPending = errors.New("marshal: commit is pending until earlier messages are committed")
	// ErrAlreadyConsuming means that the Marshaler already has a Consumer for the topic.
	ErrAlreadyConsuming = errors.New("marshal: this Marshaler already consumes the topic")
	// ErrNotClaimed means that this process has no manual claim on the partition or topic.
	ErrNotClaimed = errors.New("marshal: not claimed manually")
	// ErrOwnedByConsumer means that a Consumer of this Marshaler manages the partition or topic, so
	// it cannot be managed manually.
	ErrOwnedByConsumer = errors.New("marshal: owned by a consumer of this marshaler")
	// ErrUpgradeNeeded means that a member of the group writes a newer protocol version than this
	// process can read. This process has ended its claims and must be upgraded.
	ErrUpgradeNeeded = sentinel.ErrUpgradeNeeded
	// ErrAuthentication means that the TLS or SASL handshake failed: the credentials are wrong, a
	// certificate is untrusted or expired, or only one side uses TLS. Dial and NewMarshaler return
	// it immediately. A later failure is logged; delivery stops when the lease expires and resumes
	// when authentication succeeds again.
	ErrAuthentication = kafka.ErrAuthentication
	// ErrAuthorization means that an ACL is missing. The error names the permission and the
	// resource. For a topic or the group, readers receive it in a [*PartitionError]. Consumption
	// resumes once the permission is granted.
	ErrAuthorization = kafka.ErrAuthorization
	// ErrSuspended is returned by Healthy while no messages are delivered because the process is
	// joining its group or its lease is not confirmed. Delivery resumes automatically.
	ErrSuspended = sentinel.ErrSuspended
	// ErrStalled is returned by Healthy when the application has stopped processing a partition's
	// messages. See [ConsumerOptions.StallTimeout].
	ErrStalled = sentinel.ErrStalled
	// ErrNilContext is returned by a call that was given a nil context. The call has no effect.
	// Pass [context.Background] to wait without a limit.
	ErrNilContext = errors.New("marshal: nil context")
	// ErrRunConflict means that [Consumer.Run] was called twice, or combined with another way to read, or
	// that a consumer with ExactlyOnce was read in another way.
	ErrRunConflict = errors.New("marshal: Run must be the only reader of its Consumer")
	// ErrHandlerFailed is reported by Healthy and Events for a message that [Consumer.Run] cannot
	// finish, also because its outputs cannot be written. It comes in a [PartitionError] that also wraps
	// the last failure. It also marks the
	// failures of [ClaimHooks], which come without a PartitionError.
	ErrHandlerFailed = sentinel.ErrHandlerFailed
	// ErrNotHandedOut is returned when committing a message that no Consumer delivered.
	// That includes the messages of a [Reader], which stores no offsets.
	ErrNotHandedOut = errors.New("marshal: cannot commit: message was not delivered by a Consumer (a Reader stores no offsets)")
)

// ClaimedError is returned when a claim conflicts with an existing one. It identifies the owner.
type ClaimedError struct {
	Topic          string
	Partition      int32 // -1 if the whole topic is claimed
	HolderClient   string
	HolderInstance string
	HolderEpoch    int64
}

func (e *ClaimedError) Error() string {
	return fmt.Sprintf("marshal: %s is claimed by %s (%s) with epoch %d",
		problems.KeyName(lease.Key{Topic: e.Topic, Partition: e.Partition}), lease.Printable(e.HolderClient), e.HolderInstance, e.HolderEpoch)
}

// PartitionError reports a problem with one partition, such as an unreadable batch, an offset out
// of range or a missing ACL. It is not fatal: other partitions are unaffected, and the caller can
// keep reading. It is returned at most once a second for each partition and cause.
type PartitionError struct {
	Topic     string
	Partition int32 // -1 for the whole topic
	Offset    int64 // the offset being read, or -1 if reading has not started
	Err       error
}

func (e *PartitionError) Error() string {
	return fmt.Sprintf("marshal: %s/%d at offset %d: %v", e.Topic, e.Partition, e.Offset, e.Err)
}

// Unwrap returns the cause.
func (e *PartitionError) Unwrap() error { return e.Err }

// The types that hold a connection or a claim have no useful zero value. Their methods panic with these
// texts instead of dereferencing nil.
const (
	zeroAdmin     = "marshal: this Admin is nil or a zero value; get one from KafkaCluster.Admin or Marshaler.Admin"
	zeroClaim     = "marshal: this Claim is nil or a literal; use NewTestClaim in a test, or get one from ClaimHooks, Consumer.Claims or Marshaler.Claim"
	zeroCluster   = "marshal: this KafkaCluster is nil or a zero value; get one from Dial"
	zeroConsumer  = "marshal: this Consumer is nil or a zero value; get one from Marshaler.NewConsumer, in a test with the broker of testutil.NewCluster"
	zeroMarshaler = "marshal: this Marshaler is nil or a zero value; get one from NewMarshaler, in a test with the broker of testutil.NewCluster"
	zeroReader    = "marshal: this Reader is nil or a zero value; get one from NewReader"
)

func (a *Admin) mustBeReal()        { must(a != nil && a.cluster != nil, zeroAdmin) }
func (c *Claim) mustBeReal()        { must(c != nil && c.claim != nil, zeroClaim) }
func (c *KafkaCluster) mustBeReal() { must(c != nil && c.client != nil, zeroCluster) }
func (c *Consumer) mustBeReal()     { must(c != nil && c.dispatcher != nil, zeroConsumer) }
func (m *Marshaler) mustBeReal()    { must(m != nil && m.group != nil, zeroMarshaler) }
func (r *Reader) mustBeReal()       { must(r != nil && r.source != nil, zeroReader) }

func must(ok bool, text string) {
	if !ok {
		panic(text)
	}
}
