package follow

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

// keepScanned is the longest range of offsets whose records are kept in memory for the replay of
// the coordination topic. A longer one is fetched a second time.
const keepScanned = 4096

// baseSearch is the result of searching a range of the shard for a base.
type baseSearch struct {
	scan    *history.Scan
	from    int64            // the first offset of the range; the log's start if it holds no base
	seen    bool             // the range holds a record of the group
	oldest  *coordlog.Entry  // the timestamp of its first record; nil if it is empty
	kept    coordlog.Backlog // the group's records
	warned  error            // the last unusable snapshot that was logged
	repeats problems.Limiter
}

// findBase searches for a base below end, further and further back, down to the log's start.
func (g *Group) findBase(ctx context.Context, reader *coordlog.Reader, end int64) (*baseSearch, error) {
	if end <= 0 {
		return g.scan(ctx, reader, 0, 0)
	}
	var f *baseSearch
	var start, from int64
	now := time.Now()
	for _, ago := range history.Lookbacks() {
		err := reader.Retry(ctx, func() (err error) {
			start, from, err = reader.OffsetAt(ctx, now.Add(-ago), end)
			return err
		})
		if err != nil {
			return nil, err
		}
		if from == start {
			break
		}
		if f != nil && f.from == from {
			continue
		}
		if f, err = g.scan(ctx, reader, from, end); err != nil {
			return nil, err
		}
		if base, ok := f.scan.Base(); ok {
			if earlier := max(start, base.From-history.CheckpointReach); base.Partial && earlier < from {
				return g.scan(ctx, reader, earlier, end)
			}
			return f, nil
		}
	}
	return g.scan(ctx, reader, start, end)
}

// scan reads the records between two offsets.
func (g *Group) scan(ctx context.Context, reader *coordlog.Reader, from, end int64) (*baseSearch, error) {
	f := &baseSearch{scan: history.NewScan(reader.TopicID, from), from: from, kept: coordlog.Backlog{Overrun: end-from > keepScanned}}
	var reading coordlog.Decoder
	reader.SeekTo(from)
	return f, reader.ReadTo(ctx, end, func(e *coordlog.Entry) {
		g.r.observeTimestamp(e.Timestamp)
		if f.oldest == nil {
			f.oldest = &coordlog.Entry{Timestamp: e.Timestamp, BrokerTime: e.BrokerTime}
		}
		if string(e.Key) == g.name {
			reading.Decode(e)
			f.scan.Add(&reading.Record, e.Value)
			f.seen = f.seen || reading.Record.Kind != lease.KindProbe
			f.kept.Add(e)
		}
	})
}

// baseOf returns the base that was found. If there is none, a member waits for one.
func (g *Group) baseOf(ctx context.Context, reader *coordlog.Reader, f *baseSearch) (history.Base, error) {
	g.warnOfSnapshot(f)
	if base, ok := f.scan.Base(); ok && (base.CheckpointWait() == 0 || g.r.discovery != nil) {
		return base, nil
	}
	if g.r.discovery != nil {
		return history.Base{}, errors.Join(errNoBase, f.scan.Err())
	}
	explanation := fmt.Sprintf("the start of the group's history may have been deleted (%v starts at offset %d); %s",
		reader, f.from, f.explainWait(time.Now()))
	g.mu.Lock()
	g.listener.Emit(logrus.InfoLevel, event.Event{Kind: event.Trouble, Text: explanation})
	g.mu.Unlock()
	f.kept = coordlog.Backlog{Overrun: true} // the wait is long, so its records are not kept
	base, err := g.awaitBase(ctx, reader, f)
	if err != nil {
		return base, errors.Join(f.scan.Err(), fmt.Errorf("%s: %w", explanation, err))
	}
	return base, nil
}

// explainWait says what a member that found no base waits for, and why.
func (f *baseSearch) explainWait(now time.Time) string {
	if base, ok := f.scan.Base(); ok {
		return fmt.Sprintf("waiting up to %v for a running member to write a snapshot, because the last one "+
			"is from an older release and does not say what is paused", base.CheckpointWait())
	}
	var reason string
	switch {
	case f.seen:
		reason = "the group has records there but no usable snapshot"
	case f.oldest == nil:
		reason = "no record is left to show how old the deleted ones were"
	case !f.oldest.BrokerTime:
		reason = "the age of the deleted records is unknown without message.timestamp.type=LogAppendTime"
	case now.Sub(time.UnixMilli(f.oldest.Timestamp)) < history.OldEnough:
		reason = "the deleted records may be recent"
	default:
		return "the deleted records are too old to hold a lease, so the group starts without waiting"
	}
	return fmt.Sprintf("waiting for a running member to write a snapshot, or for %v (the longest lease) "+
		"of silence to prove that there is no such member, because %s", lease.MaxTTL, reason)
}

// warnOfSnapshot logs a snapshot that could not be used, at most once a minute for each cause.
func (g *Group) warnOfSnapshot(f *baseSearch) {
	if err := f.scan.Err(); err != nil && err != f.warned && f.repeats.Allow(problems.CauseOf(err), time.Now()) {
		f.warned = err
		g.mu.Lock()
		defer g.mu.Unlock()
		g.listener.Emit(logrus.WarnLevel, event.Event{Kind: event.Trouble, Err: err, Text: err.Error()})
	}
}

// awaitBase keeps reading, probes for a snapshot, and writes a Base when that is safe
// (docs/contributing/protocol.md §7).
func (g *Group) awaitBase(ctx context.Context, reader *coordlog.Reader, f *baseSearch) (history.Base, error) {
	g.r.startPolling()
	c := g.r.config
	p := c.Client.NewProducer(c.Topic, g.r.shard)
	defer p.Close()
	b := history.NewBaseWaiter(reader.TopicID, f.scan, reader.Position()-1, f.seen, rand.Uint64(), c.Clock.Mono())
	if f.oldest != nil {
		b.Oldest(f.oldest.Timestamp, f.oldest.BrokerTime)
	}
	var reading coordlog.Decoder
	add := func(e *coordlog.Entry) {
		if string(e.Key) == g.name {
			reading.Decode(e)
			b.Add(&reading.Record, e.Value, c.Clock.Mono())
		}
	}
	for {
		records, wake := b.Tick(c.Clock.Mono(), g.r.tokenBase())
		if err := g.appendAll(ctx, p, records); err != nil {
			return history.Base{}, err
		}
		if err := reader.Retry(ctx, func() error {
			return reader.Poll(ctx, min(c.Clock.Until(wake)+time.Millisecond, coordlog.PollWait), add)
		}); err != nil {
			return history.Base{}, err
		}
		g.problems.Clear(replayProblem)
		g.warnOfSnapshot(f)
		b.Read(reader.Position()-1, c.Clock.Mono())
		if base, ok := b.Base(); ok {
			return base, nil
		}
	}
}

// appendAll tries once to append each record. It returns only errors that a retry cannot fix.
func (g *Group) appendAll(ctx context.Context, p *kafka.Producer, records []lease.Record) error {
	for i := range records {
		_, err := p.Append(ctx, []kafka.Message{coordlog.NewMessage(g.name, wire.AppendRecord(nil, &records[i]))})
		switch {
		case err == nil:
			g.problems.Clear(probeProblem)
		case ctx.Err() != nil:
			return ctx.Err()
		case kafka.Unauthorized(err):
			return err
		default:
			g.failed(probeProblem, err)
		}
	}
	return nil
}
