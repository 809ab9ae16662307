package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
)

// The errors that callers act on. With errors.Is, a *BrokerError matches both the error here for
// its code and the sarama.KError with that code.
var (
	ErrClosed               = errors.New("closed")
	ErrUnknownTopic         = errors.New("unknown topic or partition")
	ErrUnknownTopicID       = errors.New("unknown topic ID: the topic was deleted or re-created")
	ErrNotLeader            = errors.New("partition leader moved or is unavailable")
	ErrFencedEpoch          = errors.New("leader epoch is outdated")
	ErrUnknownEpoch         = errors.New("leader epoch is newer than the broker's")
	ErrOutOfRange           = errors.New("offset out of range")
	ErrAuthorization        = errors.New("not authorized")
	ErrTopicAuthorization   = fmt.Errorf("%w for the topic", ErrAuthorization)
	ErrGroupAuthorization   = fmt.Errorf("%w for the group", ErrAuthorization)
	ErrClusterAuthorization = fmt.Errorf("%w for the cluster", ErrAuthorization)
	ErrTxnIDAuthorization   = fmt.Errorf("%w for the transactional ID", ErrAuthorization)
	ErrAuthentication       = errors.New("authentication failed")
	ErrTooLarge             = errors.New("too large for the broker")
	ErrRequestTooLarge      = fmt.Errorf("%w, which closes the connection", ErrTooLarge)
	ErrCorrupt              = errors.New("corrupt data")
	ErrCoordinator          = errors.New("coordinator not available")
	ErrUnknownMember        = errors.New("the broker refused a commit from outside the group")
	ErrUnsupportedVersion   = errors.New("not supported by the broker's version")
	ErrUnknownBroker        = errors.New("no such broker in the cluster")
	ErrIncomplete           = errors.New("incomplete response from the broker")
	ErrUnstable             = errors.New("a transaction that commits this offset has not ended yet")
	ErrProducerFenced       = errors.New("the transaction was aborted: it timed out, or another worker fenced this one")
	ErrTransactionTimeout   = errors.New("the transaction timeout is above the brokers' limit")
	ErrNeedsReset           = errors.New("the transactional producer must be reset first")
)

// errorClass describes how the client treats a broker's error code.
type errorClass struct {
	is            error // the matching error above, or nil
	retriable     bool  // the same request may succeed later
	staleMetadata bool  // metadata is outdated
	notWritten    bool  // in a Produce response, it proves that nothing was appended
}

