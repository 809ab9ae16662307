package kafka

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// maxRejected is how many single records in a row a partition may refuse, before it is taken to refuse all.
	// Finding out for each record would take two requests.
	maxRejected = 8
	// maxRestarts is how many producer IDs in a row a partition may refuse, before it gets batches without one.
	maxRestarts = 8
)

// result is the outcome of a request for one batch.
type result struct {
	err      error
	culprits []kmsg.ProduceResponseTopicPartitionErrorRecord // the records that the broker blames (KIP-467)
	repeated bool                                            // the request was sent twice, and this is only one outcome
}

// leavesDoubt reports whether the leader may have appended one copy of a batch and refused the other.
func (r result) leavesDoubt() bool { return r.repeated && refusalOf(r.err) != ofProducer }

// settle applies the result for b, which head has returned.
func (q *produceQueue) settle(b *produceBatch, r result) {
	if b == q.sequence.inDoubt() {
		q.settleDoubt(b, r)
		return
	}
	if r.err == nil || b.idempotent && errors.Is(r.err, sarama.ErrDuplicateSequenceNumber) {
		if b.idempotent || q.sender.transactional {
			q.sequence.advance(len(b.records))
		}
		q.accepted(b)
		q.batches = slices.Delete(q.batches, 0, 1)
		return
	}
	cause := refusalOf(r.err)
	if b.idempotent {
		switch unwritten := !r.repeated && !mayBeWritten(r.err); {
		case unwritten && cause == passing && b.hasKeyless():
			q.sequence.restart() // a doubt would keep those records from going to another partition
		case cause == passing || cause == ofTopic: // even if refused, because a late copy may be accepted
			q.sequence.doubt(b, q.partition)
		case r.leavesDoubt():
			q.sequence.doubt(b, q.partition)
			q.askAgain()
			return
		case !unwritten:
			q.sequence.restart()
		default:
			q.sequence.reserve(b)
		}
	}
	switch cause {
	case ofProducer:
		q.settleProducer(b, r.err)
	case ofSize:
		q.settleSize(b, r.err)
	case ofRecord:
		q.settleRecords(b, r)
	case ofFeature:
		q.settleFeature(b, r)
	default:
		q.err = r.err
	}
}

func (q *produceQueue) accepted(b *produceBatch) {
	q.rules.accepted(q.sender.client, q.topic, b)
	q.sender.buffers.put(b.encoded, q.usual.bytes)
	q.rejected = 0
}

// settleDoubt applies the result for a batch in doubt. If the doubt cannot be resolved, the records are
// written again.
//
// A broker validates a batch before it looks for a duplicate. So a batch that it refuses for its content was
// refused the first time too, unless the topic's settings have changed in between.
func (q *produceQueue) settleDoubt(b *produceBatch, r result) {
	err := r.err
	duplicate := errors.Is(err, sarama.ErrDuplicateSequenceNumber)
	switch cause := refusalOf(err); {
	case (duplicate || errors.Is(err, sarama.ErrOutOfOrderSequenceNumber)) && q.sequence.widen():
	case err == nil || duplicate:
		q.sequence.confirm()
		q.accepted(b)
	case cause == passing || cause == ofTopic:
		q.err = err
	case r.leavesDoubt():
		q.askAgain()
	default:
		q.sequence.restart()
	}
}

// askAgain has the batch in doubt sent once more, after one of two copies was refused. The cause may have
// passed before the leader got the other copy, which would then be appended beside the records' next attempt.
// The queue's requests are no longer repeated, so that the next refusal is final.
func (q *produceQueue) askAgain() { q.sendOnce, q.receipts = true, true }

// settleProducer handles a leader that does not accept the batch's sequence number or producer ID. It has
// probably lost its record of them, by retention or an unclean election. The batch is tried again at once,
// under another ID.
func (q *produceQueue) settleProducer(b *produceBatch, err error) {
	if !b.idempotent {
		q.err = err
		return
	}
	q.sequence.restart()
	q.sequence.restarts++
	if q.sequence.restarts > 1 {
		q.err = err
	}
	if q.sequence.restarts >= maxRestarts {
		q.rules.refusedID(err, time.Now())
	}
}

// settleSize splits a batch that is too large, or compresses a single record harder.
func (q *produceQueue) settleSize(b *produceBatch, err error) {
	q.rules.refusedSize(b, time.Now())
	if len(b.records) > 1 {
		q.splitHead(len(b.records) / 2)
		return
	}
	if _, fromBroker := errors.AsType[*BrokerError](err); fromBroker {
		err = newSizeError(err, b)
	}
	b.tooLarge, b.sizeLimit = err, len(b.encoded)
	q.shrinkOrReject(b, err)
}

func (q *produceQueue) shrinkOrReject(b *produceBatch, err error) {
	if !b.shrink() {
		b.records[0].Err = rejected{q.describe(cmp.Or(b.tooLarge, err))}
		q.removeFailed()
	}
}

// settleFeature sends the batch again without a feature that the broker may have refused.
func (q *produceQueue) settleFeature(b *produceBatch, r result) {
	switch {
	case b.shrunk() && refusesCodec(r.err):
		q.shrinkOrReject(b, r.err)
	case q.rules.refusedFeature(b, r.err, time.Now()):
		q.batches[0] = newBatch(b.records)
	case errors.Is(r.err, sarama.ErrUnsupportedForMessageFormat): // an old format cannot hold headers
		q.settleRecords(b, r)
	default:
		q.err = r.err
	}
}

// settleRecords takes out the records that the broker refuses. If it does not name them, it halves the batch
// to find them.
func (q *produceQueue) settleRecords(b *produceBatch, r result) {
	named := false
	for _, c := range r.culprits {
		e, fromBroker := errors.AsType[*BrokerError](r.err)
		if i := int(c.RelativeOffset); fromBroker && i >= 0 && i < len(b.records) {
			b.records[i].Err, named = rejected{q.describe(brokerError(e.Code, c.ErrorMessage))}, true
		}
	}
	switch {
	case named:
		q.removeFailed()
	case len(b.records) > 1:
		q.splitHead(len(b.records) / 2)
	default:
		b.records[0].Err = rejected{q.describe(r.err)}
		q.removeFailed()
		q.rejected++
		if q.rejected >= maxRejected && len(q.batches) > 0 {
			q.err = r.err
		}
	}
}
