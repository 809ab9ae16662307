package diagnose

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Caveats is what an operator should know before giving a command.
type Caveats struct {
	Committed     int64             // the partition's offset
	NoWorker      bool              // none runs that the command applies to
	Earlier       extension.Control // the pause or drain that already applies, if its Kind is set
	PausedLocally bool              // by an owner's application

	// For a skip.
	Blamed      *Condition        // the message that the owner blames instead, if any
	LastTaken   *extension.Remark // the one that the application may hang on instead, if any
	Uncommitted bool              // the application has a message, and commits by itself
}

// Caveats examines a command.
func (g *Group) Caveats(c extension.Control) Caveats {
	progress, _ := g.w.Progress(c.Key.Topic, c.Key.Partition)
	v := Caveats{Committed: progress.Next, NoWorker: !c.NamesClient() && g.topics[c.Key.Topic].Running == 0}
	for _, l := range g.w.Conflicts(c.Key) {
		v.NoWorker = v.NoWorker && !g.members[l.Instance].running()
	}
	switch c.Kind {
	case extension.Pause:
		v.Earlier, _ = g.ext.Controls().Paused(c.Key)
	case extension.Drain:
		v.Earlier, _ = g.ext.Controls().Drained(c.Client)
	case extension.Resume:
		for k, s := range g.conditions {
			covered := k == c.Key || k.Topic == c.Key.Topic && c.Key.Partition == lease.WholeTopic
			v.PausedLocally = v.PausedLocally || covered && len(s.OfKind(extension.ConditionPaused)) > 0
		}
	case extension.Skip:
		named := g.conditions[c.Key].Select(func(r *Condition) bool { return r.isCurrent() && r.Kind.NamesMessage() })
		doubtful, blamed := named.split((*Condition).InDoubt)
		if len(blamed) > 0 && !blamed.Has(func(r *Condition) bool { return r.Offset == c.Offset }) {
			v.Blamed = blamed[0]
		}
		for _, owner := range doubtful.Owners() {
			if last := owner.LastTaken; last != nil && (last.Key != c.Key || c.Offset < last.Offset || c.Offset > last.Last) {
				v.LastTaken = last
			}
		}
		v.Uncommitted = named.Has(func(r *Condition) bool { return r.Uncommitted })
	}
	return v
}
