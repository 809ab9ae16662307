package run

import (
	"context"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/run/output"
)

// A dead-letter replay delivers messages that the group has finished before. One goroutine per
// partition reads them again (replay_read.go), and enqueue adds them to the partition's queue along with new
// messages. From there they are ordinary tasks, except that they end in an outcome and not in a
// commit. A message that retention has removed is read from its dead letter; see replay_letters.go.

// replayedPerLoad makes a replay and new messages take turns.
const replayedPerLoad = 64

type replayKey struct{}

// IsReplay reports whether ctx belongs to a call for a replayed message.
func IsReplay(ctx context.Context) bool { return ctx.Value(replayKey{}) == true }

// WithReplay returns a context for which IsReplay is true.
func WithReplay(ctx context.Context) context.Context {
	return context.WithValue(ctx, replayKey{}, true)
}

// DeadLetterTopic returns Options.DeadLetterTopic. It needs no lock.
func (r *Runner[M]) DeadLetterTopic() string { return r.config.DeadLetterTopic }

// Replay makes p follow the group's requests for it, and returns the outcomes that they lack. It starts
// on new requests, and drops the messages that have got an outcome elsewhere or whose request is gone.
func (r *Runner[M]) Replay(p *Partition[M], requests []*extension.ReplayRequest) []extension.ReplayResult {
	r.lockAndStopSeries()
	defer r.unlock()
	if p.replays == nil {
		p.replays = &replayBook{room: make(chan struct{}, 1), sharedRoom: r.replayRoom}
	}
	results, dropped := p.replays.follow(requests)
	for _, m := range dropped {
		r.dropReplayed(p, m)
	}
	if q, _ := p.replays.unread(); q != nil && !p.replays.reading && r.started && !r.stopping() {
		r.attach(p)
		if l := r.lanes[p.Key]; l != nil && l.Value != nil && l.Value.partition == p {
			s := l.Value
			p.replays.reading = true
			r.wg.Go(func() { r.readReplay(s) })
		}
	}
	return results
}

// dropReplayed removes the task of m, or cancels its call. If that call has succeeded and the replay is cancelled,
// its outputs get as long as in a drain, or the next replay would repeat them.
func (r *Runner[M]) dropReplayed(p *Partition[M], m *replayed) {
	l := r.lanes[p.Key]
	if l == nil || l.Value == nil || l.Value.partition != p {
		return
	}
	s, matches := l.Value, func(t *task[M]) bool { return t.Value.replayed == m }
	if m.submitted && m.request.Outcomes[m.entries[0]] == extension.ReplayRefused {
		time.AfterFunc(r.config.DrainTimeout, func() {
			r.lockAndStopSeries()
			defer r.unlock()
			r.dropOutputs(s, func(e *output.Entry) bool { return s.outputs.replayed[e] == m })
		})
	} else if i := slices.IndexFunc(s.replayed, matches); i >= 0 {
		r.recycle(s.replayed[i])
		s.replayed = slices.Delete(s.replayed, i, i+1)
	} else if i := slices.IndexFunc(l.Waiting(), matches); i >= 0 {
		t := l.Waiting()[i]
		r.queue.Remove(l, t)
		r.recycle(t)
	} else if i := slices.IndexFunc(l.Running(), matches); i < 0 {
		r.skip(p, m.offset) // the key function or the outbox may have it
	} else {
		r.skipActive(l.Running()[i])
	}
}

// takeReplayed moves the next replayed messages of s to tasks.
func (s *source[M]) takeReplayed(tasks []*task[M], limit int) []*task[M] {
	n := min(len(s.replayed), limit)
	tasks, s.replayed = append(tasks, s.replayed[:n]...), s.replayed[n:]
	return tasks
}
