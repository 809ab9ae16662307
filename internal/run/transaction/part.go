package transaction

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// heldFor is how long an entry waits if it cannot be part of a transaction yet.
const heldFor = 200 * time.Millisecond

// part is what one input adds to a transaction.
type part struct {
	input   *input
	entries []*output.Entry
	earlier *part // of the same input and transaction, if this one extends it
	begun   int   // how many of the entries writeParts has begun to write

	finished progress.Set    // what the partition's buffer regards as finished
	progress progress.Set    // what the checkpoint will cover
	offset   kafka.Committed // the checkpoint
}

// take returns the transactions of a round. The first has the usual entries. Keys whose outputs have made a
// transaction fail get a second one, so that another failure does not abort the others. A third may be a
// long one for a single message.
func (c *Committer) take(inputs map[*fetch.Partition]*input) []*transaction {
	now := time.Now()
	var usuals, suspects, long partSet
	for _, s := range c.servedSources() {
		entries := s.outbox.Take(maxBytes, availableIn(inputs))
		entries, slow := s.withoutSlow(entries, len(long.parts) == 0)
		if slow != nil {
			long.of(inputs[slow.Input.Buffer]).entries = []*output.Entry{slow}
		}
		blamed := map[uint64]bool{}
		for _, e := range entries {
			if e.Blamed {
				blamed[e.Sequence] = true
			}
		}
		for len(entries) > 0 {
			first, n := entries[0], 1
			for n < len(entries) && entries[n].Input == first.Input && blamed[entries[n].Sequence] == blamed[first.Sequence] {
				n++
			}
			set := &usuals
			if blamed[first.Sequence] {
				set = &suspects
			}
			p := set.of(inputs[first.Input.Buffer])
			p.entries, entries = append(p.entries, entries[:n]...), entries[n:]
		}
	}
	for _, in := range inputs {
		if in.available(now) && !now.Before(in.refreshAt) {
			usuals.of(in)
		}
	}
	transactions := []*transaction{{parts: usuals.parts, extendFrom: inputs}, {parts: suspects.parts}, {parts: long.parts, long: true}}
	return slices.DeleteFunc(transactions, func(t *transaction) bool { return len(t.parts) == 0 })
}

func (c *Committer) servedSources() []*Source {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.sources)
}

// available reports whether the input, which may be nil, can be part of a transaction.
func (in *input) available(now time.Time) bool {
	return in != nil && in.unknown == nil && !now.Before(in.refusedTo)
}

// availableIn returns the filter for Outbox.Take.
func availableIn(inputs map[*fetch.Partition]*input) func(*output.Input) bool {
	now := time.Now()
	return func(in *output.Input) bool { return inputs[in.Buffer].available(now) }
}

// partSet collects at most one part for each input.
type partSet struct {
	parts   []*part
	byInput map[*input]*part
}

func (s *partSet) of(in *input) *part {
	if s.byInput == nil {
		s.byInput = map[*input]*part{}
	}
	if s.byInput[in] == nil {
		s.byInput[in] = &part{input: in}
		s.parts = append(s.parts, s.byInput[in])
	}
	return s.byInput[in]
}

// plan works out the checkpoint of each part, and settles the entries that need not or cannot be written.
// It returns the parts that have something to commit.
func (c *Committer) plan(ctx context.Context, parts []*part, mark progress.Mark) []*part {
	for _, p := range parts {
		p.finished = p.input.Buffer.ForCheckpoint()
	}
	return slices.DeleteFunc(c.verify(ctx, parts), func(p *part) bool { return !p.plan(mark, c.metadataSize) })
}

// verify removes from the inputs' checkpoints what an election has truncated, since the outputs of
// messages that they cover are dropped. It leaves out the parts whose leader does not answer.
func (c *Committer) verify(ctx context.Context, parts []*part) (verified []*part) {
	var doubted []*part
	var queries []kafka.FetchPart
	for _, p := range parts {
		if in := p.input; in.committed.Doubted(p.finished.Next, p.finished.LeaderEpoch) {
			// A partition that is full or paused does not fetch, so its epoch may be one that the leader rejects.
			leader, _ := c.config.Client.Leader(in.Key.Topic, in.Key.Partition)
			current := max(leader.LeaderEpoch, p.finished.LeaderEpoch)
			doubted = append(doubted, p)
			queries = append(queries, kafka.FetchPart{
				Topic: in.Key.Topic, Partition: in.Key.Partition, LeaderEpoch: current, LastEpoch: in.committed.LeaderEpoch,
			})
		} else {
			verified = append(verified, p)
		}
	}
	if len(doubted) == 0 {
		return verified
	}
	ctx, cancel := context.WithTimeout(ctx, kafka.IOLimit)
	defer cancel()
	for i, end := range c.config.Client.EpochEnds(ctx, queries) {
		p := doubted[i]
		if end.Err != nil {
			p.input.refusedTo = time.Now().Add(time.Second)
			p.settle(output.Again, fmt.Errorf("cannot check whether the partition was truncated: %w", end.Err))
			continue
		}
		end.Asked = p.finished.LeaderEpoch // what the partition has fetched is no newer
		p.input.committed = progress.Checkpoint.Confirm(p.input.committed, end.EpochEnd)
		verified = append(verified, p)
	}
	return verified
}

