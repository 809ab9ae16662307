package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
)

// ErrScattered means that the group cannot record a discard, because it has too many separate ranges.
var ErrScattered = fmt.Errorf("the selected dead letters are too scattered: a group records at most %d separate ranges of them; "+
	"discard the older ones, replay those in between, and repeat", extension.MaxDoneRanges)

// Discard records that some dead letters need no replay. No worker takes part. It is not safe for
// concurrent use.
type Discard struct {
	Group   Group
	Records []*extension.Discard

	Discarded int      // the dead letters whose records have been read back
	TooOld    []string // client IDs
	Notes     []string
}

// Check evaluates the discard against the group's state in log. It returns an error if the group
// could not record it, and notes what could undo it.
func (d *Discard) Check(log *history.Log, now time.Time) (err error) {
	if d.TooOld, err = checkLevels(log.World(), "discard", now); err != nil {
		return err
	}
	fits, displaces := log.Extension().Replays().RoomFor(d.Records)
	if !fits {
		return fmt.Errorf("marshal: %w", ErrScattered)
	}
	d.Notes = nil
	if displaces {
		d.Notes = append(d.Notes, "The group's record of replayed and discarded dead letters is full, so the oldest of them show as waiting again.")
	}
	d.Notes = append(d.Notes, "Discarded dead letters can show as waiting again if no worker runs for over half of the coordination topic's retention "+
		"(by default, after 3.5 days).")
	return nil
}

// Execute joins the group after Check, and returns when every record has been read back.
func (d *Discard) Execute(ctx context.Context) error {
	m, err := join(ctx, d.Group, "discard")
	if err != nil {
		return err
	}
	defer leave(m)
	waiting, sent := slices.Clone(d.Records), map[*extension.Discard]time.Time{}
	step := func(v View) bool {
		for i := 0; i < min(len(waiting), maxUnconfirmed); {
			r := waiting[i]
			if v.Log.Extension().Replays().Discarded(r) {
				d.Discarded, waiting = d.Discarded+r.Count, slices.Delete(waiting, i, i+1)
				reader.ReportProgress(ctx)
				continue
			}
			i++
			if time.Since(sent[r]) >= controlResend && v.Log.World().Instance(v.Self) != nil {
				sent[r] = time.Now()
				v.Publish(r.Directive())
			}
		}
		return len(waiting) == 0
	}
	if !pollMember(ctx, m, step) {
		return fmt.Errorf("marshal: the discard was not confirmed in full, but may still take effect; repeating it is safe: %w",
			errors.Join(ctx.Err(), m.Err()))
	}
	awaitCheckpoint(ctx, m)
	return nil
}
