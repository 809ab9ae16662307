package output

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

var errCoordination = errors.New("only Marshal may write to it")

// ErrNoRoom is the Err of an entry that a Sink cannot finish before earlier messages of its partition.
var ErrNoRoom = errors.New("too many earlier messages of the partition are unfinished to record this one in the checkpoint; " +
	"finish or skip them, or use a dead-letter topic")

// ErrTooSlow is the Err of an entry whose outputs could not be written in the time of a transaction.
var ErrTooSlow = errors.New("the transaction has run out of time")

func missing(err error) bool {
	_, inMetadata := errors.AsType[*kafka.TopicError](err)
	return inMetadata && errors.Is(err, kafka.ErrUnknownTopic)
}

// Failure says why the outputs of a message are not written yet.
type Failure struct {
	Offset   int64
	Topic    string // of the output that failed; "" if unknown
	Err      error
	Refused  bool
	Since    time.Duration // Mono when the first failed attempt began
	Attempts int
	Problem  string // replaces the description of Err, unless it is empty
}

// Judge sets the Outcome, Err and RetryIn of e from the errors of its records, if any. A refusal that is not
// the record's own fault is retried after refusedFor, and an error that may pass after failedFor.
func (e *Entry) Judge(refusedFor, failedFor time.Duration) {
	for i := range e.Records {
		switch err := e.Records[i].Err; {
		case err == nil, errors.Is(err, kafka.ErrWithheld), errors.Is(err, context.Canceled):
		case kafka.Rejected(err):
			e.Outcome, e.Err, e.RetryIn = Refused, err, 0
			return
		case kafka.Lasting(err):
			e.Outcome, e.Err, e.RetryIn = Refused, err, refusedFor
		case e.Err == nil:
			e.Err, e.RetryIn = err, failedFor
		}
	}
}

// fail records the error that a Sink has set, for an attempt that began at the given time.
func (e *Entry) fail(began time.Duration) {
	if e.failure == nil {
		e.failure = &Failure{Offset: e.Offset, Since: began}
	}
	f := e.failure
	f.Err, f.Refused, f.Topic = e.Err, e.Outcome == Refused, ""
	f.Attempts++
	if i := slices.IndexFunc(e.Records, func(r kafka.Record) bool { return r.Err != nil && errors.Is(e.Err, r.Err) }); i >= 0 {
		f.Topic = e.Records[i].Topic
	} else if len(e.Records) == 1 {
		f.Topic = e.Records[0].Topic
	}
}

// Reason says what is wrong and what to do, for everyone who can read the coordination topic. It leaves
// out the broker's own text, which may quote the message. The topic comes last, because the end may be
// cut off.
func (f Failure) Reason() string {
	if e, ok := errors.AsType[*kafka.BrokerError](f.Err); ok {
		return f.describe("an output failed with " + e.Name())
	}
	if e, ok := errors.AsType[*kafka.ConnError](f.Err); ok {
		return f.describe("no working connection to " + e.Addr + " for an output")
	}
	return f.describe(unwritten)
}

const unwritten = "an output could not be written"

// describe returns the problem, or fallback if it is not a known one, and the topic.
func (f Failure) describe(fallback string) string {
	if f.Problem != "" {
		return f.Problem
	}
	text := cmp.Or(f.problem(), fallback)
	if f.Topic != "" {
		text += extension.BeforeTopic + f.Topic + ")"
	}
	return text
}

func (f Failure) problem() string {
	if e, ok := errors.AsType[*kafka.SizeError](f.Err); ok {
		return fmt.Sprint(extension.OutputTooLarge, "; raise ", e.Setting, extension.BeforeSize, e.Enough)
	}
	switch err := f.Err; {
	case err == errCoordination:
		return "an output is addressed to the coordination topic; correct the handler"
	case err == ErrNoRoom:
		return extension.CheckpointFull + "; finish or skip the earlier messages"
	case errors.Is(err, ErrTooSlow) && f.Refused:
		return extension.OutputsTooSlow + " for any transaction; emit less, or raise the producer_byte_rate quota"
	case errors.Is(err, ErrTooSlow):
		return extension.OutputsTooSlow + " for an ordinary transaction, so they get a long one of their own"
	case errors.Is(err, kafka.ErrPartitioner):
		return extension.PartitionerFailed + " on an output; see the owner's log"
	case missing(err):
		return "the topic of an output is missing; create it or correct the handler"
	case errors.Is(err, kafka.ErrTopicAuthorization):
		return "the topic of an output is forbidden or missing; grant the Write ACL on it"
	case errors.Is(err, kafka.ErrRequestTooLarge):
		return extension.OutputTooLarge + "; the broker closes the connection on a request of its size"
	case errors.Is(err, kafka.ErrTooLarge):
		return extension.OutputTooLarge + "; raise max.message.bytes of its topic"
	case errors.Is(err, sarama.ErrInvalidRecord), errors.Is(err, sarama.ErrInvalidMessage):
		return extension.OutputInvalid + "; a compacted topic needs a key"
	case errors.Is(err, sarama.ErrInvalidTopic):
		return "an output is addressed to a topic that clients may not write to; correct the handler"
	case errors.Is(err, kafka.ErrAuthentication):
		return "the worker cannot log in to write an output"
	case errors.Is(err, kafka.ErrNotLeader):
		return "the partition of an output has no leader"
	}
	return ""
}

// Explain returns the problem together with the error, for the worker's own log.
func (f Failure) Explain() error { return fmt.Errorf("%s: %w", f.describe(unwritten), f.Err) }
