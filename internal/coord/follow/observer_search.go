package follow

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/search"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// electionTime is how long an observer's search may fail before the rationalizer starts polling. From then on,
// each group that is still missing costs a reading of its own.
const electionTime = 10 * time.Second

// find discovers and replays the groups that are not followed yet, in one search of the shard. The
// rationalizer starts polling afterwards, so that it has not passed any of their later records.
func (d *discovery) find(ctx context.Context) error {
	defer d.r.startPolling()
	select {
	case d.slots <- struct{}{}:
		defer func() { <-d.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for _, g := range d.r.allGroups() { // one that was unreadable in an earlier log may not be now
		d.add(g)
	}
	reader, unchanged := d.r.newReader()
	reader.OnRetry = func(err error, failing time.Duration) error {
		d.failed(err)
		if failing > electionTime {
			d.r.startPolling() // it notices if the log has changed
		}
		return unchanged()
	}
	defer reader.Close()
	s, err := reader.NewSearch(ctx, search.Options{End: d.r.position(), Purpose: search.ToShow, Wants: d.wants, MaxGroups: maxObservedGroups})
	if err != nil {
		return err
	}
	defer d.r.learnFrom(s, unchanged)()
	d.missedJoins.Store(s.Left() < s.End())
	err = reader.Search(ctx, s, func(t *search.Trail) error { return d.follow(ctx, reader, unchanged, t, s.End()) })
	if s.Overflowed() {
		d.overflow()
	}
	if err = cmp.Or(err, unchanged()); err != nil || s.End() == 0 {
		return err
	}
	_, end, err := reader.Bounds(ctx)
	if err != nil {
		return err
	}
	return d.r.catchUp(ctx, reader, end, unchanged) // until then, running members can look overdue
}

// follow replays the group of a trail whose search began at end, or records why it is unreadable.
func (d *discovery) follow(ctx context.Context, reader *coordlog.Reader, unchanged func() error, t *search.Trail, end int64) error {
	base, err := observedBase(t)
	if base.From == 0 && !d.trailShowsGroup(t) {
		return nil
	}
	g := d.admit(t.Name())
	if g == nil {
		return nil
	}
	if err == nil {
		err = g.replayFrom(ctx, reader, unchanged, base, t, end)
	}
	if errors.Is(err, errNoBase) || errors.Is(err, sentinel.ErrUpgradeNeeded) {
		d.giveUp(g, err)
		if d.r.position() > end { // a base may have gone by
			d.add(g)
		}
		return nil
	}
	return err
}

func (d *discovery) trailShowsGroup(t *search.Trail) bool {
	var reading coordlog.Decoder
	for e := range t.Kept(0) {
		reading.Decode(e)
		if d.showsGroup(reading.Record.Kind) {
			return true
		}
	}
	return false
}

// observedBase returns the base of a trail to an observer, which cannot ask for a better one.
func observedBase(t *search.Trail) (history.Base, error) {
	if base, ok := t.Scan().Base(); ok {
		return base, nil
	}
	return history.Base{}, errors.Join(errNoBase, t.Scan().Err())
}
