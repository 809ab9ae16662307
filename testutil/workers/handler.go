package workers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	handlerConcurrency = 8
	handlerJitter      = 5 * time.Millisecond
	failOneIn          = 16 // one in this many first attempts fails
	keysPerPartition   = 4
)

var errInjected = errors.New("injected failure")

// handler is the application of a worker that uses Run or RunBatch. Its messages finish out of order,
// and some need a retry. It checks the order within each key itself, because the delivery log has
// no keys.
type handler struct {
	*Member
	fail context.CancelCauseFunc

	mu     sync.Mutex
	claims map[claimID]*claimState
}

type claimID struct {
	topic     string
	partition int32
	token     int64
}

type claimState struct {
	queuedAt map[int64]int64 // when each offset was queued (from testutil.Now); kept until its first attempt
	keys     [keysPerPartition]keyState

	batchKeys map[context.Context]*[keysPerPartition]batchKey // used instead of the keys field under RunBatch
}

// keyState describes the message of a key that was started last.
type keyState struct {
	ctx      context.Context // ends with the claim, or when the topic is re-created
	offset   int64
	finished bool
}

// start records that a message of this key has started. It returns an error if the key's previous
// message is unfinished, or does not have a lower offset. A replayed message may be older than the
// previous one, and does not count as the key's latest.
func (k *keyState) start(ctx context.Context, offset int64, replayed bool) error {
	current := k.ctx != nil && k.ctx.Err() == nil
	if current && (offset <= k.offset && !replayed || !k.finished) {
		return fmt.Errorf("key order violated: offset %d started after offset %d (finished: %t)", offset, k.offset, k.finished)
	}
	switch {
	case replayed && current:
		offset = k.offset
	case replayed:
		offset = -1
	}
	*k = keyState{ctx: ctx, offset: offset}
	return nil
}

func (m *Member) runHandlers() error {
	m.record.Note(testutil.Concurrent)
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	h := &handler{Member: m, fail: fail, claims: map[claimID]*claimState{}}
	options := marshal.RunOptions{Concurrency: handlerConcurrency, Key: h.key, DeadLetterTopic: m.DeadLetterTopic}
	if m.DeadLetterTopic != "" {
		options.MaxAttempts, options.MaxOutage, options.MaxCrashes = 5, time.Hour, 2
	}
	var err error
	if m.Read == Run {
		err = m.Consumer.Run(ctx, h.handle, options)
	} else {
		batches := marshal.BatchOptions{Size: batchSize, Wait: batchWait, ByPartition: m.Read == runBatchByPartition}
		err = m.Consumer.RunBatch(ctx, h.handleBatch, batches, options)
	}
	if errors.Is(err, marshal.ErrTerminated) {
		err = nil
	}
	return errors.Join(err, context.Cause(ctx))
}

// keyOf gives pairs of neighbouring messages the same key, so that keys conflict at low rates too.
func keyOf(msg *marshal.Message) byte { return byte(msg.Offset / 2 % keysPerPartition) }

func (h *handler) poisoned(msg *marshal.Message) bool {
	return h.Poison != "" && string(msg.Value) == h.Poison
}

// withClaim calls f with the state of the message's claim, under the lock.
func (h *handler) withClaim(msg *marshal.Message, f func(*claimState)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	id := claimID{msg.Topic, msg.Partition, msg.Token()}
	c := h.claims[id]
	if c == nil {
		c = &claimState{queuedAt: map[int64]int64{}, batchKeys: map[context.Context]*[keysPerPartition]batchKey{}}
		h.claims[id] = c
	}
	f(c)
}

// key returns a message's key, and records when the message was queued. The delivery log needs an
// interval during which Marshal checked the lease. Under Run, that is the time from queueing to the
// first attempt.
func (h *handler) key(msg *marshal.Message) []byte {
	h.withClaim(msg, func(c *claimState) { c.queuedAt[msg.Offset] = testutil.Now() })
	if h.poisoned(msg) {
		return nil
	}
	return []byte{keyOf(msg)}
}

func (h *handler) handle(ctx context.Context, msg *marshal.Message) error {
	if h.DeadLetterTopic != "" && marshal.IsReplay(ctx) {
		h.checkReplay(msg)
		return nil
	}
	first := marshal.Attempt(ctx) == 1
	if first {
		h.recordDelivery(msg, marshal.IsReplay(ctx))
	}
	if h.poisoned(msg) || first && rand.N(failOneIn) == 0 {
		return errInjected
	}
	h.work()
	if !h.hurry.Load() {
		<-time.After(rand.N(handlerJitter))
	}
	h.withClaim(msg, func(c *claimState) { c.keys[keyOf(msg)].finished = true })
	h.record.Finished(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
	if ctx.Err() != nil {
		h.record.Refused(msg.Topic, msg.Partition, msg.Token(), msg.Offset, msg.Offset)
	}
	return nil
}

// checkReplay checks that a replayed message runs alone on its key. It is not recorded as a delivery,
// because the message was finished before.
func (h *handler) checkReplay(msg *marshal.Message) {
	h.withClaim(msg, func(c *claimState) {
		delete(c.queuedAt, msg.Offset)
		if k := &c.keys[keyOf(msg)]; !h.poisoned(msg) && k.ctx != nil && k.ctx.Err() == nil && !k.finished {
			h.fail(fmt.Errorf("%s/%d: offset %d was replayed beside offset %d of its key", msg.Topic, msg.Partition, msg.Offset, k.offset))
		}
	})
}

func (h *handler) recordDelivery(msg *marshal.Message, replayed bool) {
	now := testutil.Now()
	h.delivered.Add(1)
	h.withClaim(msg, func(c *claimState) {
		h.record.Handout(c.queuedAt[msg.Offset], now, msg.Topic, msg.Partition, msg.Token(), msg.Offset)
		delete(c.queuedAt, msg.Offset)
		if h.poisoned(msg) {
			return
		}
		if err := c.keys[keyOf(msg)].start(msg.Context(), msg.Offset, replayed); err != nil {
			h.fail(fmt.Errorf("%s/%d: %w", msg.Topic, msg.Partition, err))
		}
	})
}
