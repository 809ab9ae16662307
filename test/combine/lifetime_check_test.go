package combine

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal"
)

// checkDelivery checks that a message may be delivered. The caller holds the lock.
func (l *lifetime) checkDelivery(w *lifetimeWorker, m *marshal.Message, replay bool) {
	g, n := l.identify(m.Value)
	switch status := g.entries[n].status; {
	case w.alive.Err() != nil:
	case g.paused:
		l.violate("pauses persist", "%s gets %s", w.name, g.describe(n))
	case replay && !l.replaying:
		l.violate("replays and discards persist", "%s replays %s without a Replay command", w.name, g.describe(n))
	case replay, status == statusPassed && l.holds(n): // a retry can start while a seek is in flight
	case status == statusFinished && l.ExactlyOnce && g.entries[n].by != w && g.site.mayHoldUp(g.entries[n].at):
	case status == statusFinished, status == statusPassed, status == statusSkipped:
		l.violate("no repeat without a cause", "%s gets %s", w.name, g.describe(n))
	}
}

// checkOffsets checks that Kafka's committed offsets have not passed a message that must still be delivered.
func (l *lifetime) checkOffsets() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range l.active.ledgers {
		commit, ok := l.active.commit("g", g.partition)
		next := l.active.numberOf(commit.Offset)
		if ok && (next < 0 || next > len(g.entries)) {
			l.violate("clusters stay separate", "%v never had the committed offset %d (%s)", g, commit.Offset, commit.Metadata)
			return
		}
		for n := range next {
			switch e := &g.entries[n]; e.status {
			case statusRequired:
				l.violate("no loss", "the committed offset %d has passed %s", commit.Offset, g.describe(n))
			case statusFinished, statusMayRepeat:
				e.needsResult = l.Emit || l.isBad(n)
			}
		}
	}
}

// catchUp waits until the workers have finished all the work that they can, and checks how long that takes.
func (l *lifetime) catchUp() {
	const calm = 3 * time.Second
	limit := 15*time.Second + time.Duration((len(l.produced)-l.expired)*int(l.Partitions))*l.Call
	if l.active.crashed {
		limit += l.Lease
	}
	if l.moving() {
		limit += l.Linger
		l.advance(time.Until(l.arrival))
	}
	for _, g := range l.active.ledgers {
		if !g.paused {
			l.resume(g)
		}
	}
	began := time.Now()
	for busy := began; time.Since(busy) < calm; l.advance(time.Second) {
		if work := l.workLeft(); work != "" {
			if busy = time.Now(); busy.Sub(began) > limit {
				l.violate("no stall", "after %v, %s", limit, work)
			}
		}
	}
	l.history.Print("the group has caught up")
	l.active.crashed = false
	for _, g := range l.active.ledgers {
		g.recorded, g.external = true, false
	}
}

// workLeft describes something that the workers have yet to do, or returns "".
func (l *lifetime) workLeft() string {
	claims := 0
	for _, w := range l.workers {
		claims += w.consumer.GetCurrentLoad()
		if n := len(w.consumer.Marshaler().State().Instances); n != len(l.workers) {
			return fmt.Sprintf("%s sees %d members", w.name, n)
		}
	}
	if claims != int(l.Partitions) {
		return fmt.Sprintf("the workers have %d claims", claims)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range l.active.ledgers {
		commit, ok := l.active.commit("g", g.partition)
		if !ok || time.Since(commit.At) > time.Hour+time.Minute {
			return fmt.Sprintf("%v has no recent offset in Kafka", g)
		}
		if g.paused {
			continue
		}
		for n, e := range g.entries {
			if !l.holds(n) && (e.status == statusRequired || l.active.offsetOf(n) == commit.Offset) {
				return g.describe(n) + " is not committed"
			}
		}
	}
	if time.Since(l.lastFinish) < time.Second {
		return "messages are still being delivered"
	}
	return ""
}

// checkState checks what an operator sees of a stopped group.
func (l *lifetime) checkState() {
	if l.active.forgotten {
		return
	}
	l.operate("State", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().State(ctx, "g")
		if err == nil && len(l.active.waiting) > 0 {
			l.checkDeadLetters(ctx, c.Admin())
		}
		return err
	})
}

// checkDeadLetters checks that only commands have changed the set of waiting dead letters, and returns that set.
func (l *lifetime) checkDeadLetters(ctx context.Context, admin *marshal.Admin) map[int64]bool {
	waiting := l.waitingDeadLetters(ctx, admin)
	for offset, want := range l.active.waiting {
		if waiting[offset] != want {
			l.violate("replays and discards persist", "dead letter %d on %s is waiting: %v", offset, l.active.name, !want)
		}
	}
	return waiting
}

// checkResults checks the outputs and dead letters on a cluster.
func (l *lifetime) checkResults(s *site) {
	outputs, err := readCommitted(s.Cluster, "out", 1)
	l.succeed("reading the outputs", err)
	deadLetters, err := readCommitted(s.Cluster, "dlq", 1)
	l.succeed("reading the dead letters", err)
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[string]bool{}
	for _, record := range append(outputs, deadLetters...) {
		result := string(record.Value)
		for _, h := range record.Headers {
			if h.Key == "marshal-error" {
				result = string(h.Value)
			}
		}
		g, n := l.identify(record.Value)
		if g.site != s {
			l.violate("clusters stay separate", "%s has the result of %s", s.name, g.describe(n))
		} else if seen[result] && l.ExactlyOnce {
			l.violate("exactly once", "the result of %s is repeated at %s offset %d", g.describe(n), record.Topic, record.Offset)
		}
		seen[result], g.entries[n].needsResult = true, false
	}
	for _, g := range s.ledgers {
		for n, e := range g.entries {
			if e.needsResult {
				l.violate("no loss", "%s has no result", g.describe(n))
			}
		}
	}
}