// plan works out the checkpoint of p, and settles the entries that need not or cannot be written. It reports
// whether there is anything to commit.
func (p *part) plan(mark progress.Mark, metadataSize int) bool {
	in := p.input
	ended := in.Ctx.Err() != nil
	if slices.ContainsFunc(p.entries, func(e *output.Entry) bool {
		return e.Unpacked() || slices.ContainsFunc(e.Bundled(), in.committed.Covers)
	}) {
		p.unpack()
	}
	p.settleIf(func(e *output.Entry) bool {
		if !e.Replay && in.committed.Covers(e.Offset) { // it was delivered again, but has its outputs
			e.Outcome = output.Finished
			return true
		}
		return ended || e.Dropped()
	})
	if !p.cover(mark, metadataSize) {
		p.holdUncovered()
	}
	return len(p.entries) > 0 || !ended && !time.Now().Before(in.refreshAt)
}

// cover makes the checkpoint for the entries of p, and reports whether it has room for all of them.
func (p *part) cover(mark progress.Mark, metadataSize int) bool {
	messages := 0
	for _, e := range p.entries {
		messages += max(len(e.Bundled()), 1)
	}
	offsets := make([]int64, 0, messages)
	for _, e := range p.entries {
		if bundled := e.Bundled(); bundled != nil {
			offsets = append(offsets, bundled...)
		} else if !e.Replay {
			offsets = append(offsets, e.Offset)
		}
	}
	slices.Sort(offsets)
	in, wanted := p.input, p.finished.With(offsets)
	kept := in.committed
	if p.earlier != nil { // its outputs are written
		kept = p.earlier.progress
	}
	p.progress = progress.Fit(kept, wanted, txn.Capacity(metadataSize))
	checkpoint := txn.Checkpoint{Set: p.progress, TopicID: in.TopicID, Mark: mark}
	p.offset = kafka.Committed{Topic: in.Key.Topic, Partition: in.Key.Partition, Offset: checkpoint.Next, Metadata: checkpoint.Metadata()}
	return p.progress.Includes(wanted)
}

// holdUncovered hands back the entries that the checkpoint has no room for, and the later ones of their keys.
// The partition's horizon prevents that, unless the brokers accept less metadata than it had assumed.
func (p *part) holdUncovered() {
	held := map[uint64]bool{}
	p.unpack()
	p.settleIf(func(e *output.Entry) bool {
		// A key's offsets ascend and Fit takes the lowest, so only an entry of a dead-letter replay
		// could overtake a held one.
		if e.Replay && !held[e.Sequence] || !e.Replay && p.progress.Covers(e.Offset) {
			return false
		}
		held[e.Sequence] = true
		e.Outcome, e.Err, e.RetryIn = output.Again, output.ErrNoRoom, heldFor
		return true
	})
}

// withoutBlamed hands back the entries that have an error, and the later ones of their keys. It returns the
// parts that have others left.
func withoutBlamed(parts []*part) []*part {
	return slices.DeleteFunc(parts, func(p *part) bool {
		blamed := map[uint64]bool{}
		p.settleIf(func(e *output.Entry) bool {
			if e.Err != nil {
				blamed[e.Sequence] = true
			}
			return blamed[e.Sequence]
		})
		return len(p.entries) == 0
	})
}

// unpack gives each message an entry of its own. It must precede any decision that may differ between them.
func (p *part) unpack() {
	if len(p.entries) > 0 { // or its Source may have no outbox yet
		p.entries = p.input.source.outbox.Unpack(p.entries)
	}
}

// settleIf hands back the entries for which decide, which sets their outcome, returns true.
func (p *part) settleIf(decide func(*output.Entry) bool) {
	var decided []*output.Entry
	p.entries = slices.DeleteFunc(p.entries, func(e *output.Entry) bool {
		if !decide(e) {
			return false
		}
		decided = append(decided, e)
		return true
	})
	if len(decided) > 0 {
		p.input.source.outbox.Settle(decided)
	}
}

// settle hands all entries back. Those that have an error of their own keep it.
func (p *part) settle(outcome output.Outcome, err error) {
	for _, e := range p.entries {
		if e.Err == nil {
			e.Outcome, e.Err = outcome, err
		}
	}
	if p.input.unknown == p {
		p.input.unknown = nil
	}
	if len(p.entries) > 0 {
		p.input.source.outbox.Settle(p.entries)
	}
}

// finish records that the part has been committed.
func (p *part) finish() {
	p.input.committed, p.input.refreshAt = p.progress, time.Now().Add(txn.RefreshEvery)
	p.settle(output.Finished, nil)
}

func settleAll(parts []*part, outcome output.Outcome, err error) {
	for _, p := range parts {
		p.settle(outcome, err)
	}
}

// offsetsOf returns the checkpoints of parts, which it sorts so that each topic's are together.
func offsetsOf(parts []*part) []kafka.Committed {
	slices.SortFunc(parts, func(a, b *part) int {
		return cmp.Or(cmp.Compare(a.offset.Topic, b.offset.Topic), cmp.Compare(a.offset.Partition, b.offset.Partition))
	})
	offsets := make([]kafka.Committed, len(parts))
	for i, p := range parts {
		offsets[i] = p.offset
	}
	return offsets
}
