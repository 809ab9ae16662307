package combine

import (
	"strings"
	"time"
)

// moving reports whether running workers may still be on their way to the other cluster.
func (l *life) moving() bool { return time.Now().Before(l.arrival) }

// move takes the group to the other cluster. To the ledgers, running workers are killed on one cluster, and
// new ones start on the other.
func (l *life) move() {
	if l.moving() {
		l.catchUp()
	}
	l.ending.Wait()
	l.moved = true
	from, to, running := l.here, l.there, len(l.workers) > 0
	planned, gap := oneIn(l.random, 3), magnitude(l.random, ms, time.Minute)
	l.history.Printf("MOVE to %s with %d workers, planned: %v, gap: %v", to.name, len(l.workers), planned, gap)
	l.checkOffsets()
	l.mirrorOffsets(from, to)
	l.locked(func() {
		for _, w := range l.workers {
			from.interrupt(w)
		}
		l.here, l.there = to, from
	})
	if running {
		const notice, findBase = 20 * time.Second, 30 * time.Second
		l.arrival = time.Now().Add(gap + notice)
		if to.forgotten {
			l.arrival = l.arrival.Add(findBase)
		}
	}
	l.age()

	l.mirror.Restore(to.Broker)
	if planned {
		l.moveNames(to, from)
	} else {
		l.mirror.Lose(from.Broker)
	}
	l.produce()
	l.pass(gap)
	if !planned {
		l.moveNames(to, from)
	}
	if running { // they stay on a cluster for as long as it responds
		l.mirror.Lose(from.Broker)
	}
}

// mirrorOffsets does what MirrorMaker 2 does: a translated offset can trail, and replaces only a lower one.
func (l *life) mirrorOffsets(from, to *site) {
	groups := []string{"g"}
	if l.MirrorCheckpoints {
		groups = append(groups, "g.marshal-txn")
	}
	for _, g := range to.ledgers {
		trail := pick(l.random, 0, magnitude(l.random, 1, 100))
		for _, group := range groups {
			commit, ok := from.commit(group, g.partition)
			n := max(from.numberOf(commit.Offset)-trail, 0)
			if old, has := to.commit(group, g.partition); !ok || has && old.Offset >= to.offsetOf(n) {
				continue
			}
			l.history.Printf("%s gets the mirrored offset %d for %v (%.150s)", group, to.offsetOf(n), g, commit.Metadata)
			to.CommitOffset(group, "t", g.partition, to.offsetOf(n), commit.Metadata)
			l.locked(func() {
				switch {
				case group != "g": // ExactlyOnce assumes that nobody else changes this group
					g.allowNewResults()
				case strings.Contains(commit.Metadata, " cluster="+to.name):
					g.takeBack(n)
				default:
					g.resetTo(n)
				}
			})
		}
	}
}

// takeBack accounts for an offset that was mirrored to the other cluster and back. It counts as the group's
// own commit, so it applies only if the coordination topic has none.
func (g *ledger) takeBack(next int) {
	g.allowNewResults()
	g.allowRepeats(next)
	g.waive(next)
	if g.external { // it replaces a reset, which the ledger has already applied
		g.allowRepeats(0)
		g.waive(len(g.entries))
	}
}
