package combine

import (
	"context"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// operate runs a command in a new process, as the marshal command does.
func (l *life) operate(what string, command func(context.Context, *marshal.KafkaCluster) error) {
	cluster, err := marshal.Dial("ops", l.bootstrap(), marshal.WithSaramaConfig(l.mirror.Config("ops")), marshal.WithLogger(quiet()))
	l.succeed("Dial", err)
	defer cluster.Terminate()
	ctx, cancel := context.WithTimeout(bg, 2*time.Minute)
	defer cancel()
	l.succeed(what, command(ctx, cluster))
}

// command gives one of the plan's commands, if it fits the situation. Running workers catch up first, so
// that the ledger knows which deliveries follow the command.
func (l *life) command() {
	if len(l.Commands) == 0 {
		return
	}
	kind, g := pick(l.random, l.Commands...), pick(l.random, l.here.ledgers...)
	target := max(len(l.produced)+1-magnitude(l.random, 1, 3*l.Burst), l.expired)
	running := len(l.workers) > 0
	if running {
		l.catchUp()
	} else if l.here.forgotten {
		return
	}
	switch {
	case kind == eventPause && g.mayBePaused:
		l.resume(g)
	case kind == eventPause:
		l.pause(g)
	case kind == eventSkip && !g.external: // adopting an offset cancels skips
		l.skip(g)
	case kind == eventSeek && !l.here.crashed: // a dead owner would not update Kafka's offset
		l.seek(g, max(target, l.expired))
	case kind == eventResetOffset && !running:
		l.history.Printf("RESET of %v to %d", g, l.here.offsetOf(target))
		l.here.CommitOffset("g", "t", g.partition, l.here.offsetOf(target), "")
		l.locked(func() { g.resetTo(target) })
	case kind == eventReplay && running:
		l.replay(g)
	case kind == eventDiscard:
		l.discard(g)
	}
}

func (l *life) pause(g *ledger) {
	l.history.Printf("PAUSE of %v", g)
	l.operate("Pause", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Pause(ctx, "g", "t", g.partition, none)
		return err
	})
	l.locked(func() { g.paused, g.mayBePaused = true, true })
}

func (l *life) resume(g *ledger) {
	if !g.mayBePaused {
		return
	}
	l.history.Printf("RESUME of %v", g)
	l.locked(func() { g.paused, g.mayBePaused = false, false })
	l.operate("Resume", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Resume(ctx, "g", "t", g.partition, none)
		return err
	})
}

// skip skips the first message that is owed.
func (l *life) skip(g *ledger) {
	var n int
	l.locked(func() { n = slices.IndexFunc(g.entries, func(e entry) bool { return e.duty == dutyOwed }) })
	if n < 0 {
		return
	}
	l.history.Printf("SKIP of %v offset %d", g, l.here.offsetOf(n))
	l.operate("Skip", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Skip(ctx, "g", "t", g.partition, l.here.offsetOf(n), none)
		return err
	})
	l.locked(func() { g.entries[n].duty = dutySkipped })
}

func (l *life) seek(g *ledger, n int) {
	l.history.Printf("SEEK of %v to %d", g, l.here.offsetOf(n))
	l.locked(func() { g.moveTo(n) })
	l.operate("Seek", func(ctx context.Context, c *marshal.KafkaCluster) error {
		m, err := c.NewMarshaler("ops", "g")
		if err != nil {
			return err
		}
		return m.Seek(ctx, "t", g.partition, l.here.offsetOf(n))
	})
	time.Sleep(2 * time.Second) // the owner updates Kafka's offset within CommitInterval
}

func lettersOf(g *ledger) marshal.DeadLetterFilter {
	return marshal.DeadLetterFilter{DeadLetterTopic: "dlq", Topic: "t", Partitions: []int32{g.partition}}
}

func (l *life) replay(g *ledger) {
	if g.mayBePaused {
		return
	}
	l.locked(func() { l.replaying = true })
	defer l.locked(func() { l.replaying = false })
	l.takeLetters("Replay", func(ctx context.Context, admin *marshal.Admin) (int, error) {
		result, err := admin.Replay(ctx, "g", lettersOf(g), marshal.ReplayOptions{})
		return result.Selected - result.Gone - result.Unfinished, err
	})
}

func (l *life) discard(g *ledger) {
	l.takeLetters("Discard", func(ctx context.Context, admin *marshal.Admin) (int, error) {
		result, err := admin.Discard(ctx, "g", lettersOf(g), none)
		return result.Discarded, err
	})
}

// takeLetters runs a command that returns how many dead letters it has taken. Those must not wait again.
func (l *life) takeLetters(what string, command func(context.Context, *marshal.Admin) (int, error)) {
	l.operate(what, func(ctx context.Context, c *marshal.KafkaCluster) error {
		before := l.checkLetters(ctx, c.Admin())
		count, err := command(ctx, c.Admin())
		if err != nil {
			return err
		}
		l.history.Printf("%s takes %d of %d dead letters", what, count, len(before))
		after := l.waitingLetters(ctx, c.Admin())
		for offset := range before {
			l.here.waiting[offset] = after[offset]
		}
		if len(after) != len(before)-count {
			l.violate("replays and discards last", "%d dead letters wait after that", len(after))
		}
		return nil
	})
}

// waitingLetters returns the offsets of the waiting dead letters.
func (l *life) waitingLetters(ctx context.Context, admin *marshal.Admin) map[int64]bool {
	waiting := map[int64]bool{}
	for letter, err := range admin.DeadLetters(ctx, "g", marshal.DeadLetterFilter{DeadLetterTopic: "dlq"}) {
		l.succeed("DeadLetters", err)
		waiting[letter.Record.Offset] = true
	}
	return waiting
}