// errorClasses maps error codes to their classes. A code that is not listed is not retriable.
//
// NOT_LEADER_OR_FOLLOWER does not prove that nothing was appended. A leader that is replaced while
// it waits for its followers returns it for records that it has appended, and the next leader may
// have them.
var errorClasses = map[int16]errorClass{
	-1:  {retriable: true}, // UNKNOWN_SERVER_ERROR
	1:   {is: ErrOutOfRange},
	2:   {is: ErrCorrupt, retriable: true, notWritten: true},
	3:   {is: ErrUnknownTopic, retriable: true, staleMetadata: true},
	5:   {is: ErrNotLeader, retriable: true, staleMetadata: true},      // LEADER_NOT_AVAILABLE
	6:   {is: ErrNotLeader, retriable: true, staleMetadata: true},      // NOT_LEADER_OR_FOLLOWER
	7:   {retriable: true},                                             // REQUEST_TIMED_OUT
	8:   {retriable: true, staleMetadata: true},                        // BROKER_NOT_AVAILABLE
	9:   {is: ErrNotLeader, retriable: true, staleMetadata: true},      // REPLICA_NOT_AVAILABLE
	10:  {is: ErrTooLarge, notWritten: true},                           // MESSAGE_TOO_LARGE
	12:  {is: ErrTooLarge},                                             // OFFSET_METADATA_TOO_LARGE
	13:  {retriable: true, staleMetadata: true},                        // NETWORK_EXCEPTION
	14:  {is: ErrCoordinator, retriable: true},                         // COORDINATOR_LOAD_IN_PROGRESS
	15:  {is: ErrCoordinator, retriable: true},                         // COORDINATOR_NOT_AVAILABLE
	16:  {is: ErrCoordinator, retriable: true},                         // NOT_COORDINATOR
	17:  {notWritten: true},                                            // INVALID_TOPIC
	18:  {is: ErrTooLarge, notWritten: true},                           // RECORD_LIST_TOO_LARGE
	19:  {retriable: true, notWritten: true},                           // NOT_ENOUGH_REPLICAS, before the append
	20:  {retriable: true},                                             // NOT_ENOUGH_REPLICAS_AFTER_APPEND
	21:  {notWritten: true},                                            // INVALID_REQUIRED_ACKS
	22:  {is: ErrUnknownMember},                                        // ILLEGAL_GENERATION
	25:  {is: ErrUnknownMember},                                        // UNKNOWN_MEMBER_ID
	27:  {is: ErrUnknownMember},                                        // REBALANCE_IN_PROGRESS
	28:  {is: ErrTooLarge},                                             // INVALID_COMMIT_OFFSET_SIZE
	29:  {is: ErrTopicAuthorization, notWritten: true},                 //
	30:  {is: ErrGroupAuthorization},                                   //
	31:  {is: ErrClusterAuthorization, notWritten: true},               //
	32:  {notWritten: true},                                            // INVALID_TIMESTAMP
	33:  {is: ErrAuthentication},                                       // UNSUPPORTED_SASL_MECHANISM
	34:  {is: ErrAuthentication},                                       // ILLEGAL_SASL_STATE
	35:  {is: ErrUnsupportedVersion, notWritten: true},                 //
	38:  {retriable: true},                                             // INVALID_REPLICATION_FACTOR: more brokers may come up
	41:  {retriable: true, staleMetadata: true},                        // NOT_CONTROLLER
	42:  {notWritten: true},                                            // INVALID_REQUEST
	43:  {notWritten: true},                                            // UNSUPPORTED_FOR_MESSAGE_FORMAT
	44:  {notWritten: true},                                            // POLICY_VIOLATION
	47:  {is: ErrProducerFenced},                                       // INVALID_PRODUCER_EPOCH
	50:  {is: ErrTransactionTimeout},                                   // INVALID_TRANSACTION_TIMEOUT
	51:  {retriable: true},                                             // CONCURRENT_TRANSACTIONS
	53:  {is: ErrTxnIDAuthorization, notWritten: true},                 //
	56:  {is: ErrNotLeader, retriable: true, staleMetadata: true},      // KAFKA_STORAGE_ERROR: the broker lost the disk
	58:  {is: ErrAuthentication},                                       // SASL_AUTHENTICATION_FAILED
	60:  {retriable: true},                                             // REASSIGNMENT_IN_PROGRESS
	70:  {retriable: true},                                             // FETCH_SESSION_ID_NOT_FOUND
	71:  {retriable: true},                                             // INVALID_FETCH_SESSION_EPOCH
	72:  {is: ErrNotLeader, retriable: true, staleMetadata: true},      // LISTENER_NOT_FOUND
	74:  {is: ErrFencedEpoch, retriable: true, staleMetadata: true},    //
	75:  {is: ErrUnknownEpoch, retriable: true, staleMetadata: true},   //
	76:  {notWritten: true},                                            // UNSUPPORTED_COMPRESSION_TYPE
	78:  {is: ErrNotLeader, retriable: true, staleMetadata: true},      // OFFSET_NOT_AVAILABLE: the new leader is not ready
	80:  {is: ErrNotLeader, retriable: true, staleMetadata: true},      // PREFERRED_LEADER_NOT_AVAILABLE
	83:  {is: ErrNotLeader, retriable: true, staleMetadata: true},      // ELIGIBLE_LEADERS_NOT_AVAILABLE
	87:  {notWritten: true},                                            // INVALID_RECORD
	88:  {retriable: true},                                             // UNSTABLE_OFFSET_COMMIT
	89:  {retriable: true, notWritten: true},                           // THROTTLING_QUOTA_EXCEEDED
	90:  {is: ErrProducerFenced},                                       //
	100: {is: ErrUnknownTopicID, retriable: true, staleMetadata: true}, //
	103: {is: ErrUnknownTopicID, retriable: true, staleMetadata: true}, // INCONSISTENT_TOPIC_ID
	106: {retriable: true, staleMetadata: true},                        // FETCH_SESSION_TOPIC_ID_ERROR
	110: {is: ErrUnknownMember},                                        // FENCED_MEMBER_EPOCH
	113: {is: ErrUnknownMember},                                        // STALE_MEMBER_EPOCH
	129: {retriable: true, staleMetadata: true},                        // REBOOTSTRAP_REQUIRED
}

