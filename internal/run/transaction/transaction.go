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
	err = c.writeOutputs(ctx, t)
	step := txn.WriteOutputs.Next(err == nil)
	ctx, cancel := context.WithTimeout(ctx, min(c.timeout-time.Since(c.began), txn.Timeout))
	defer cancel()
	for ; !step.Over(); step = step.Next(err == nil) {
		err = c.do(ctx, step, t.parts)
	}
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

// do carries out a step that follows WriteOutputs.
func (c *Committer) do(ctx context.Context, step txn.Step, parts []*part) error {
	switch step {
	case txn.WriteCheckpoints:
		return c.writeCheckpoints(ctx, parts)
	case txn.Heartbeat:
		return c.heartbeat(ctx)
	case txn.Check:
		return c.check(ctx, parts)
	}
	return c.producer.Commit(ctx)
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
