package sim

import (
	"reflect"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// restores reports whether the run has restoring Seeks and interruption marks. Half of the runs with
// operator commands do, and half of those with crash reports.
func (s *simulation) restores() bool {
	return (s.cfg.Seed%10 == 1 || s.cfg.Seed%16 == 6) && s.cfg.Level == 0
}

// followRestores has an owner restore an offset or change a mark now and then. It checks that the owner has
// the reference's skips, crash history and marks, whichever snapshot it started from (S1).
func (a *agent) followRestores(now member.Now) {
	s := a.sim
	if a.over || !s.restores() || len(a.claims) == 0 {
		return
	}
	c := pick(s, a.claims)
	if len(c.parts) == 0 {
		return
	}
	r := pick(s, c.parts)
	key := r.part.key
	if !s.lost && a.p.log.World().Last() == s.ref.world.Last() {
		own, want := a.p.log.Extension(), &s.ref.extension
		ownCrashes, _ := own.Crashes(key)
		wantCrashes, _ := want.Crashes(key)
		if !reflect.DeepEqual(ownCrashes, wantCrashes) || own.Interrupted(key) != want.Interrupted(key) ||
			!slices.Equal(own.Controls().Skips(key), want.Controls().Skips(key)) {
			s.fail("S1", "%s has other skips, crashes or marks of %s than the reference", a.name, keyString(key))
		}
	}
	switch {
	case s.quiet:
	case s.chance(0.02):
		a.m.SetInterrupted(key, !a.m.Interrupted(key))
	case s.chance(0.01):
		a.do(a.m.Restore(key, r.topicID, max(0, r.win.Position()-s.rng.Int64N(20)), now))
	}
}

// skippedAt returns the log offset as of which a skip finishes its message. One that no ordinary Seek has
// followed also counts after each restoring Seek.
func (p *partition) skippedAt(skip extension.Control) int64 {
	if skip.At < p.cancelled {
		return skip.At
	}
	return max(skip.At, p.sought)
}
