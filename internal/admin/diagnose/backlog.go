package diagnose

import (
	"cmp"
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
	Limit      Case          // why another worker would not help, or Plain if it would
}

// add includes a partition, and returns b. Another worker helps if it relieves any of the owners.
func (b *Backlog) add(p Partition, limit Case) *Backlog {
	if b.Partitions == 0 || b.Limit == OnlyPartition {
		b.Limit = limit
	}
	b.Partitions, b.Lag, b.Age = b.Partitions+1, b.Lag+p.Lag(), max(b.Age, p.Age)
	if b.Highest == nil || p.Lag() > b.Highest.Lag() {
		b.Highest = &p
	}
	if p.NewOwner && (b.NewOwner == nil || p.Lag() > b.NewOwner.Lag()) {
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
	f := &Finding{Code: Stuck, Severity: Error, Backlog: new(Backlog).add(p, g.limitOnWorkers(p, owner))}
	if g.slow != owner {
		f.Peer = g.slow
	}
	// An owner reports a wait that is unusual for its application, at the latest after MaxStall.
	const limit = extension.MaxStall + Patience
	working, caughtUp := owner.Load.InFlight > 0 && p.Unchanged < limit, p.Open && p.OpenFrom == p.Next
	mayBeUsual := caughtUp || working && (p.Age-p.Unchanged < Patience || p.Lag() <= owner.Load.InFlight)
	switch {
	case queued:
		f.Code, f.Severity, f.Case = Behind, Warning, Queued
	case p.Open && p.Unchanged >= Patience: // it is stuck behind that transaction
	case mayBeUsual && p.Age >= 0 && p.Age < limit: // a batch that fills looks like a hang
		if f.Code, f.Severity = Stalled, Info; p.JustArrived {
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
		code        Code
		severity    string
		kind, limit Case
		slow        *Member
		forwarder   bool
	}
	shared := map[reason]*Backlog{}
	for _, f := range found {
		if f.Code != Behind && f.Code != Stalled || f.Backlog == nil {
			continue
		}
		r := reason{f.Code, f.Severity, f.Case, f.Backlog.Limit, f.Peer, f.Member.Forwarder}
		if r.limit == OnlyPartition {
			r.limit = Plain
		}
		f.Backlog = cmp.Or(shared[r], new(Backlog)).add(f.Partition, f.Backlog.Limit)
		shared[r] = f.Backlog
	}
}
