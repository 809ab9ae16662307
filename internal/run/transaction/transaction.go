package transaction

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// These end a transaction without saying anything against the next one, which starts without a backoff.
var (
	errClaimEnded        = errors.New("the claim of one of the transaction's partitions has ended")
	errStartAgain        = errors.New("the transaction must be repeated with fewer messages")
	errCheckpointRefused = errors.New("the brokers have refused a checkpoint")
)

// transaction is what one transaction is to commit.
type transaction struct {
	parts []*part
	long  bool // it has a single message, and more time; see long.go
	mark  progress.Mark

	chunks int // that its latest attempt has written

	extendFrom map[*fetch.Partition]*input // nil if it may not take on more entries; see extend.go
}

// commit commits t, or as much of it as can be written in time. It settles all entries, unless the outcome is
// unknown.
//
// If outputs are refused, it commits the others at once. They would never get through if each retry
// included new entries, and some of those were refused too.
func (c *Committer) commit(ctx context.Context, t *transaction) error {
	for {
		var err error
		if t.parts, err = c.attempt(ctx, t); len(t.parts) == 0 {
			return err
		}
		t.extendFrom = nil
		if err := c.prepareProducer(ctx, t.long); err != nil {
			settleAll(t.parts, output.Again, nil)
			return err
		}
	}
}

// attempt carries out one transaction. If outputs are refused, it returns what is left to commit.
func (c *Committer) attempt(ctx context.Context, t *transaction) (left []*part, err error) {
	if err := view(ctx, c.config.Member, func(v View) { t.mark = progress.MarkOf(v.Log.World()) }); err != nil {
		settleAll(t.parts, output.Again, nil)
		return nil, err
	}
	if t.parts = c.plan(ctx, t.parts, t.mark); len(t.parts) == 0 {
		return nil, nil
	}
	c.ready, c.open, c.began = false, true, time.Now()
	step, err := c.runSteps(ctx, t)
	c.backlogged, c.ended = step == txn.Committed && t.chunks > 1, time.Now()
	switch step {
	case txn.Committed:
		c.ready, c.open = true, false
		for _, p := range t.parts {
			p.finish()
		}
	case txn.Unknown:
		for _, p := range t.parts {
			p.input.unknown = p
		}
	default:
		if errors.Is(err, errStartAgain) {
			return withoutBlamed(t.parts), nil
		}
		settleAll(t.parts, output.Again, nil)
	}
	if errors.Is(err, errClaimEnded) || errors.Is(err, errCheckpointRefused) {
		return nil, nil
	}
	return nil, err
}

// runSteps carries out the steps of t, and returns its end. See overlap.go for the requests that it sends together.
func (c *Committer) runSteps(ctx context.Context, t *transaction) (step txn.Step, err error) {
	awaiting, giveUp := context.WithTimeout(ctx, txn.Timeout)
	previous := &overlap{do: func() error { return c.awaitPrevious(awaiting) }}
	checkpoints := &overlap{do: func() error {
		if err := previous.result(); err != nil {
			return err
		}
		ctx, cancel := c.withinTimeout(ctx)
		defer cancel()
		return c.writeCheckpoints(ctx, t.parts)
	}}
	defer func() {
		giveUp()
		previous.wait()
	}()
	if c.backlogged {
		previous.begin()
	}
	err = c.writeOutputs(ctx, t, checkpoints)

	ending, cancel := c.withinTimeout(ctx)
	defer cancel()
	for step = txn.WriteOutputs.Next(err == nil); !step.Over(); step = step.Next(err == nil) {
		switch step {
		case txn.WriteCheckpoints:
			err = checkpoints.result()
		case txn.Heartbeat:
			err = c.heartbeat(ending)
		case txn.Check:
			err = c.check(ending, t.parts)
		default:
			err = c.producer.Commit(ending)
		}
	}
	return step, err
}

// withinTimeout returns a context for the steps that follow WriteOutputs.
func (c *Committer) withinTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, min(c.timeout-time.Since(c.began), txn.Timeout))
}

func (c *Committer) writeCheckpoints(ctx context.Context, parts []*part) error {
	offsets := offsetsOf(parts)
	c.previous = offsets
	err := c.producer.CommitOffsets(ctx, txn.Group(c.config.Group), offsets)
	if err == nil {
		return nil
	}
	assumed := c.metadataSize // a larger checkpoint has ranges that were committed before, and cannot shrink
	for i, p := range parts {
		refusal, size := offsets[i].Err, len(offsets[i].Metadata)
		if refusal == nil {
			continue
		}
		if err = errCheckpointRefused; errors.Is(refusal, kafka.ErrTooLarge) {
			if size > txn.MinMetadata && size <= assumed {
				c.limitMetadata(max(size/2, txn.MinMetadata))
				continue
			}
			refusal = fmt.Errorf("%w: raise the brokers' offset.metadata.max.bytes to %d", refusal, txn.MaxMetadata)
		}
		in := p.input
		in.refusedTo = time.Now().Add(refusedFor)
		name := problems.KeyName(in.Key)
		in.source.reporter.Report("checkpoint "+name, refusedFor, event.Failure(time.Now(), "cannot commit the checkpoint of "+name, refusal))
	}
	return err
}

// heartbeat waits until the group has accepted a record that the member begins to write during this call.
// An earlier one proves nothing: it could precede a claim whose load has missed the pending offsets.
func (c *Committer) heartbeat(ctx context.Context) error {
	var before uint64 // the member has written at least its Join
	err := c.config.Member.Await(ctx, func(v View) (bool, error) {
		self := v.Log.World().Instance(c.instance)
		if v.Instance != c.instance || self == nil || self.Status != lease.Alive {
			return false, errClaimEnded
		}
		if before == 0 {
			before = v.Seq
		}
		return self.Seq > before && !v.Log.Doubted(), nil
	})
	if err != nil {
		return fmt.Errorf("cannot confirm the lease: %w", err)
	}
	return nil
}

func (c *Committer) check(ctx context.Context, parts []*part) error {
	return c.config.Member.Await(ctx, func(v View) (bool, error) {
		for _, p := range parts {
			claim := txn.Claim{Partition: p.input.Key, Instance: c.instance, Epoch: p.input.epoch}
			if !txn.Holds(v.Log.World(), claim, p.input.Ctx.Err() == nil) {
				return false, errClaimEnded
			}
		}
		return true, nil
	})
}
