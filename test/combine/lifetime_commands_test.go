package combine

import (
	"context"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
)

// operate runs a command in a new process, as the marshal command does.
func (l *lifetime) operate(what string, command func(context.Context, *marshal.KafkaCluster) error) {
	cluster, err := marshal.Dial("ops", l.bootstrap(), marshal.WithSaramaConfig(l.mirror.Config("ops")), marshal.WithLogger(quietLogger()))
	l.succeed("Dial", err)
	defer cluster.Terminate()
	ctx, cancel := context.WithTimeout(bg, 2*time.Minute)
	defer cancel()
	l.succeed(what, command(ctx, cluster))
}

// command runs one of the plan's commands, if it suits the current state. Running workers catch up
// first, so that the ledger knows which deliveries follow the command.
func (l *lifetime) command() {
	if len(l.Commands) == 0 {
		return
	}
	kind, g := pick(l.random, l.Commands...), pick(l.random, l.active.ledgers...)
	target := max(len(l.produced)+1-logUniform(l.random, 1, 3*l.Burst), l.expired)
	running := len(l.workers) > 0
	if running {
		l.catchUp()
	} else if l.active.forgotten {
		return
	}
	switch {
	case kind == eventPause && g.mayBePaused:
		l.resume(g)
	case kind == eventPause:
		l.pause(g)
	case kind == eventSkip && !g.external: // if a tool has set Kafka's offset, the group would cancel the skip when it adopts that offset
		l.skip(g)
	case kind == eventSeek && !l.active.crashed: // a dead owner would not update Kafka's offset
		l.seek(g, max(target, l.expired))
	case kind == eventResetOffset && !running:
		l.history.Printf("RESET of %v to %d", g, l.active.offsetOf(target))
		l.active.CommitOffset("g", "t", g.partition, l.active.offsetOf(target), "")
		l.locked(func() { g.resetTo(target) })
	case kind == eventReplay && running:
		l.replay(g)
	case kind == eventDiscard:
		l.discard(g)
	}
}

func (l *lifetime) pause(g *ledger) {
	l.history.Printf("PAUSE of %v", g)
	l.operate("Pause", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Pause(ctx, "g", "t", g.partition, noOptions)
		return err
	})
	l.locked(func() { g.paused, g.mayBePaused = true, true })
}

func (l *lifetime) resume(g *ledger) {
	if !g.mayBePaused {
		return
	}
	l.history.Printf("RESUME of %v", g)
	l.locked(func() { g.paused, g.mayBePaused = false, false })
	l.operate("Resume", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Resume(ctx, "g", "t", g.partition, noOptions)
		return err
	})
}

// skip skips the first message that must still be delivered.
func (l *lifetime) skip(g *ledger) {
	var n int
	l.locked(func() { n = slices.IndexFunc(g.entries, func(e entry) bool { return e.status == statusRequired }) })
	if n < 0 {
		return
	}
	l.history.Printf("SKIP of %v offset %d", g, l.active.offsetOf(n))
	l.operate("Skip", func(ctx context.Context, c *marshal.KafkaCluster) error {
		_, err := c.Admin().Skip(ctx, "g", "t", g.partition, l.active.offsetOf(n), noOptions)
		return err
	})
	l.locked(func() { g.entries[n].status = statusSkipped })
}

func (l *lifetime) seek(g *ledger, n int) {
	l.history.Printf("SEEK of %v to %d", g, l.active.offsetOf(n))
	l.locked(func() { g.moveTo(n) })
	l.operate("Seek", func(ctx context.Context, c *marshal.KafkaCluster) error {
		m, err := c.NewMarshaler("ops", "g")
		if err != nil {
			return err
		}
		return m.Seek(ctx, "t", g.partition, l.active.offsetOf(n))
	})
	time.Sleep(2 * time.Second) // the owner updates Kafka's offset within CommitInterval
}

func deadLetterFilterOf(g *ledger) marshal.DeadLetterFilter {
	return marshal.DeadLetterFilter{DeadLetterTopic: "dlq", Topic: "t", Partitions: []int32{g.partition}}
}

func (l *lifetime) replay(g *ledger) {
	if g.mayBePaused {
		return
	}
	var force bool // without it, a replay leaves out the dead letters that are older than the history
	l.locked(func() { l.replaying, force = true, l.active.outlived || l.moved })
	defer l.locked(func() { l.replaying = false })
	l.removeDeadLetters("Replay", func(ctx context.Context, admin *marshal.Admin) (int, error) {
		result, err := admin.Replay(ctx, "g", deadLetterFilterOf(g), marshal.ReplayOptions{Force: force})
		return result.Selected - result.Unfinished, err
	})
}

func (l *lifetime) discard(g *ledger) {
	l.removeDeadLetters("Discard", func(ctx context.Context, admin *marshal.Admin) (int, error) {
		result, err := admin.Discard(ctx, "g", deadLetterFilterOf(g), noOptions)
		return result.Discarded, err
	})
}

// removeDeadLetters runs a replay or a discard, which returns how many dead letters it has removed from
// the waiting ones. Those must never be listed as waiting again.
func (l *lifetime) removeDeadLetters(what string, command func(context.Context, *marshal.Admin) (int, error)) {
	l.operate(what, func(ctx context.Context, c *marshal.KafkaCluster) error {
		before := l.checkDeadLetters(ctx, c.Admin())
		count, err := command(ctx, c.Admin())
		if err != nil {
			return err
		}
		l.history.Printf("%s removes %d of %d dead letters", what, count, len(before))
		after := l.waitingDeadLetters(ctx, c.Admin())
		for offset := range before {
			l.active.waiting[offset] = after[offset]
		}
		if len(after) != len(before)-count {
			l.violate("replays and discards persist", "%d dead letters are waiting after the command", len(after))
		}
		return nil
	})
}

// waitingDeadLetters returns the offsets of the waiting dead letters.
func (l *lifetime) waitingDeadLetters(ctx context.Context, admin *marshal.Admin) map[int64]bool {
	waiting := map[int64]bool{}
	for deadLetter, err := range admin.DeadLetters(ctx, "g", marshal.DeadLetterFilter{DeadLetterTopic: "dlq"}) {
		l.succeed("DeadLetters", err)
		waiting[deadLetter.Record.Offset] = true
	}
	return waiting
}
