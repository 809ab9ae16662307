package sim

import (
	"reflect"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// In two fifths of the runs, members request dead-letter replays and owners carry them out; half of
// those runs have pauses and skips too, and the others have discards. The checks are that all
// readers agree on the requests (S1), that only an owner, a skip or a discard ends a dead letter's
// wait (S6), and that every request finishes (L4).

// replayModel is what the checks know of the dead-letter replays.
type replayModel struct {
	active  bool
	letters int64          // requested so far; each entry has the next offset as its dead letter
	done    map[int64]bool // the letters that the reference has marked

	overtaken int           // reports that a later record has overtaken since the end of all faults
	retryBy   time.Duration // when the last of them is written again at the latest
}

// maxOvertaken is how many overtaken reports delay the check of L4. The network reorders records even without faults, and
// a heartbeat that is written together with a report overtakes it at most half of the time.
const maxOvertaken = 64

func (s *simulation) setUpReplays() {
	if n := s.cfg.Seed % 5; n == 1 || n == 2 {
		s.replays = replayModel{active: true, done: map[int64]bool{}}
		for range 2 + s.faults {
			s.at(s.between(0, s.period), s.requestReplay)
			if n == 2 {
				s.at(s.between(0, s.period), s.discardLetter)
			}
		}
	}
}

// requestReplay has a random member ask for a few messages.
func (s *simulation) requestReplay() {
	a := s.someAgent()
	if a == nil || s.quiet {
		return
	}
	t := pick(s, s.topics)
	q := extension.ReplayRequest{ID: s.rng.Uint64(), Key: lease.Key{Topic: t.name, Partition: s.rng.Int32N(t.count)}, TopicID: t.id, LetterTopic: "dead"}
	progress, _ := s.ref.world.Progress(t.name, q.Key.Partition)
	for i := range 1 + s.rng.Int64N(6) {
		q.Entries = append(q.Entries, extension.ReplayEntry{Offset: max(progress.Next-3, 0) + i, LetterOffset: s.replays.letters})
		q.Outcomes = append(q.Outcomes, extension.ReplayPending)
		s.replays.letters++
	}
	a.do(a.m.Publish(q.Directive(), a.p.nowClocks()))
}

// discardLetter has a random member discard a dead letter that is not being replayed.
func (s *simulation) discardLetter() {
	if a := s.someAgent(); a != nil && !s.quiet {
		d := extension.Discard{Key: lease.Key{Topic: "dead"}}
		d.Add(extension.Letter{Offset: s.replays.letters})
		s.replays.letters++
		a.do(a.m.Publish(d.Directive(), a.p.nowClocks()))
	}
}

// followReplays reports an outcome for some pending entries of each partition that the agent reads.
func (a *agent) followReplays(now member.Now) {
	s := a.sim
	if a.over || !s.replays.active {
		return
	}
	replays := a.p.log.Extension().Replays()
	if !s.lost && a.p.log.World().Last() == s.ref.world.Last() {
		if want := s.ref.extension.Replays().Requests(); len(want)+len(replays.Requests()) > 0 && !reflect.DeepEqual(want, replays.Requests()) {
			s.fail("S1", "%s has other replay requests than the reference", a.name)
		}
	}
	var directives []lease.Directive
	if d, ok := replays.Repeat(a.p.log.World(), a.id); ok {
		directives = append(directives, d)
	}
	for _, q := range replays.Requests() {
		if results := extension.Refuse([]*extension.ReplayRequest{q}); len(results) > 0 && a.readsPartition(q.Key) {
			if !s.quiet {
				results = results[:1+s.rng.IntN(len(results))]
			}
			for i := range results {
				results[i].Outcome = extension.ReplayHandled + extension.ReplayOutcome(s.rng.IntN(7))
			}
			directives = append(directives, extension.ReplayReport(q.Key, results))
		}
	}
	for _, d := range directives {
		if !a.over && a.replayPacer.Due(d, now.Mono, true) {
			a.do(a.m.Publish(d, now))
		}
	}
}

func (a *agent) readsPartition(k lease.Key) bool {
	for _, c := range a.claims {
		for _, r := range c.parts {
			if r.part.key == k {
				return true
			}
		}
	}
	return false
}

// referReplays checks the marks that a record has added to the reference.
func (s *simulation) referReplays(e *entry) {
	if !s.replays.active || s.lost || e.rec.Kind != lease.KindDirective {
		return
	}
	d := &e.rec.Directive
	if s.quiet && d.Kind == extension.ReportReplay && !e.took && !e.copyOf && s.replays.overtaken < maxOvertaken {
		s.replays.overtaken++
		s.replays.retryBy = s.now + slowly(2*time.Second)
	}
	_, owner, _ := s.ref.world.Owner(d.Key.Topic, d.Key.Partition)
	for offset := range s.replays.letters {
		if s.replays.done[offset] || !s.ref.extension.Replays().Done(extension.Letter{Topic: "dead", Offset: offset}) {
			continue
		}
		s.replays.done[offset] = true
		s.table.branch(replayedBranch)
		discard, _ := extension.ParseDiscard(d)
		byOperator := d.Kind == extension.Skip || discard.Ranges.Next(offset) > offset
		if !e.took || !byOperator && (d.Kind != extension.ReportReplay || owner.Instance != e.rec.Instance) {
			s.fail("S6", "@%d: %s marks dead letter %d as replayed without owning its partition", e.offset, s.authorOf(e), offset)
		}
	}
}

// checkReplayed fails if a request is unfinished in a settled group although its partition is read (L4).
func (s *simulation) checkReplayed() {
	if s.lost || s.upgrade {
		return
	}
	for _, q := range s.ref.extension.Replays().Requests() {
		_, owner, _ := s.ref.world.Owner(q.Key.Topic, q.Key.Partition)
		if a := s.byID[owner.Instance]; a != nil && a.id == owner.Instance && !a.over && a.readsPartition(q.Key) && !q.Finished() {
			s.fail("L4", "a replay of %s still waits for %s", keyString(q.Key), a.name)
		}
	}
}
