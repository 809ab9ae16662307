package combine

import "time"

// age removes old messages, and tells the ledgers what the three retentions now allow. The script calls it
// after each change, before workers can act on that.
func (l *life) age() {
	l.expireMessages()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.workers) > 0 && !l.moving() {
		l.here.lastRun, l.here.forgotten = time.Now(), false
	}
	for _, s := range l.sites() {
		if time.Since(s.lastRun) > l.HistoryRetention/2 {
			l.forget(s)
		}
		for _, g := range s.ledgers {
			l.expireOffset(g)
			g.waive(l.expired)
			if l.ResetToLatest && g.reached() < l.expired {
				g.waive(len(g.entries))
			}
		}
	}
}

func (l *life) expireMessages() {
	before := l.expired
	for l.expired < len(l.produced) && time.Since(l.produced[l.expired]) > l.DataRetention {
		l.expired++
	}
	if l.expired == before {
		return
	}
	l.history.Printf("retention removes the offsets below %d on %s", l.here.offsetOf(l.expired), l.here.name)
	for _, s := range l.sites() {
		for p := range l.Partitions {
			must(l.t, s.DeleteRecords("t", p, s.offsetOf(l.expired)))
		}
	}
}

// forget lets the group lose what only the coordination topic knows.
func (l *life) forget(s *site) {
	if !s.forgotten {
		l.history.Printf("%s may have no history of the group", s.name)
	}
	s.forgotten = true
	clear(s.waiting)
	for _, g := range s.ledgers {
		g.recorded, g.paused = false, false
		commit, _ := s.commit("g", g.partition)
		g.allowRepeats(max(s.numberOf(commit.Offset), 0))
		if s.crashed {
			g.allowNewResults()
		}
	}
}

// expireOffset applies the rules for a partition that may have no offset in Kafka by the time it starts.
func (l *life) expireOffset(g *ledger) {
	if commit, ok := g.site.commit("g", g.partition); ok && time.Since(commit.At) < l.OffsetRetention-2*time.Minute {
		return
	}
	if !g.recorded || g.site.crashed {
		g.allowNewResults()
	}
	if !g.recorded {
		g.allowRepeats(0)
		if l.StartLatest || g.external {
			g.waive(len(g.entries))
		}
	}
}
