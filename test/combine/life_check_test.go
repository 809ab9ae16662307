package combine

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal"
)

// checkDelivery checks that a message may be delivered. The caller holds the lock.
func (l *life) checkDelivery(w *lifeWorker, m *marshal.Message, replay bool) {
	g, n := l.identify(m.Value)
	switch duty := g.entries[n].duty; {
	case w.alive.Err() != nil:
	case g.paused:
		l.violate("pauses last", "%s gets %s", w.name, g.describe(n))
	case replay && !l.replaying:
		l.violate("replays and discards last", "%s replays %s unasked", w.name, g.describe(n))
	case replay, duty == dutyPassed && l.holds(n): // a retry can start while a seek is on its way
	case duty == dutyFinished && l.ExactlyOnce && g.entries[n].by != w && g.site.mayHoldUp(g.entries[n].at):
	case duty == dutyFinished, duty == dutyPassed, duty == dutySkipped:
		l.violate("no repeat without a cause", "%s gets %s", w.name, g.describe(n))
	}
}

// checkOffsets checks that Kafka's offsets have passed no message that is owed.
func (l *life) checkOffsets() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range l.here.ledgers {
		commit, ok := l.here.commit("g", g.partition)
		next := l.here.numberOf(commit.Offset)
		if ok && (next < 0 || next > len(g.entries)) {
			l.violate("nothing crosses", "%v never had the committed offset %d (%s)", g, commit.Offset, commit.Metadata)
			return
		}
		for n := range next {
			switch e := &g.entries[n]; e.duty {
			case dutyOwed:
				l.violate("no loss", "the committed offset %d has passed %s", commit.Offset, g.describe(n))
			case dutyFinished, dutyUnsure:
				e.needsResult = l.Emit || l.isBad(n)
			}
		}
	}
}

// catchUp waits until the workers have done all that they can, and checks how long that takes.
func (l *life) catchUp() {
	const calm = 3 * time.Second
	limit := 15*time.Second + time.Duration((len(l.produced)-l.expired)*int(l.Partitions))*l.Call
	if l.here.crashed {
		limit += l.Lease
	}
	if l.moving() {
		limit += l.Linger
		l.pass(time.Until(l.arrival))
	}
	for _, g := range l.here.ledgers {
		if !g.paused {
			l.resume(g)
		}
	}
	began := time.Now()
	for busy := began; time.Since(busy) < calm; l.pass(time.Second) {
		if work := l.workLeft(); work != "" {
			if busy = time.Now(); busy.Sub(began) > limit {
				l.violate("no stall", "after %v, %s", limit, work)
			}
		}
	}
	l.history.Print("the group has caught up")
	l.here.crashed = false
	for _, g := range l.here.ledgers {
		g.recorded, g.external = true, false
	}
}

// workLeft describes something that the workers have yet to do, or returns "".
func (l *life) workLeft() string {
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
	for _, g := range l.here.ledgers {
		commit, ok := l.here.commit("g", g.partition)
		if !ok || time.Since(commit.At) > time.Hour+time.Minute {
			return fmt.Sprintf("%v has no recent offset in Kafka", g)
		}
		if g.paused {
			continue
		}
		for n, e := range g.entries {
			if !l.holds(n) && (e.duty == dutyOwed || l.here.offsetOf(n) == commit.Offset) {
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
func (l *life) checkState() {
	if l.here.forgotten {
		return
	}
	l.operate("State", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().State(ctx, "g")
		if err == nil && len(l.here.waiting) > 0 {
			l.checkLetters(ctx, c.Admin())
		}
		return err
	})
}

// checkLetters checks that only commands have changed which dead letters wait, and returns those that do.
func (l *life) checkLetters(ctx context.Context, admin *marshal.Admin) map[int64]bool {
	waiting := l.waitingLetters(ctx, admin)
	for offset, want := range l.here.waiting {
		if waiting[offset] != want {
			l.violate("replays and discards last", "dead letter %d on %s is waiting: %v", offset, l.here.name, !want)
		}
	}
	return waiting
}

// checkResults checks the outputs and dead letters on a cluster.
func (l *life) checkResults(s *site) {
	outputs, err := readCommitted(s.Cluster, "out", 1)
	l.succeed("reading the outputs", err)
	letters, err := readCommitted(s.Cluster, "dlq", 1)
	l.succeed("reading the dead letters", err)
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[string]bool{}
	for _, record := range append(outputs, letters...) {
		result := string(record.Value)
		for _, h := range record.Headers {
			if h.Key == "marshal-error" {
				result = string(h.Value)
			}
		}
		g, n := l.identify(record.Value)
		if g.site != s {
			l.violate("nothing crosses", "%s has the result of %s", s.name, g.describe(n))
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
