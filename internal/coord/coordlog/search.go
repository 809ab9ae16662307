package coordlog

import (
	"context"
	"errors"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

// tokenTimeout limits the wait for a group's coordinator, because reading the shard gives the same answer.
const tokenTimeout = 10 * time.Second

// NewSearch returns a search of the shard below o.End. It fills in TopicID, Decoder, Start and Likely.
func (r *Reader) NewSearch(ctx context.Context, o search.Options) (s *search.Search, err error) {
	if o.End > 0 {
		err = r.Retry(ctx, func() (err error) {
			o.Start, o.Likely, err = r.OffsetAt(ctx, time.Now().Add(-history.UsualBaseAge), o.End)
			return err
		})
	}
	o.TopicID, o.Decoder = r.TopicID, new(wire.Decoder)
	o.Known = append(r.takeShared(ctx), o.Known...)
	return search.New(o), err
}

// Search carries out a search, and passes each complete trail to each, which may use the reader. It leaves
// the reader at the search's End.
func (r *Reader) Search(ctx context.Context, s *search.Search, each func(*search.Trail) error) error {
	for window, more := s.Next(); more; window, more = s.Next() {
		err := r.ReadSpan(ctx, window, s.Left(), s.Add)
		if moved, ok := errors.AsType[*StartMovedError](err); ok {
			s.Truncated(moved.Start)
			continue
		} else if err != nil {
			return err
		}
		for _, t := range s.Advance() {
			if err := r.rescan(ctx, t); err != nil {
				return err
			}
			if err := each(t); err != nil {
				return err
			}
		}
	}
	r.SeekTo(s.End())
	return nil
}

func (r *Reader) rescan(ctx context.Context, t *search.Trail) error {
	if !t.NeedsRescan() {
		return nil
	}
	var reading Decoder
	scan := t.Rescan()
	return r.Records(ctx, t, t.From(), func(e *Entry) {
		reading.Decode(e)
		scan.Add(&reading.Record, e.Value)
	})
}

// SearchGroup carries out the search for one group. If that has relied on an index, it calls latestToken for
// the largest fencing token in the group's Kafka offsets. Unless the records found explain that token, it
// reads what was skipped.
func (r *Reader) SearchGroup(ctx context.Context, s *search.Search, latestToken func(context.Context) (int64, error)) error {
	ignore := func(*search.Trail) error { return nil }
	if err := r.Search(ctx, s, ignore); err != nil || len(s.Skipped()) == 0 {
		return err
	}
	soon, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	if token, err := latestToken(soon); err == nil && token <= s.MaxToken() {
		return nil
	}
	hidden, err := r.hasRecords(ctx, s.Trail().Name(), s.Skipped())
	if err != nil {
		return err
	}
	if hidden {
		s.Distrust()
	}
	return r.Search(ctx, s, ignore)
}

// hasRecords reports whether any of the spans holds a record of a group.
func (r *Reader) hasRecords(ctx context.Context, group string, spans []lease.Span) (found bool, err error) {
	var reading Decoder
	err = r.readSpans(ctx, spans, func(e *Entry) {
		if !found && string(e.Key) == group {
			reading.Decode(e)
			found = reading.Record.Kind != lease.KindProbe
		}
	})
	if _, moved := errors.AsType[*StartMovedError](err); moved { // the records found so far are gone too
		return true, nil
	}
	return found, err
}

// Records passes a trail's messages from an offset on to each, in order. It reads those again that did not
// fit in memory, and then returns to its position.
func (r *Reader) Records(ctx context.Context, t *search.Trail, from int64, each func(*Entry)) error {
	for e := range t.Kept(from) {
		each(e)
	}
	defer r.SeekTo(r.next)
	return r.readSpans(ctx, t.Unkept(from), func(e *Entry) {
		if string(e.Key) == t.Name() && !t.Voids(e.Offset) {
			each(e)
		}
	})
}

func (r *Reader) readSpans(ctx context.Context, spans []lease.Span, each func(*Entry)) error {
	var left int64
	for _, span := range spans {
		left += span.To - span.From
	}
	for _, span := range spans {
		if err := r.ReadSpan(ctx, span, left, each); err != nil {
			return err
		}
		left -= span.To - span.From
	}
	return nil
}

// ReadSpan reads a range, asks for little more than that, and reports its progress. left is the most that the
// caller still has to read, including the range.
func (r *Reader) ReadSpan(ctx context.Context, span lease.Span, left int64, each func(*Entry)) error {
	for r.SeekTo(span.From); r.next < span.To; {
		if err := r.Step(ctx, span.To, left-(r.next-span.From), each); err != nil {
			return err
		}
	}
	return nil
}

// Step is ReadSpan for one response, from the reader's position on.
func (r *Reader) Step(ctx context.Context, to, left int64, each func(*Entry)) error {
	from := r.next
	r.fetchLimit = r.sizes.estimate(to - from)
	err := r.Advance(ctx, to, each)
	r.fetchLimit = 0
	progress := r.progress(left - (r.next - from))
	if err == nil {
		reportProgress(ctx, progress)
	} else if errors.Is(err, context.Canceled) && context.Cause(ctx) == context.DeadlineExceeded && progress.long() {
		err = context.DeadlineExceeded // the caller has a timer of its own
	}
	return progress.explain(err)
}
