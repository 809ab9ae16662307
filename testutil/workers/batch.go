package workers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// These values of Reading make a worker use Consumer.RunBatch. The chaos test uses them.
const (
	runBatch            Reading = "run-batch"
	runBatchByPartition Reading = "run-batch-by-partition"
)

const (
	batchSize = 32
	batchWait = 200 * time.Millisecond

	// At its first delivery, a message may fail the whole batch, or be named in BatchErrors. Later
	// deliveries succeed, so no message becomes a dead letter.
	failsBatchOneIn = 64
	namedOneIn      = 32
)

// batchKey is the progress of one key under RunBatch.
type batchKey struct {
	running    bool
	next       int64   // one past the key's highest finished offset
	unfinished []int64 // delivered but not finished, in order
}

// start returns an error unless a batch may hold these offsets of the key, in this order.
func (k *batchKey) start(offsets []int64, replayed bool) error {
	if k.running {
		return fmt.Errorf("key order violated: offsets %v started beside another batch of their key", offsets)
	}
	k.running = true
	if replayed {
		return nil
	}
	next := k.next
	for _, offset := range offsets {
		if offset < next {
			return fmt.Errorf("key order violated: offset %d started after offset %d", offset, next-1)
		}
		next = offset + 1
	}
	n := min(len(offsets), len(k.unfinished))
	if !slices.Equal(offsets[:n], k.unfinished[:n]) {
		return fmt.Errorf("key order violated: offsets %v started while %v were unfinished", offsets, k.unfinished)
	}
	k.unfinished = append(k.unfinished, offsets[n:]...)
	return nil
}

// end records that the batch holding this key has ended, and that it finished the key's first n messages.
func (k *batchKey) end(n int) {
	k.running = false
	if n > 0 {
		k.next, k.unfinished = k.unfinished[n-1]+1, k.unfinished[n:]
	}
}

// keyRun is the messages of one key in a batch.
type keyRun struct {
	key      *batchKey
	messages []*marshal.Message
}

// handleBatch is the worker's RunBatch handler. It logs a message as finished only if RunBatch must
// commit it. So the messages that follow a failed one with the same key count as lost unless they are
// delivered again.
func (h *handler) handleBatch(ctx context.Context, ms []*marshal.Message) error {
	replayed := marshal.IsReplay(ctx)
	runs, fresh, err := h.startBatch(ms, replayed)
	if err != nil {
		h.fail(err)
		return err
	}
	failsAll, failed := false, marshal.BatchErrors{}
	for _, msg := range fresh {
		failsAll = failsAll || rand.N(failsBatchOneIn) == 0
		if rand.N(namedOneIn) == 0 {
			failed[msg] = errInjected
		}
	}
	slices.Reverse(ms) // a handler may change the slice
	if !replayed && !failsAll {
		h.work()
	}
	<-time.After(rand.N(handlerJitter))

	var finished []*marshal.Message
	h.mu.Lock()
	for _, r := range runs {
		n := 0
		for !replayed && !failsAll && n < len(r.messages) && failed[r.messages[n]] == nil {
			n++
		}
		r.key.end(n)
		finished = append(finished, r.messages[:n]...)
	}
	h.mu.Unlock()
	for _, msg := range finished {
		h.record.Finished(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
	}
	for _, msg := range finished {
		if msg.Context().Err() != nil { // ctx is not checked, because it also ends if the claim of another partition in the batch ends
			h.record.Refused(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
		}
	}
	if failsAll {
		return errInjected
	}
	return failed.Err()
}

// startBatch checks a batch and records its deliveries. It returns the messages by key, and those that
// are delivered for the first time. Replayed messages are not recorded, because they were finished before.
func (h *handler) startBatch(ms []*marshal.Message, replayed bool) (runs []keyRun, fresh []*marshal.Message, err error) {
	now := testutil.Now()
	if len(ms) == 0 || len(ms) > batchSize {
		return nil, nil, fmt.Errorf("a batch has %d messages, want 1 to %d", len(ms), batchSize)
	}
	for _, msg := range ms {
		if first := ms[0]; h.Read == runBatchByPartition && (msg.Topic != first.Topic || msg.Partition != first.Partition) {
			return nil, nil, fmt.Errorf("a ByPartition batch spans %s/%d and %s/%d", first.Topic, first.Partition, msg.Topic, msg.Partition)
		}
		h.withClaim(msg, func(c *claimState) {
			if queuedAt, first := c.queuedAt[msg.Offset]; first && !replayed {
				h.delivered.Add(1)
				h.record.Handout(queuedAt, now, msg.Topic, msg.Partition, msg.Token(), msg.Offset)
				fresh = append(fresh, msg)
			}
			delete(c.queuedAt, msg.Offset)
			key := c.batchKey(msg)
			i := slices.IndexFunc(runs, func(r keyRun) bool { return r.key == key })
			if i < 0 {
				i, runs = len(runs), append(runs, keyRun{key: key})
			}
			runs[i].messages = append(runs[i].messages, msg)
		})
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range runs {
		var offsets []int64
		for _, msg := range r.messages {
			offsets = append(offsets, msg.Offset)
		}
		if err := r.key.start(offsets, replayed); err != nil {
			return nil, nil, fmt.Errorf("%s/%d: %w", r.messages[0].Topic, r.messages[0].Partition, err)
		}
	}
	return runs, fresh, nil
}

// batchKey returns the state of a message's key. The state is kept per message context, because
// re-creating the topic ends that context but may keep the fencing token.
func (c *claimState) batchKey(msg *marshal.Message) *batchKey {
	if c.batchKeys[msg.Context()] == nil {
		c.batchKeys[msg.Context()] = new([keysPerPartition]batchKey)
	}
	return &c.batchKeys[msg.Context()][keyOf(msg)]
}
