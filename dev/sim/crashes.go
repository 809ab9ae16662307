package sim

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
	"github.com/kafka-marshal/marshal/internal/window"
)

// publishCrashReports writes the crash reports that the MaxCrashes option uses, for partitions whose
// last owner was evicted. It does so in an eighth of the runs. The reports must not break any
// invariant, and a message may be blamed for a crash only after the report's author was evicted
// (invariant S10).
func (a *agent) publishCrashReports(now member.Now) {
	s := a.sim
	if a.stopped || s.cfg.Seed%8 != 6 {
		return
	}
	w := a.p.log.World()
	for _, c := range a.claims {
		for _, r := range c.parts {
			key := r.part.key
			history, known := a.p.log.Extension().Crashes(key)
			if !known {
				continue
			}
			_, l, _ := w.Owner(key.Topic, key.Partition)
			if !history.Author.IsZero() && (history.Author != l.Instance || history.Report.Epoch != l.Epoch) {
				s.fail("S10", "%s has a crash report on %s that has outlived its lease", a.name, keyString(key))
			}
			for _, blame := range history.Blames {
				if blame.Epoch == l.Epoch {
					s.fail("S10", "%s blames offset %d of %s for a crash of the current owner", a.name, blame.Offset, keyString(key))
				}
			}
			if history.Count == 0 || !s.chance(0.3) {
				continue
			}
			next := r.win.Position()
			report := extension.CrashReport{
				Partition: key.Partition, Epoch: c.epoch, Serial: history.Report.Serial + 1,
				Running: window.Range{From: next, To: next + 8}, Alone: len(r.inFlight) > 0, Offset: next, Done: s.faultsEnded,
			}
			a.handle(a.m.Publish(extension.CrashDirectives(key.Topic, r.topicID, []extension.CrashReport{report})[0], now))
			return // publishing may have changed the claims
		}
	}
}
