package combine

import (
	"strings"
	"time"
)

// moving reports whether running workers may still be switching to the other cluster.
func (l *lifetime) moving() bool { return time.Now().Before(l.arrival) }

// move switches the group to the other cluster. The ledgers treat that as if the running workers were
// killed on one cluster, and new ones started on the other.
func (l *lifetime) move() {
	if l.moving() {
		l.catchUp()
	}
	l.ending.Wait()
	l.moved = true
	from, to, running := l.active, l.standby, len(l.workers) > 0
	planned, gap := oneIn(l.random, 3), logUniform(l.random, ms, time.Minute)
	l.history.Printf("MOVE to %s with %d workers, planned: %v, gap: %v", to.name, len(l.workers), planned, gap)
	l.checkOffsets()
	l.mirrorOffsets(from, to)
	l.locked(func() {
		for _, w := range l.workers {
			from.interrupt(w)
		}
		l.active, l.standby = to, from
	})
	if running {
		const notice, findBase = 20 * time.Second, 30 * time.Second
		l.arrival = time.Now().Add(gap + notice)
		if to.forgotten {
			l.arrival = l.arrival.Add(findBase)
		}
	}
	l.applyRetention()

	l.mirror.Restore(to.Broker)
	if planned {
		l.moveNames(to, from)
	} else {
		l.mirror.Lose(from.Broker)
	}
	l.produce()
	l.advance(gap)
	if !planned {
		l.moveNames(to, from)
	}
	if running { // workers stay on a cluster for as long as it responds
		l.mirror.Lose(from.Broker)
	}
}

// mirrorOffsets copies committed offsets as MirrorMaker 2 does: a translated offset can lag behind the
// original, and replaces only a lower one.
func (l *lifetime) mirrorOffsets(from, to *site) {
	groups := []string{"g"}
	if l.MirrorCheckpoints {
		groups = append(groups, "g.marshal-txn")
	}
	for _, g := range to.ledgers {
		trail := pick(l.random, 0, logUniform(l.random, 1, 100))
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
				case group != "g": // ExactlyOnce assumes that only Marshal changes this group's offsets
					g.allowNewResults()
				case strings.Contains(commit.Metadata, " cluster="+to.name):
					g.applyMirroredBack(n)
				default:
					g.resetTo(n)
				}
			})
		}
	}
}

// applyMirroredBack updates the expected deliveries for an offset that was mirrored to the other
// cluster and back. Marshal takes that offset for the group's own commit, so it uses it only if the
// coordination topic has no offset.
func (g *ledger) applyMirroredBack(next int) {
	g.allowNewResults()
	g.allowRepeats(next)
	g.makeOptional(next)
	if g.external { // the mirrored offset overwrites one that a tool has set, and that the expected deliveries already reflect
		g.allowRepeats(0)
		g.makeOptional(len(g.entries))
	}
}
