package follow

import (
	"context"
	"errors"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
)

// recheckEvery is the minimum time between two rechecks of a group.
const recheckEvery = 10 * time.Second

var errNoRecheckBase = errors.New("the history was truncated and no snapshot is left")

// recheck reads the group's history again while its claims keep running, and resets the group if
// the history differs.
func (g *Group) recheck(ctx context.Context) {
	ctx = kafka.OnDelay(ctx, func(err error) { g.failed(recheckProblem, err) })
	var backoff kafka.Backoff
	same, err := g.reread(ctx)
	for err != nil && !errors.Is(err, errNoRecheckBase) && ctx.Err() == nil { // in doubt until read
		g.failed(recheckProblem, err)
		coordlog.BackOff(ctx, &backoff, err)
		same, err = g.reread(ctx)
	}
	g.problems.Clear(recheckProblem)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.recheckAfter = g.r.config.Clock.Now().Mono + recheckEvery
	g.log.Doubt(false)
	switch {
	case err != nil:
		g.listener.Emit(logrus.WarnLevel, event.Event{Kind: event.Trouble, Err: err, Text: "cannot read the group's history again: " + err.Error()})
	case same:
		g.listener.Emit(logrus.InfoLevel, event.Event{Kind: event.HistoryDiffers, Text: "the group's history is unchanged; the other member will recheck its own"})
	default:
		g.r.mu.Lock()
		g.r.forgetIndex()
		g.r.mu.Unlock()
		g.reset("the group's history differs from what was read before")
	}
}

func (g *Group) reread(ctx context.Context) (same bool, err error) {
	reader, unchanged := g.newReader(ctx, recheckProblem)
	defer reader.Close()
	f, err := g.findBase(ctx, reader, unchanged, g.r.position(), search.ToCheck)
	if err != nil {
		return false, err
	}
	check, from, err := g.beginRecheck(f)
	if check == nil {
		return err == nil, err
	}
	var reading coordlog.Decoder
	add := func(e *coordlog.Entry) {
		if string(e.Key) == g.name && e.Offset >= from {
			reading.Decode(e)
			g.mu.Lock()
			check.Add(&reading.Record, e.Value)
			g.mu.Unlock()
		}
	}
	if err := reader.Records(ctx, f.Trail(), from, add); err != nil {
		return false, err
	}
	if err := reader.ReadTo(ctx, g.r.position(), add); err != nil {
		return false, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	same, reached := check.Same()
	return same && reached, nil
}

// beginRecheck starts a recheck at the base that was found or, without one, at a point that this
// process remembers. It returns nil and no error if the group has been reset meanwhile.
func (g *Group) beginRecheck(f *baseSearch) (check *history.Recheck, from int64, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.live {
		return nil, 0, nil
	}
	if base, ok := f.scan().Base(); ok {
		return g.log.Recheck(base), base.From, nil
	}
	check, from, ok := g.log.RecheckFrom(f.Trail().From())
	if !ok {
		return nil, 0, errNoRecheckBase
	}
	return check, from, nil
}