// BrokerError is an error code in a broker's response.
type BrokerError struct {
	Code    int16
	Message string // the broker's own text, often empty
}

func (e *BrokerError) Error() string {
	var b strings.Builder
	if c := errorClasses[e.Code]; c.is != nil {
		fmt.Fprintf(&b, "%v: ", c.is)
	}
	if e.Message != "" {
		fmt.Fprintf(&b, "%s: ", e.Message)
	}
	fmt.Fprintf(&b, "broker error %d ", e.Code)
	description, described := strings.CutPrefix(sarama.KError(e.Code).Error(), "kafka server: ")
	switch known := e.known(); {
	case known == nil:
		b.WriteString("(not a known code)")
	case described:
		fmt.Fprintf(&b, "%s (%s)", known.Message, description)
	default:
		fmt.Fprintf(&b, "%s (%s)", known.Message, strings.TrimSuffix(known.Description, "."))
	}
	return b.String()
}

// Name returns the name of the code in Kafka's protocol, such as INVALID_TIMESTAMP, or else its number.
func (e *BrokerError) Name() string {
	if known := e.known(); known != nil {
		return known.Message
	}
	return fmt.Sprint("broker error ", e.Code)
}

// known returns the name and description of the code, or nil.
func (e *BrokerError) known() *kerr.Error {
	if known := kerr.TypedErrorForCode(e.Code); known != nil && known.Code == e.Code {
		return known
	}
	return nil
}

// Unwrap returns this package's error for the code, if there is one, and the sarama.KError.
func (e *BrokerError) Unwrap() []error {
	if c := errorClasses[e.Code]; c.is != nil {
		return []error{c.is, sarama.KError(e.Code)}
	}
	return []error{sarama.KError(e.Code)}
}

// brokerError returns the error for a code, or nil for code 0.
func brokerError(code int16, message *string) error {
	if code == 0 {
		return nil
	}
	e := &BrokerError{Code: code}
	if message != nil {
		e.Message = *message
	}
	return e
}

// OffsetError is a failure to read or commit the offset of one partition.
type OffsetError struct {
	Of  string
	Err error
}

func (e *OffsetError) Error() string { return fmt.Sprintf("offset of %s: %v", e.Of, e.Err) }
func (e *OffsetError) Unwrap() error { return e.Err }

func offsetError(topic string, partition int32, err error) error {
	return &OffsetError{Of: fmt.Sprintf("%s/%d", topic, partition), Err: err}
}

// opConnect is the Op of a connection that could not be opened.
const opConnect = "cannot connect to"

// ConnError reports a connection that could not be opened, broke, or timed out.
type ConnError struct {
	Addr string
	Op   string // the text before Addr
	Err  error
}

func (e *ConnError) Error() string { return fmt.Sprintf("%s %s: %v", e.Op, e.Addr, e.reason()) }
func (e *ConnError) Unwrap() error { return e.Err }

// reason returns Err without a prefix that only repeats the address, such as "dial tcp ADDR: connect".
func (e *ConnError) reason() string {
	text := fmt.Sprint(e.Err)
	if rest, ok := strings.CutPrefix(text, "dial tcp "+e.Addr+": "); ok {
		return strings.TrimPrefix(rest, "connect: ")
	}
	return text
}

// UnreachableError reports that no broker could be reached, with the reason for each address.
type UnreachableError struct {
	Tried []*ConnError // the latest error for each address
	Cause error        // why the attempts ended; nil if retrying cannot help
}

func (e *UnreachableError) Error() string {
	reasons := make([]string, len(e.Tried))
	for i, t := range e.Tried {
		reasons[i] = t.Addr + ": " + t.reason()
	}
	text := opConnect + " " + cmp.Or(strings.Join(reasons, "; "), "any broker")
	if e.Cause != nil && !strings.HasSuffix(text, e.Cause.Error()) {
		text += fmt.Sprintf(" (%v)", e.Cause)
	}
	return text
}

// Unwrap returns the cause and the error for each address.
func (e *UnreachableError) Unwrap() []error {
	all := make([]error, 0, len(e.Tried)+1)
	if e.Cause != nil {
		all = append(all, e.Cause)
	}
	for _, t := range e.Tried {
		all = append(all, t)
	}
	return all
}

