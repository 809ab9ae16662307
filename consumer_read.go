package marshal

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets"
	"github.com/kafka-marshal/marshal/internal/consume/hooks"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// FetchMessage blocks until it can return the next message. Use it to read one message per call, as in
// kafka-go. The caller must commit the message when it is finished. Several goroutines may call
// FetchMessage.
//
// It returns the error of ctx, ErrTerminated after Terminate, or a *PartitionError. After a
// *PartitionError the caller can keep reading.
func (c *Consumer) FetchMessage(ctx context.Context) (*Message, error) {
	if c == nil { // fetch does the rest of mustBeReal, to keep this within the inlining budget
		panic(zeroConsumer)
	}
	return c.dispatcher.fetch(ctx)
}

// ReadMessage returns the next message after it has durably committed it, which is at-most-once
// delivery. Use it only if losing a message in a crash is better than processing it twice.
//
// It is [Consumer.FetchMessage] and [Consumer.CommitMessages] in one. Several goroutines may call it.
// It returns ErrCommitPending only if an earlier message was read in another way and is still
// uncommitted.
//
// If ctx ends before there is a message, it takes none. If ctx ends after it has taken one, it waits up
// to a second longer for the confirmation. If that arrives, it returns the message without an error.
//
// Its errors are those of both calls. If the commit is not confirmed, as in an outage or with very slow
// brokers, it returns the message together with the error. After that extra second, it is the error of ctx.
// The commit can still take effect, so the message is lost if the caller drops it. It may also be redelivered.
func (c *Consumer) ReadMessage(ctx context.Context) (*Message, error) {
	c.mustBeReal()
	if ctx == nil {
		return nil, ErrNilContext
	}
	var m *Message
	// Committing under the dispatcher's lock keeps concurrent calls from finishing out of order.
	err := c.dispatcher.ask(ctx, func() bool {
		for m = c.dispatcher.next(); m != nil; m = c.dispatcher.next() {
			if commitTogether([]*partition{m.from}, []Message{*m}) == nil { // otherwise the next owner delivers it
				return true
			}
		}
		return false
	})
	if err != nil {
		return nil, err
	}
	want := map[*partition]int64{m.from: m.offset + 1}
	if err = confirmCommits(ctx, want); err != nil && ctx.Err() != nil {
		// The message is already committed, so a caller that took ctx's error for "no message" would lose it.
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		if confirmCommits(grace, want) == nil {
			return m, nil
		}
	}
	return m, err
}

// Messages yields the consumer's messages one at a time. Use it to read in a for loop, if you want to
// commit each message and deal with failures yourself.
//
// The sequence ends without an error when ctx ends or the consumer is terminated. A *PartitionError is
// yielded with a nil message, and the sequence continues.
func (c *Consumer) Messages(ctx context.Context) iter.Seq2[*Message, error] {
	return sequence(ctx, c.FetchMessage)
}

// Batches yields up to 1,024 messages of one partition at a time. Use it when throughput matters most,
// because it is the fastest way to read. The caller must commit the messages, for example with
// [Batch.Commit].
//
// Small record batches that are already buffered are combined; it never waits to fill a Batch. It ends
// as Messages does. For batches that fill up and are retried, use [Consumer.RunBatch].
func (c *Consumer) Batches(ctx context.Context) iter.Seq2[*Batch, error] {
	c.mustBeReal()
	return sequence(ctx, func(ctx context.Context) (*Batch, error) {
		var b *Batch
		err := c.dispatcher.ask(ctx, func() bool {
			ms := c.dispatcher.nextBatch()
			if len(ms) > 0 {
				b = &Batch{Messages: ms}
			}
			return b != nil
		})
		return b, err
	})
}

func sequence[T any](ctx context.Context, get func(context.Context) (*T, error)) iter.Seq2[*T, error] {
	return func(yield func(*T, error) bool) {
		if ctx == nil {
			yield(nil, ErrNilContext)
			return
		}
		for {
			v, err := get(ctx)
			if v == nil && (errors.Is(err, ErrTerminated) || ctx.Err() != nil) {
				return
			}
			if !yield(v, err) || v == nil && (errors.Is(err, ErrRunConflict) || errors.Is(err, hooks.ErrReadInHook)) {
				return
			}
		}
	}
}

