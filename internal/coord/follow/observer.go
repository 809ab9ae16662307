package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// errNoBase means that an observer, which cannot request a snapshot, has nowhere to start replaying
// the coordination topic.
var errNoBase = errors.New("the group's history was truncated and no snapshot is left; running members write one every ten minutes")

// maxConcurrentReplays limits an observer's memory use: each search or replay holds a fetch response and
// the records that it has found.
const maxConcurrentReplays = 4

// maxObservedGroups limits the groups that an observer follows in one shard.
const maxObservedGroups = 1024

// discovery finds and replays the groups of a shard for an observer. The rationalizer then keeps
// them up to date.
type discovery struct {
	r        *rationalizer
	slots    chan struct{} // a semaphore for replays, shared by all shards
	kick     chan struct{}
	ready    chan struct{} // closed when the initial groups are replayed or found unreadable
	searched bool          // a search has completed

	admitting   sync.Mutex        // held by admit, so that each group has one reference
	missedJoins atomic.Bool       // the shard was truncated, or a group did not fit
	overflowed  atomic.Bool       // a group did not fit since the last makeRoom
	problems    problems.Problems // only limits the rate of warnings

	mu        sync.Mutex
	searching bool     // a search is due
	todo      []*Group // groups waiting for a replay
}

// Observe follows every group of every shard, and waits until their existing records are replayed.
// An observer never writes. It must not call Acquire.
func (f *Follower) Observe(ctx context.Context) error {
	slots := make(chan struct{}, maxConcurrentReplays)
	discoveries := make([]*discovery, lease.Shards)
	var progress coordlog.Relay
	defer progress.Add(coordlog.LogProgress(ctx, func(text string) { f.config.Logger.Info(nil, "marshal: "+text) }))()
	f.mu.Lock()
	for s := range discoveries {
		r := newRationalizer(f, int32(s))
		d := &discovery{r: r, slots: slots, kick: make(chan struct{}, 1), ready: make(chan struct{})}
		r.discovery, discoveries[s], f.shards[r.shard] = d, d, r
		f.background(r.run)
		f.background(func(ctx context.Context) { d.run(progress.Attach(ctx)) })
	}
	f.mu.Unlock()
	for _, d := range discoveries {
		select {
		case <-d.ready:
		case <-ctx.Done():
			return progress.Explain(d.timeoutError(ctx))
		}
	}
	return nil
}

// timeoutError explains why the shard is not replayed yet.
func (d *discovery) timeoutError(ctx context.Context) error {
	if err := d.r.awaitPosition(ctx); err != nil {
		return err
	}
	causes := append([]error{ctx.Err()}, d.r.config.Logger.Problems.Lasting(time.Now())...)
	return fmt.Errorf("shard %d of topic %s is not replayed yet: %w", d.r.shard, d.r.config.Topic, errors.Join(causes...))
}

// run performs the requested searches and replays until ctx is done.
func (d *discovery) run(ctx context.Context) {
	ctx = kafka.OnDelay(ctx, d.failed)
	var backoff kafka.Backoff
	for ctx.Err() == nil {
		searching, g := d.take()
		switch {
		case searching:
			err := d.find(ctx)
			d.searched = d.searched || err == nil
			if err != nil && ctx.Err() == nil {
				d.failed(err)
				coordlog.BackOff(ctx, &backoff, err)
				d.search()
			}
		case g != nil:
			d.replay(ctx, g)
		case d.overflowed.Swap(false):
			d.makeRoom()
			d.markReady()
		default:
			d.markReady()
			select {
			case <-d.kick:
			case <-ctx.Done():
			}
		}
	}
}

// failed records a failed attempt to search the shard.
func (d *discovery) failed(err error) {
	d.r.config.Logger.WarnIfLasting(fmt.Sprint("search", d.r.shard), d.r.fields(), "marshal: cannot look for groups in the coordination topic: "+err.Error())
}

// markReady closes ready if a search has completed.
func (d *discovery) markReady() {
	select {
	case <-d.ready:
	default:
		if d.searched {
			close(d.ready)
		}
	}
}

// take returns the next task.
func (d *discovery) take() (searching bool, g *Group) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.searching {
		d.searching = false
		return true, nil
	}
	if len(d.todo) > 0 {
		g = d.todo[0]
		d.todo = d.todo[1:]
	}
	return false, g
}

// search requests a search for groups, after the rationalizer has located a new log.
func (d *discovery) search() {
	d.mu.Lock()
	d.searching = true
	d.mu.Unlock()
	clock.Notify(d.kick)
}

// add requests a replay of g. It may be called with any lock held.
func (d *discovery) add(g *Group) {
	d.mu.Lock()
	if !slices.Contains(d.todo, g) {
		d.todo = append(d.todo, g)
	}
	d.mu.Unlock()
	clock.Notify(d.kick)
}

