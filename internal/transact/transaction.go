package transact

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/diag"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/lease"
	"github.com/kafka-marshal/marshal/internal/output"
	"github.com/kafka-marshal/marshal/internal/progress"
	"github.com/kafka-marshal/marshal/internal/txn"
)

// These end a transaction without saying anything against the next one, which starts without a backoff.
var (
	errClaimEnded        = errors.New("the claim of one of the transaction's partitions has ended")
	errOutputRefused     = errors.New("the brokers have refused an output")
	errCheckpointRefused = errors.New("the brokers have refused a checkpoint")
)

// commit commits parts. It settles all entries, unless the outcome is unknown.
//
// If outputs are refused, it commits the others at once. They would never get through if each retry
// included new entries, and some of those were refused too.
func (c *Committer) commit(ctx context.Context, parts []*part) error {
	for {
		var err error
		if parts, err = c.attempt(ctx, parts); len(parts) == 0 {
			return err
		}
		if err := c.prepareProducer(ctx); err != nil {
			settleAll(parts, output.Again, nil)
			return err
		}
	}
}

// attempt carries out one transaction. If outputs are refused, it returns what is left to commit.
func (c *Committer) attempt(ctx context.Context, parts []*part) (left []*part, err error) {
	var mark progress.Mark
	if err := view(ctx, c.config.Member, func(v View) { mark = progress.MarkOf(v.Log.World()) }); err != nil {
		settleAll(parts, output.Again, nil)
		return nil, err
	}
	if parts = c.plan(ctx, parts, mark); len(parts) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, txn.Timeout)
	defer cancel()
	c.ready, c.open, c.began = false, true, time.Now()
	step := txn.WriteOutputs
	for ; !step.Over(); step = step.Next(err == nil) {
		err = c.do(ctx, step, parts)
	}
	switch step {
	case txn.Committed:
		c.ready, c.open, c.bytes = true, false, min(2*c.bytes, maxBytes)
		for _, p := range parts {
			p.finish()
		}
	case txn.Unknown:
		for _, p := range parts {
			p.input.unknown = p
		}
	default:
		if errors.Is(err, errOutputRefused) {
			return withoutRefused(parts), nil
		}
		settleAll(parts, output.Again, nil)
	}
	if ctx.Err() != nil && step != txn.Committed { // it may have been too large to write in time
		c.bytes = max(c.bytes/4, minBytes)
	}
	if errors.Is(err, errClaimEnded) || errors.Is(err, errCheckpointRefused) {
		return nil, nil
	}
	return nil, err
}

func (c *Committer) do(ctx context.Context, step txn.Step, parts []*part) error {
	switch step {
	case txn.WriteOutputs:
		return c.writeOutputs(ctx, parts)
	case txn.WriteCheckpoints:
		return c.writeCheckpoints(ctx, parts)
	case txn.Heartbeat:
		return c.heartbeat(ctx)
	case txn.Check:
		return c.check(ctx, parts)
	}
	return c.producer.Commit(ctx)
}

func (c *Committer) writeOutputs(ctx context.Context, parts []*part) error {
	n := 0
	for _, p := range parts {
		for _, e := range p.entries {
			n += len(e.Records)
		}
	}
	records := make([]*kafka.Record, 0, n)
	for _, p := range parts {
		for _, e := range p.entries {
			for i := range e.Records {
				e.Records[i].Err = nil // of an earlier refusal
				records = append(records, &e.Records[i])
			}
		}
	}
	err := c.producer.Write(ctx, records)
	if err == nil {
		return nil
	}
	for _, p := range parts {
		p.unpack()
		for _, e := range p.entries {
			for _, r := range e.Records {
				if r.Err != nil && e.Outcome != output.Refused {
					e.Outcome, e.Err, err = output.Refused, r.Err, errOutputRefused
				}
			}
		}
	}
	return err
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
		name := diag.KeyName(in.Key)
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
