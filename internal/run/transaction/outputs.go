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

// unavailableFor is how long an entry waits when the partition of an output is unavailable.
const unavailableFor = time.Second

// writing is the step WriteOutputs of one transaction. It writes in chunks, for as long as txn.Sizer allows.
type writing struct {
	c       *Committer
	records []*kafka.Record // the next chunk
	bytes   int             // of that chunk
	bundles []*output.Entry // whose last records are in that chunk

	// largest is the entry with the most bytes in the chunk that was filled last, if it has most of them.
	largest      *output.Entry
	largestBytes int

	acknowledged bool // some chunk has been written
	silent       bool // the first chunk has failed, and was too small to explain a long wait
}

// writeOutputs writes the outputs of t. It takes the entries that it does not get to out of t, and hands
// them back. If some outputs are to blame for a failure, it sets the outcome of their entries and returns
// errStartAgain.
func (c *Committer) writeOutputs(ctx context.Context, t *transaction) error {
	limited, cancel := context.WithTimeout(ctx, txn.WriteLimit(c.timeout))
	defer cancel()
	w := writing{c: c, records: c.chunk}
	err := w.writeAll(limited, t)
	c.chunk = w.records
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil, errors.Is(err, errClaimEnded), errors.Is(err, errStartAgain):
		return err
	case t.blame() || w.blameSlow(t, err):
		return errStartAgain
	}
	return err
}

// writeAll writes the parts of t, and then its extensions. It sends a chunk that is not full only if there is
// nothing to add to it.
func (w *writing) writeAll(ctx context.Context, t *transaction) error {
	parts := t.parts
	t.parts = nil
	for ; len(parts) > 0 || len(w.records) > 0; parts = w.extension(ctx, t) {
		if len(parts) == 0 {
			if err := w.flush(ctx); err != nil {
				return err
			}
		} else if all, err := w.write(ctx, t, parts); !all {
			return err
		}
	}
	return nil
}

// write is writeParts, and adds what it has begun to t. It reports whether it has completed all parts.
func (w *writing) write(ctx context.Context, t *transaction, parts []*part) (all bool, err error) {
	// Those that have waited longest go first, in case there is no time for all.
	slices.SortStableFunc(parts, func(a, b *part) int { return a.input.refreshAt.Compare(b.input.refreshAt) })
	completed, begun, err := w.writeParts(ctx, parts)
	if completed == len(parts) {
		t.join(parts)
		return true, nil
	}
	parts, shortened := cut(parts, completed, begun)
	if err == nil && shortened != nil && !shortened.cover(t.mark, w.c.metadataSize) {
		err = errStartAgain // the checkpoint has no room for the messages that were written in time
	}
	t.join(parts)
	return false, err
}

// writeParts writes all chunks but the last. It returns where it has stopped: the number of parts that it has
// completed, and that of the entries of the next one that it has begun.
func (w *writing) writeParts(ctx context.Context, parts []*part) (completed, begun int, err error) {
	sizer := &w.c.sizer
	for i, p := range parts {
		for j, e := range p.entries {
			size := 0
			e.Open()
			for k := range e.Records {
				e.Records[k].Err = nil // of an earlier refusal
				size += e.Records[k].MaxSize()
			}
			if size > 0 && w.bytes > 0 && w.bytes+size > sizer.Chunk() {
				if err := w.flush(ctx); err != nil || !sizer.MayAdd(size, w.elapsed()) {
					return i, j, err
				}
			}
			if err := w.add(ctx, e, size); err != nil {
				return i, j + 1, err
			}
			if e.Bundled() != nil {
				w.bundles = append(w.bundles, e)
			}
		}
	}
	return len(parts), 0, nil
}

// add adds the records of an entry to the chunk. If they need several chunks, it writes all but the last.
func (w *writing) add(ctx context.Context, e *output.Entry, size int) error {
	if w.bytes == 0 || size > w.largestBytes {
		w.largest, w.largestBytes = e, size
	}
	if size <= w.c.sizer.Chunk() {
		for i := range e.Records {
			w.records = append(w.records, &e.Records[i])
		}
		w.bytes += size
		return nil
	}
	progress := txn.Progress{Total: size, Began: w.elapsed()}
	for i := range e.Records {
		r := &e.Records[i]
		if w.bytes > 0 && w.bytes+r.MaxSize() > w.c.sizer.Chunk() {
			progress.Written += w.bytes
			if err := w.flush(ctx); err != nil {
				return err
			}
			if progress.Elapsed = w.elapsed(); progress.TooSlow(w.c.timeout) {
				return fmt.Errorf("%w: %d of %d bytes took %v", output.ErrTooSlow, progress.Written, size, (progress.Elapsed - progress.Began).Round(time.Second))
			}
			if e.Dropped() {
				return errClaimEnded
			}
		}
		w.records, w.bytes = append(w.records, r), w.bytes+r.MaxSize()
	}
	return nil
}

// flush writes the chunk.
func (w *writing) flush(ctx context.Context) error {
	if len(w.records) == 0 {
		return nil
	}
	c := w.c
	began := time.Now().Add(c.producer.Throttle())
	err := c.producer.Write(ctx, w.records)
	if err == nil || ctx.Err() != nil {
		size := c.producer.LastWrite()
		chunk := txn.Chunk{Written: err == nil, Bytes: w.bytes, Took: time.Since(began), Rounds: size.Rounds, Capacity: size.Capacity}
		c.sizer.Wrote(chunk, time.Since(c.started))
	}
	if w.largestBytes < max(w.bytes/2, txn.MinSlowBytes) {
		w.largest = nil
	}
	w.silent = err != nil && !w.acknowledged && w.bytes <= txn.MaxSilentBytes
	if err == nil {
		w.acknowledged = true
		for _, e := range w.bundles {
			e.Close()
		}
	}
	clear(w.records)
	w.records, w.bundles, w.bytes = w.records[:0], w.bundles[:0], 0
	return err
}

// elapsed returns the age that the transaction will have when it may write again.
func (w *writing) elapsed() time.Duration { return time.Since(w.c.began) + w.c.producer.Throttle() }

// cut keeps the given number of parts, and that many entries of the next. It hands back the other entries.
// It also returns the part that has kept only some of its entries, if any.
func cut(all []*part, parts, entries int) (kept []*part, shortened *part) {
	if p := all[parts]; entries > 0 {
		if rest := p.entries[entries:]; len(rest) > 0 {
			p.input.source.outbox.Settle(rest)
			p.entries, shortened = p.entries[:entries], p
		}
		parts++
	}
	settleAll(all[parts:], output.Again, nil)
	return all[:parts], shortened
}

// blame sets the outcome of the entries that have a record with an error, and reports whether there are any.
func (t *transaction) blame() (found bool) {
	for _, p := range t.parts {
		p.unpack()
		for _, e := range p.entries {
			if e.Judge(0, unavailableFor); e.Err != nil {
				e.Blamed, found = true, true
			}
		}
	}
	return found
}