// discover requests a replay if e shows a group that is not followed yet. It may be called with
// group locks held.
func (d *discovery) discover(e *coordlog.Entry, reading *coordlog.Decoder) {
	if len(e.Key) > lease.MaxLabel {
		return
	}
	reading.Decode(e)
	if d.showsGroup(reading.Record.Kind) {
		if g := d.admit(string(e.Key)); g != nil {
			d.add(g)
		}
	}
}

// wants reports whether a name can be that of a group in the shard, and is not followed yet.
func (d *discovery) wants(name string) bool {
	d.r.mu.Lock()
	defer d.r.mu.Unlock()
	return d.r.groups[name] == nil && name != "" && utf8.ValidString(name) && lease.ShardOf(name) == d.r.shard
}

// admit starts to follow a group. It returns nil if the group is not wanted or does not fit.
func (d *discovery) admit(name string) *Group {
	d.admitting.Lock()
	defer d.admitting.Unlock()
	if !d.wants(name) {
		return nil
	}
	d.r.mu.Lock()
	full := len(d.r.groups) >= maxObservedGroups
	d.r.mu.Unlock()
	if full {
		d.overflow()
		return nil
	}
	return d.r.group(name)
}

// overflow notes that a group did not fit.
func (d *discovery) overflow() {
	d.missedJoins.Store(true)
	d.overflowed.Store(true)
	clock.Notify(d.kick)
}

// showsGroup reports whether a record of this kind is evidence that its key is a group ID.
func (d *discovery) showsGroup(kind lease.Kind) bool {
	switch kind {
	case lease.Foreign, lease.KindProbe:
		return false
	case lease.KindJoin, lease.KindBase:
		return true
	}
	return d.missedJoins.Load()
}

// makeRoom forgets the groups that have been inactive longest, up to an eighth of the limit. A
// group that was forgotten or did not fit is discovered by its next record.
func (d *discovery) makeRoom() {
	now := time.Now()
	if d.problems.Remind("full", nil, now) {
		d.r.config.Logger.Warn(d.r.fields(), fmt.Sprintf(
			"marshal: more than %d groups use this partition of the coordination topic; State leaves some out, inactive ones first", maxObservedGroups))
	}
	inactive := map[*Group]int64{}
	for _, g := range d.r.allGroups() {
		if last, active := g.activity(now); !active {
			inactive[g] = last
		}
	}
	oldest := slices.SortedFunc(maps.Keys(inactive), func(a, b *Group) int { return cmp.Compare(inactive[a], inactive[b]) })
	for _, g := range oldest[:min(len(oldest), maxObservedGroups/8)] {
		d.r.releaseGroup(g)
	}
}

// activity returns the offset of the group's last record, and whether a member may be running.
func (g *Group) activity(now time.Time) (last int64, active bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.live {
		return -1, g.unreadable == ""
	}
	for i := range g.log.World().Instances() {
		active = active || !i.Overdue(now)
	}
	return g.log.World().Last(), active
}

// retry requests another replay of an unreadable group if e may be a base. The caller holds g.mu.
func (d *discovery) retry(g *Group, e *coordlog.Entry) {
	g.reading.Decode(e)
	if k := g.reading.Record.Kind; k == lease.KindSnapshot || k == lease.KindBase {
		d.add(g)
	}
}

// replay replays a group, or records why it is unreadable.
func (d *discovery) replay(ctx context.Context, g *Group) {
	select {
	case d.slots <- struct{}{}:
		defer func() { <-d.slots }()
	case <-ctx.Done():
		return
	}
	if err := g.EnsureLive(ctx); err != nil && ctx.Err() == nil {
		d.giveUp(g, err)
	}
}

// giveUp marks a group as unreadable until it has a new base.
func (d *discovery) giveUp(g *Group, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unreadable = err.Error()
	backlog := g.backlog
	g.collecting, g.backlog = false, coordlog.Backlog{}
	for i := range backlog.Entries { // a base may have arrived meanwhile
		d.retry(g, &backlog.Entries[i])
	}
	if backlog.Overrun { // or may have been dropped
		d.add(g)
	}
}

// stopIfOutdated marks the group unreadable if the records just applied include one of a newer
// version. The caller holds g.mu.
func (g *Group) stopIfOutdated() {
	if slices.ContainsFunc(g.events, func(e lease.Event) bool { return e.Kind == lease.Newer }) {
		err := sentinel.ErrUpgradeNeeded
		g.live, g.unreadable = false, err.Error()
		g.listener.Emit(logrus.WarnLevel, event.Event{Kind: event.UpgradeNeeded, Err: err, Text: strings.TrimPrefix(err.Error(), "marshal: ")})
	}
}
