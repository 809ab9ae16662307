package combine

import "time"

// applyRetention removes old messages. It also records in the ledgers what the group may have lost by
// now, through the expiry of messages, of Kafka's offsets or of coordination records. The script calls
// it after each change, before workers can react.
func (l *lifetime) applyRetention() {
	l.expireMessages()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.workers) > 0 && !l.moving() {
		l.active.lastRun, l.active.forgotten = time.Now(), false
	}
	for _, s := range l.sites() {
		if time.Since(s.lastRun) > l.HistoryRetention/2 {
			l.allowHistoryLoss(s)
		}
		for _, g := range s.ledgers {
			l.expireOffset(g)
			g.makeOptional(l.expired)
			if l.ResetToLatest && g.reached() < l.expired {
				g.makeOptional(len(g.entries))
			}
		}
	}
}

func (l *lifetime) expireMessages() {
	before := l.expired
	for l.expired < len(l.produced) && time.Since(l.produced[l.expired]) > l.DataRetention {
		l.expired++
	}
	if l.expired == before {
		return
	}
	l.history.Printf("retention removes the offsets below %d on %s", l.active.offsetOf(l.expired), l.active.name)
	for _, s := range l.sites() {
		for p := range l.Partitions {
			must(l.t, s.DeleteRecords("t", p, s.offsetOf(l.expired)))
		}
	}
}

// allowHistoryLoss allows the group to lose the state that only the coordination topic holds.
func (l *lifetime) allowHistoryLoss(s *site) {
	if !s.forgotten {
		l.history.Printf("%s may have no history of the group", s.name)
	}
	s.forgotten, s.outlived = true, !s.lastRun.IsZero()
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
func (l *lifetime) expireOffset(g *ledger) {
	if commit, ok := g.site.commit("g", g.partition); ok && time.Since(commit.At) < l.OffsetRetention-2*time.Minute {
		return
	}
	if !g.recorded || g.site.crashed {
		g.allowNewResults()
	}
	if !g.recorded {
		g.allowRepeats(0)
		if l.StartLatest || g.external {
			g.makeOptional(len(g.entries))
		}
	}
}
