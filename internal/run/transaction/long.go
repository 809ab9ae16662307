package transaction

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// A message whose outputs cannot be written within txn.Timeout, as under a quota, gets a transaction of its
// own with a longer timeout. That has the same ID, so a fence aborts it like any other. If it fails too, the
// message is refused, and holds only its key.

// longTransactions is the state of a Committer's long transactions.
type longTransactions struct {
	timeout time.Duration // the longest that the brokers are known or assumed to accept
	retryAt time.Time     // of the message that has failed last
}

// withoutSlow hands back the entries that need a long transaction, and the later ones of their keys. If one
// is wanted, it returns the first that does not have to wait for an earlier entry instead.
func (s *Source) withoutSlow(entries []*output.Entry, wanted bool) (others []*output.Entry, slow *output.Entry) {
	if !slices.ContainsFunc(entries, func(e *output.Entry) bool { return e.Slow }) {
		return entries, nil
	}
	var held []*output.Entry
	seen, stopped := map[uint64]bool{}, map[uint64]bool{}
	for _, e := range s.outbox.Unpack(entries) {
		switch {
		case !e.Slow && !stopped[e.Sequence]:
			others = append(others, e)
		case wanted && slow == nil && !seen[e.Sequence]:
			slow = e
		default:
			held = append(held, e)
		}
		seen[e.Sequence], stopped[e.Sequence] = true, stopped[e.Sequence] || e.Slow
	}
	if len(held) > 0 {
		s.outbox.Settle(held)
	}
	return others, slow
}

// resetLong resets the producer with the longest timeout that the brokers accept.
func (c *Committer) resetLong(ctx context.Context) error {
	for {
		err := c.reset(ctx, c.long.timeout)
		if !errors.Is(err, kafka.ErrTransactionTimeout) || c.long.timeout == txn.Timeout {
			return err
		}
		c.long.timeout = max(c.long.timeout/2, txn.Timeout)
	}
}

// blameSlow is called when the outputs of t could not be written, and no record is to blame. It suspects the
// entry that was being written, if that was large and nearly alone. If time was the cause, it sets the outcome
// of that entry and reports true.
//
// After silence the leader is the likelier cause. The entry still gets a long transaction, in case the link is
// that slow. But it is not called too slow, and does not wait long after the leader is back.
func (w *writing) blameSlow(t *transaction, err error) bool {
	c := w.c
	took := time.Since(c.began)
	switch {
	case errors.Is(err, output.ErrTooSlow):
	case took < txn.WriteLimit(txn.Timeout):
		return false
	case !w.silent:
		err = fmt.Errorf("%w after %v: %s", output.ErrTooSlow, took.Round(time.Second), err.Error())
	}
	switch {
	case t.long && w.silent:
		e := t.parts[0].entries[0]
		e.Err, e.RetryIn = err, took
	case t.long:
		e, pause := t.parts[0].entries[0], max(time.Until(c.long.retryAt), 0)+txn.LongPause(took)
		e.Outcome, e.Err, e.RetryIn, c.long.retryAt = output.Refused, err, pause, time.Now().Add(pause)
	case w.largest != nil && w.largest.Bundled() == nil:
		w.largest.Slow, w.largest.Err = true, err
	default:
		return false
	}
	return true
}
