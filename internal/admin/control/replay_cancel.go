package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Cancel ends the unfinished replays of a group.
type Cancel struct {
	Group      Group
	By, Reason string
}

// Pending returns the number of dead letters and messages that a cancellation would leave undelivered.
func Pending(replays *extension.Replays) (n int) {
	for _, q := range replays.Requests() {
		n += ReplayProgress{Outcomes: q.Outcomes}.Count(extension.ReplayPending)
	}
	return n
}

// Execute joins the group, and returns when it has no unfinished request.
func (c Cancel) Execute(ctx context.Context) error {
	m, err := join(ctx, c.Group, "replay")
	if err != nil {
		return err
	}
	defer leave(m)
	sent := map[uint64]time.Time{}
	step := func(v View) bool {
		open := slices.DeleteFunc(slices.Clone(v.Log.Extension().Replays().Requests()), (*extension.ReplayRequest).Finished)
		slices.Reverse(open) // or an owner would go on with a later request, whose messages would pass the earlier ones
		for _, q := range open[:min(len(open), maxUnconfirmed)] {
			if time.Since(sent[q.ID]) < controlResend || v.Log.World().Instance(v.Self) == nil {
				continue
			}
			if sent[q.ID].IsZero() {
				reader.ReportProgress(ctx)
			}
			sent[q.ID] = time.Now()
			v.Publish(q.Cancellation(c.By, c.Reason))
		}
		return len(open) == 0
	}
	if !pollMember(ctx, m, step) {
		return fmt.Errorf("marshal: the cancellation was not confirmed, so the replay may go on; repeating it is safe: %w", errors.Join(ctx.Err(), m.Err()))
	}
	awaitCheckpoint(ctx, m)
	return nil
}

// cancellations returns what a replay must write after another command has cancelled it. That command may not have
// seen a request that was on its way. The newest comes first, as in Cancel.Execute.
func (r *Replay) cancellations(now time.Time) (due []lease.Directive) {
	for _, f := range slices.Backward(r.requests) {
		if len(due) < maxUnconfirmed && now.Sub(f.cancelled) >= controlResend {
			f.cancelled, due = now, append(due, f.Cancellation(r.Progress.By, r.Reason))
		}
	}
	return due
}
