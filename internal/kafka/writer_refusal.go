package kafka

import (
	"errors"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
)

// refusal says what a failed write of a batch is due to. Writes with and without transactions share it.
type refusal uint8

const (
	passing    refusal = iota // the connection, or a condition of the cluster that ends by itself
	ofProducer                // the producer ID, its sequence numbers or its transaction
	ofSize                    // the batch is too large
	ofRecord                  // any of the batch's records may be the cause
	ofFeature                 // the batch's codec or its producer ID may be the cause
	ofTopic                   // every batch for the topic would be refused
)

// refusalOf classifies the error of a write. A code that is neither known nor retriable may concern any
// record, because proxies and other implementations validate records in ways of their own.
func refusalOf(err error) refusal {
	e, fromBroker := errors.AsType[*BrokerError](err)
	switch {
	case errors.Is(err, ErrTooLarge):
		return ofSize
	case errors.Is(err, ErrUnsupportedVersion):
		return ofFeature
	case !fromBroker:
		return passing
	}
	switch kerr.TypedErrorForCode(e.Code) {
	case kerr.OutOfOrderSequenceNumber, kerr.DuplicateSequenceNumber, kerr.InvalidProducerEpoch, kerr.ProducerFenced,
		kerr.UnknownProducerID, kerr.InvalidProducerIDMapping, kerr.InvalidTxnState, kerr.TransactionAbortable,
		kerr.TransactionalIDAuthorizationFailed, kerr.TransactionCoordinatorFenced:
		return ofProducer
	case kerr.UnsupportedCompressionType, kerr.UnsupportedForMessageFormat, kerr.ClusterAuthorizationFailed:
		return ofFeature
	case kerr.TopicAuthorizationFailed, kerr.InvalidTopicException, kerr.InvalidRequiredAcks:
		return ofTopic
	case kerr.CorruptMessage: // some brokers' response when a compacted topic gets a record without a key
		return ofRecord
	}
	if errorClasses[e.Code].retriable || kerr.TypedErrorForCode(e.Code).Retriable {
		return passing
	}
	return ofRecord
}

// mayBeWritten reports whether a batch may have been appended although its request ended with err.
func mayBeWritten(err error) bool {
	if e, fromBroker := errors.AsType[*BrokerError](err); fromBroker {
		return !errorClasses[e.Code].notWritten
	}
	return !Refused(err)
}

// Lasting reports whether the error of a Record will last until someone acts, such as a missing topic or ACL
// or a record that is refused. Other errors say nothing against the record or its topic.
func Lasting(err error) bool {
	if _, inMetadata := errors.AsType[*TopicError](err); inMetadata {
		return errors.Is(err, ErrUnknownTopic) || !Retriable(err)
	}
	return Rejected(err) || refusalOf(err) > ofProducer
}

// rejected marks an error that is the fault of one record.
type rejected struct{ error }

func (r rejected) Unwrap() error { return r.error }

// Rejected reports whether a Record's error is its own fault: it is too large or invalid, or its
// Partitioner has failed. The Writer's backoff does not apply to such errors.
func Rejected(err error) bool {
	_, ok := errors.AsType[rejected](err)
	return ok
}

// refusesCodec and refusesProducerID tell which features an error of the class ofFeature may concern.
func refusesCodec(err error) bool      { return !errors.Is(err, ErrClusterAuthorization) }
func refusesProducerID(err error) bool { return !errors.Is(err, sarama.ErrUnsupportedCompressionType) }