// add records the latest error for an address. Addresses stay in the order in which they were first
// tried. A timeout or cancellation does not replace an earlier error, which is more informative.
func (e *UnreachableError) add(addr string, err error) {
	t := &ConnError{Addr: addr, Op: opConnect, Err: err}
	if c, ok := errors.AsType[*ConnError](err); ok && c.Addr == addr {
		t = c
	}
	for i := range e.Tried {
		if e.Tried[i].Addr == addr {
			if !outOfTime(err) {
				e.Tried[i] = t
			}
			return
		}
	}
	e.Tried = append(e.Tried, t)
}

// outOfTime reports whether the client itself ended an attempt, by a timeout or cancellation.
func outOfTime(err error) bool {
	for _, ours := range []error{context.DeadlineExceeded, context.Canceled, os.ErrDeadlineExceeded, net.ErrClosed} {
		if errors.Is(err, ours) {
			return true
		}
	}
	return false
}

// Retriable reports whether the same call may succeed later without a change of configuration.
func Retriable(err error) bool {
	if err == nil || errors.Is(err, ErrClosed) || errors.Is(err, ErrAuthentication) ||
		errors.Is(err, ErrUnsupportedVersion) || errors.Is(err, context.Canceled) {
		return false
	}
	if b, ok := errors.AsType[*BrokerError](err); ok {
		return errorClasses[b.Code].retriable
	}
	if _, ok := errors.AsType[*ConnError](err); ok {
		return true
	}
	return errors.Is(err, ErrIncomplete) || errors.Is(err, ErrUnknownBroker) || errors.Is(err, ErrNotLeader) ||
		errors.Is(err, ErrCorrupt) || errors.Is(err, context.DeadlineExceeded)
}

// StaleMetadata reports whether err means that the cached metadata may be outdated. The caller should
// call Topics before it retries.
func StaleMetadata(err error) bool {
	if b, ok := errors.AsType[*BrokerError](err); ok {
		return errorClasses[b.Code].staleMetadata
	}
	if _, ok := errors.AsType[*ConnError](err); ok {
		return true
	}
	return errors.Is(err, ErrUnknownBroker) || errors.Is(err, ErrNotLeader)
}

// Unauthorized reports whether err is due to a missing ACL.
func Unauthorized(err error) bool { return errors.Is(err, ErrAuthorization) }

// withACLHint adds the ACL to grant, such as "Read on topic t", to an authorization error. It
// returns other errors unchanged. Where Describe is missing, callers name Read, which implies
// Describe and is needed anyway. Only a Transactor can name the ACL for its ID.
func withACLHint(err error, operation, kind, name string) error {
	if Unauthorized(err) && !errors.Is(err, ErrTxnIDAuthorization) {
		return fmt.Errorf("%w: grant %s on %s %s", err, operation, kind, name)
	}
	return err
}

// refused marks the error of a request that is known to have had no effect.
type refused struct{ error }

func (r refused) Unwrap() error { return r.error }

// Refused reports whether an error of Append proves that nothing was written. After any other
// error, the records may have been written.
func Refused(err error) bool {
	_, ok := errors.AsType[refused](err)
	return ok
}

// openError describes a failed dial. It wraps ErrAuthentication if the client and the broker reject
// each other's credentials or TLS settings, because an immediate retry cannot help then.
func openError(addr, hint string, err error) *ConnError {
	if strings.Contains(err.Error(), "'s length is ") { // gokrb5 quotes the whole keytab before this
		err = fmt.Errorf("%w: the Kerberos keytab is damaged", ErrAuthentication)
	}
	if hint != "" {
		err = fmt.Errorf("%w (%s)", err, hint)
	}
	if isAuthFailure(err) {
		err = fmt.Errorf("%w: %w", ErrAuthentication, err)
	}
	return &ConnError{Addr: addr, Op: opConnect, Err: err}
}

func isAuthFailure(err error) bool {
	for _, k := range []error{sarama.ErrSASLAuthenticationFailed, sarama.ErrUnsupportedSASLMechanism, sarama.ErrIllegalSASLState, errWantsTLS} {
		if errors.Is(err, k) {
			return true
		}
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, plain := errors.AsType[tls.RecordHeaderError](err)
	return untrusted || plain || isRemoteAlert(err)
}

// isRemoteAlert reports whether the peer ended the TLS connection with an alert.
func isRemoteAlert(err error) bool {
	o, ok := errors.AsType[*net.OpError](err)
	return ok && o.Op == "remote error"
}
