package diagnose

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// Backlog describes one partition that is late, or several that are late for one reason.
type Backlog struct {
	Partitions int
	Lag        int64
	Age        time.Duration // of the oldest uncommitted message; not positive if unknown
	Highest    *Partition    // the one with the highest lag
	NewOwner   *Partition    // the same among those whose owners may keep exiting, if any
	Queued     bool          // some messages are postponed, and others wait for a free handler
}

func (p Partition) backlog() Backlog {
	b := Backlog{Partitions: 1, Lag: p.Lag(), Age: p.Age, Highest: &p}
	if p.NewOwner {
		b.NewOwner = &p
	}
	return b
}

// progress judges a partition by its offsets alone, if no condition accounts for its lag. queued says that
// some messages are postponed, which holds the committed offset back, and others wait for a free handler.
func (g *Group) progress(p Partition, owner *Member, queued bool) *Finding {
	if !p.Late {
		return nil
	}
	f := &Finding{Code: Stuck, Severity: Error, Case: g.limitOnWorkers(p, owner), Backlog: p.backlog()}
	if g.slow != owner {
		f.Peer = g.slow
	}
	// An owner reports a wait that is unusual for its application, at the latest after MaxStall.
	const limit = extension.MaxStall + Patience
	working, caughtUp := owner.Load.InFlight > 0 && p.Unchanged < limit, p.Open && p.OpenFrom == p.Next
	mayBeUsual := caughtUp || working && (p.Age-p.Unchanged < Patience || p.Lag() <= owner.Load.InFlight)
	switch {
	case queued:
		f.Code, f.Severity, f.Backlog.Queued = Behind, Warning, true
	case p.Open && p.Unchanged >= Patience:
	case mayBeUsual && p.Age >= 0 && p.Age < limit: // a batch that fills looks like a hang
		f.Code, f.Severity = Stalled, Info
		if p.Advanced && p.Unchanged < Patience && p.Age-p.Unchanged >= Patience && !p.Recent { // the timestamps may simply be old
			f.Code = Behind
		}
	case caughtUp:
		return nil // the messages are new, whatever their timestamps, and most transactions end soon
	case working, p.Unchanged < Patience:
		f.Code, f.Severity = Behind, Warning
	}
	return f
}

// limitOnWorkers returns why another worker would not relieve the owner of p, or Plain if it would.
func (g *Group) limitOnWorkers(p Partition, owner *Member) Case {
	switch k, _, _ := g.w.Owner(p.Key.Topic, p.Key.Partition); {
	case owner.Held == 1 && k == p.Key:
		return OnlyPartition
	case owner.Held == 1:
		return WholeTopics
	case g.topics[k.Topic].greedy:
		return GreedyPeers
	}
	return Plain
}

// shareBacklogs gives the partitions that are behind for one reason the same facts, so that they are shown together.
func shareBacklogs(found []*Finding) {
	type reason struct {
		code                          Code
		severity                      string
		limit                         Case
		slow                          *Member
		queued, atCapacity, forwarder bool
	}
	alike := map[reason][]*Finding{}
	for _, f := range found {
		if f.Code == Behind || f.Code == Stalled && f.Example == nil {
			r := reason{f.Code, f.Severity, f.Case, f.Peer, f.Backlog.Queued, f.Example != nil, f.Member.Forwarder}
			if r.limit == OnlyPartition { // another worker helps if it relieves any of the owners
				r.limit = Plain
			}
			alike[r] = append(alike[r], f)
		}
	}
	for _, all := range alike {
		total, limit := all[0].Backlog, all[0].Case
		for _, f := range all[1:] {
			b := f.Backlog
			total.Partitions, total.Lag, total.Age = total.Partitions+1, total.Lag+b.Lag, max(total.Age, b.Age)
			total.Highest, total.NewOwner = higherLag(total.Highest, b.Highest), higherLag(total.NewOwner, b.NewOwner)
			if f.Case != OnlyPartition {
				limit = f.Case
			}
		}
		for _, f := range all {
			f.Backlog, f.Case = total, limit
		}
	}
}

// higherLag prefers a. Either may be nil.
func higherLag(a, b *Partition) *Partition {
	if a == nil || b != nil && b.Lag() > a.Lag() {
		return b
	}
	return a
}