// Claims yields each of the consumer's current and future claims once. Use it to process each partition
// in its own goroutine, as with sarama.
//
// Start a goroutine for each claim, since the next claim waits for the loop body. A partition is
// yielded again when it restarts: after it was lost, after a Seek, or after its topic was re-created.
// With [ClaimHooks], a claim is yielded after its OnAssigned has succeeded.
//
// The messages of a yielded claim come only from [Claim.Messages]. The consumer's other read methods
// deliver those of claims that were not yielded. A *PartitionError of such a claim goes to the first
// waiting reader, and is yielded here with a nil claim.
//
// The sequence ends without an error when ctx ends or the consumer is terminated. That does not end
// the claims that it has yielded.
func (c *Consumer) Claims(ctx context.Context) iter.Seq2[*Claim, error] {
	c.mustBeReal()
	return sequence(ctx, c.nextClaim)
}

func (c *Consumer) nextClaim(ctx context.Context) (*Claim, error) {
	c.liveness.Accepting.Add(1)
	defer c.liveness.Accepting.Add(-1)
	var given *Claim
	if err := c.dispatcher.get(ctx, false, func() bool { given = c.dispatcher.nextUnyielded(); return given != nil }); err != nil {
		return nil, err
	}
	c.dispatcher.retract() // the channel may hold one of the claim's messages
	for _, p := range given.claim.partitions() {
		p.Ready()
	}
	return given, nil
}

// wakeAllReaders wakes every caller that waits for one of the consumer's messages. The caller holds
// the group's lock.
func (c *Consumer) wakeAllReaders() {
	c.dispatcher.ready.wake()
	for cl := range c.claims {
		if g := cl.currentHandle(); g != nil {
			g.dispatcher.ready.wake()
		}
	}
}

// CommitMessages commits messages and waits until the resulting offsets have been read back from the
// coordination topic. After that no restart redelivers them. Concurrent calls share a heartbeat;
// sequential calls cost a record and a round trip each, which Commit does not.
//
// Its errors mean:
//   - ErrNotHandedOut: a message is nil or did not come from a consumer. Nothing was committed.
//   - ErrClaimLost, ErrTerminated: the claim of some messages has ended, and they may be redelivered.
//     The others are committed, so that the handover of one partition does not stall the rest.
//   - ErrCommitPending: the messages are committed as by Commit, but an earlier message is not, so
//     they are not durable yet. CommitMessages never waits for other messages.
//   - the error of ctx: the messages are committed as by Commit, but that is not confirmed yet.
func (c *Consumer) CommitMessages(ctx context.Context, ms ...*Message) error {
	if ctx == nil {
		return ErrNilContext
	}
	for _, m := range ms {
		if !m.delivered() {
			return ErrNotHandedOut
		}
	}
	var errs []error
	want := map[*partition]int64{}
	for _, m := range ms {
		if err := m.Commit(); err != nil {
			if !slices.Contains(errs, err) {
				errs = append(errs, err)
			}
			continue
		}
		want[m.from] = max(want[m.from], m.offset+1)
	}
	return errors.Join(append(errs, confirmCommits(ctx, want))...)
}

// confirmCommits waits until the committed offsets of the partitions are durable, each in its own
// group. It reports ErrCommitPending for those that are below the wanted offset.
func confirmCommits(ctx context.Context, want map[*partition]int64) error {
	var errs []error
	byOwner := map[*Consumer]map[*partition]int64{}
	for p, next := range want {
		at := p.position()
		if at < next {
			errs = append(errs, fmt.Errorf("%w: %s/%d offset %d is uncommitted", ErrCommitPending, p.topic, p.id, at))
		}
		owner := p.claim.consumer
		if byOwner[owner] == nil {
			byOwner[owner] = map[*partition]int64{}
		}
		byOwner[owner][p] = at
	}
	for owner, offsets := range byOwner {
		errs = append(errs, owner.awaitDurable(ctx, offsets))
	}
	return errors.Join(errs...)
}

// Flush waits until all committed offsets have been read back from the coordination topic and
// committed to Kafka, or until ctx ends. An error says which of the two failed. Flush returns
// ErrTerminated after Terminate, except to an OnRevoked hook. With FinishedRanges or Run, it
// waits for the ranges too.
func (c *Consumer) Flush(ctx context.Context) error {
	c.mustBeReal()
	if ctx == nil {
		return ErrNilContext
	}
	if c.Terminated() && (!c.lifecycle.InHook(ctx) || c.ctx.Err() != nil) {
		return ErrTerminated
	}
	return c.m.terminatedOr(c.flush(ctx))
}

