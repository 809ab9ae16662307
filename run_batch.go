package marshal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/run"
)

// BatchHandler processes one or more messages for [Consumer.RunBatch]. The messages of a key are in
// offset order. Returning nil commits all of them, and [BatchErrors] fails only some.
//
// Any other error, or a panic, fails the batch. It is then halved until the bad messages fail alone, so
// a failed call must be safe to repeat. Only a message that fails alone or is named in BatchErrors uses
// up attempts or becomes a dead letter, also with [Permanent]. After [Postpone], [RetryAfter] or
// [Unavailable] the batch is delivered again whole.
//
// ctx is like that of a [Handler]. It also ends if one of the batch's partitions is lost or one of its
// messages is skipped. An error then counts against no message, and the others are delivered again; nil
// still commits them. [Attempt] returns the highest attempt number in the batch. [IsReplay] is true for
// all of its messages or for none.
//
// A handler may sort, change or keep the slice and its messages; retries and dead letters get them as
// they were fetched. Each message has the [Message.Token] of its own partition.
type BatchHandler func(ctx context.Context, ms []*Message) error

// BatchOptions says when [Consumer.RunBatch] starts a batch. The zero value works.
type BatchOptions struct {
	// Size is the most messages in a batch, 1 to 1,000,000. A batch starts when it has that many.
	// Batches are smaller while the worker is over MaxBufferedBytes and has unwritten outputs of
	// [Message.Emit]. A large Size also needs room in ConsumerOptions.MaxInFlight and MaxBufferedBytes. If a
	// limit cuts five batches in a row short while more messages are waiting, one warning names it.
	// Defaults to 1,000.
	Size int
	// Bytes is the most bytes of keys, values and headers in a batch. A batch starts when it has that
	// many, or when the next message does not fit. A larger message goes alone. If the handler does almost
	// nothing, setting Bytes adds up to a third to the CPU for a message. Defaults to 0, which leaves only
	// the limit of ConsumerOptions.MaxBufferedBytes.
	Bytes int
	// Wait is how long the oldest message of a batch waits for others, at most 24 hours. A batch does not
	// wait while one of its partitions is at MaxInFlight or out of memory. Defaults to 100 ms.
	Wait time.Duration
	// ByPartition gives each batch the messages of only one partition. By default a batch spans
	// partitions and topics.
	ByPartition bool
}

// Validate returns all problems of the options in one error, or nil.
func (b BatchOptions) Validate() error {
	var errs []error
	if b.Size < 0 || b.Size > 1_000_000 {
		errs = append(errs, fmt.Errorf("marshal: BatchOptions.Size is %d, must be 1 to 1000000, or 0 for the default", b.Size))
	}
	if b.Bytes < 0 {
		errs = append(errs, fmt.Errorf("marshal: BatchOptions.Bytes is %d, must not be negative", b.Bytes))
	}
	if b.Wait < 0 || b.Wait > 24*time.Hour {
		errs = append(errs, fmt.Errorf("marshal: BatchOptions.Wait is %v, must be 0 to 24h", b.Wait))
	}
	return errors.Join(errs...)
}

// BatchErrors is the error of a [BatchHandler] for which only some messages have failed. Its keys are
// the pointers that the handler was given, and each value is treated like the error of a [Handler]. A nil
// value is no failure. The other messages are committed, except later ones with the key of a failed
// message: they are delivered again after it, so that the key ends on its newest message. If such a
// later message is named too, the earlier failure may be the cause, so it uses no attempt. [Permanent]
// still makes it a dead letter.
//
// A value may come from [Postpone]. Its delay is rounded up by at most BatchOptions.Wait or a second,
// whichever is less, so that messages that are due at about the same time share a batch.
//
// Return the result of [BatchErrors.Err], not the map. A map without failures is still a non-nil error:
// it means success only when it is returned directly, and fails the whole batch if middleware wraps it.
//
// It may be wrapped. [Permanent], [RetryAfter] or [Unavailable] around it applies to the values that have
// none of these and are not postponed. If it is joined with another error or names a message outside the
// batch, it counts as an error of the whole batch.
type BatchErrors map[*Message]error

// Err returns e if a message has failed. It returns nil if e is nil, is empty or has only nil values.
func (e BatchErrors) Err() error {
	for _, err := range e {
		if err != nil {
			return e
		}
	}
	return nil
}

// Error returns the number of failures, and the start of the one with the lowest topic, partition and
// offset.
func (e BatchErrors) Error() string {
	var first *Message
	var text string
	n := 0
	for m, err := range e {
		if err == nil {
			continue
		}
		m = cmp.Or(m, new(Message))
		order := -1
		n++
		if first != nil {
			order = cmp.Or(cmp.Compare(m.Topic, first.Topic), cmp.Compare(m.Partition, first.Partition), cmp.Compare(m.Offset, first.Offset))
		}
		if order > 0 {
			continue
		}
		if s := fmt.Sprintf("%.250s/%d offset %d: %.500v", m.Topic, m.Partition, m.Offset, err); order < 0 || s < text {
			first, text = m, s
		}
	}
	switch n {
	case 0:
		return "no message of the batch failed"
	case 1:
		return "1 message of the batch failed: " + text
	}
	return fmt.Sprintf("%d messages of the batch failed, the first at %s", n, text)
}

// RunBatch is [Consumer.Run] with several messages per call. Use it when messages are cheaper to
// process together, as when one statement writes them to a database. A key is in one running batch at a
// time. All of [RunOptions] applies:
//
//   - Concurrency counts batches, and defaults to 16. Timeout is for a whole call.
//   - RateLimit counts messages. So that it holds over short periods too, a batch has at most a fifth of
//     a second's worth of the worker's share.
//   - With MaxOutage, a failed batch is split only once other calls succeed. Until then it is retried
//     whole, and now and then one of its messages is tried alone.
//   - OnDeadLetter gets one message at a time.
//
// Retries, postponed messages and those of [Admin.Replay] are batched apart from new messages, and do
// not wait for others. A handover or shutdown waits for running batches, and leaves the messages that
// were still waiting for a batch to the next owner.
func (c *Consumer) RunBatch(ctx context.Context, h BatchHandler, b BatchOptions, o RunOptions) error {
	c.mustBeReal()
	if h == nil {
		return errors.New("marshal: RunBatch requires a handler")
	}
	if err := b.Validate(); err != nil {
		return errors.Join(err, o.Validate())
	}
	problems.WarnOfTinyDurations("BatchOptions", b, (*runHost)(c).Warn)
	o.Concurrency = cmp.Or(o.Concurrency, 16)
	return c.runHandler(ctx, nil, &run.BatchConfig[Message]{
		Handler: h, Size: cmp.Or(b.Size, 1000), Bytes: b.Bytes, Wait: cmp.Or(b.Wait, 100*time.Millisecond),
		ByPartition: b.ByPartition, MaxInFlight: c.options.MaxInFlight,
		Failures: func(err error) (map[*Message]error, bool) {
			failed, ok := err.(BatchErrors)
			return failed, ok
		},
	}, o)
}