func (c *Consumer) flush(ctx context.Context) error {
	want := map[*partition]int64{}
	ranges := map[*partition]window.Ranges{}
	for _, cl := range c.running() {
		for _, p := range cl.partitions() {
			next, finished := p.buffer.Progress()
			if want[p] = next; len(finished.Ranges) > 0 {
				ranges[p] = finished.Ranges
			}
		}
	}
	var errs []error
	err := c.awaitDurable(ctx, want)
	if err == nil {
		err = c.awaitRanges(ctx, ranges)
	}
	if err != nil {
		errs = append(errs, fmt.Errorf("marshal: offsets are not confirmed in the coordination topic: %w", err))
	}
	if err := c.commitToKafka(ctx, groupoffsets.Moved); err != nil {
		errs = append(errs, fmt.Errorf("marshal: offsets are not committed to Kafka: %w", err))
	}
	return errors.Join(errs...)
}

// awaitDurable waits until the world state has the wanted offsets.
func (c *Consumer) awaitDurable(ctx context.Context, want map[*partition]int64) error {
	return c.m.flushUntil(ctx, func() (bool, error) {
		err := c.m.dropDurable(want)
		return len(want) == 0, err
	})
}

// awaitRanges waits until the coordination topic has the wanted ranges, or as much of them as it
// accepts.
func (c *Consumer) awaitRanges(ctx context.Context, want map[*partition]window.Ranges) error {
	m := c.m
	m.group.mu.Lock()
	round := m.collecting
	m.group.mu.Unlock()
	return m.flushUntil(ctx, func() (bool, error) {
		for p, ranges := range want {
			if !m.group.Live() {
				return false, ErrClaimLost
			}
			progress, _ := m.group.Log().World().Progress(p.topic, p.id)
			switch {
			case p.claim.wasReleased(): // the Release carried them
			case m.member == nil || m.claims[p.claim.key] != p.claim:
				return false, ErrClaimLost
			case extension.Covers(progress.Next, m.group.Log().Extension().Finished(p.key(), p.topicID), ranges):
			case m.collected <= round || m.member.Unconfirmed(p.key()):
				continue
			}
			delete(want, p)
		}
		return len(want) == 0, nil
	})
}

// eagerFlushes is how many heartbeats flushUntil requests without a pause. One or two are usually enough.
const eagerFlushes = 4

// flushUntil requests heartbeats until check, which runs under the group's lock, succeeds or fails. If they do
// not help, it requests them less and less often, but still checks after each record that is read back.
func (m *Marshaler) flushUntil(ctx context.Context, check func() (done bool, err error)) error {
	backoff := kafka.Backoff{Min: 10 * time.Millisecond, Max: time.Minute}
	var pause <-chan time.Time
	for requests := 0; ; {
		m.group.mu.Lock()
		done, err := check()
		changed := m.changed
		if err == nil && !done && pause == nil {
			m.flushWanted = true
			m.group.Hurry()
		}
		m.group.mu.Unlock()
		if err != nil || done {
			return err
		}
		if pause == nil {
			clock.Notify(m.kick)
			requests++
			if requests >= eagerFlushes {
				pause = time.After(backoff.Next())
			}
		}
		if ctx.Err() != nil { // an expired context always fails, however fast the write is
			return errors.Join(ctx.Err(), m.lastError())
		}
		select {
		case <-changed:
		case <-pause:
			pause = nil
		case <-ctx.Done():
			return errors.Join(ctx.Err(), m.lastError())
		case <-m.ctx.Done():
			return ErrTerminated
		}
	}
}

// dropDurable removes the durable offsets from want. It returns an error if one can never become
// durable. The caller holds the group's lock.
func (m *Marshaler) dropDurable(want map[*partition]int64) error {
	for p, next := range want {
		lost := m.claims[p.claim.key] != p.claim
		if !m.group.Live() || lost && !p.claim.wasReleased() {
			return ErrClaimLost
		}
		w, ok := m.group.Log().World().Progress(p.topic, p.id)
		switch {
		case ok && w.Next >= next && w.TopicID.Same(p.topicID) && w.Next != lease.NoProgress:
			delete(want, p)
		case lost, !w.TopicID.Same(p.topicID) && p.ended() && p.claim.partition(p.id) != p: // restarted for another topic ID
			return ErrClaimLost
		}
	}
	return nil
}
