package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// ErrScattered means that the group cannot record a discard, because it has too many separate ranges.
var ErrScattered = fmt.Errorf("the selected dead letters are too scattered: a group records at most %d separate ranges of them; "+
	"discard the older ones, replay those in between, and repeat", extension.MaxDoneRanges)

// Discard records that some dead letters need no replay. No worker takes part. It is not safe for
// concurrent use.
type Discard struct {
	Group   Group
	Records []*extension.Discard

	Discarded int // the dead letters whose records have been read back
	Notes     []string
}

// Check evaluates the discard against the group's state in log. It returns an error if the group
// could not record it, and notes what could undo it.
func (d *Discard) Check(log *history.Log, now time.Time) error {
	w := log.World()
	fits, displaces := log.Extension().Replays().RoomFor(d.Records)
	if !fits {
		return fmt.Errorf("marshal: %w", ErrScattered)
	}
	var dropping, keeping []lease.InstanceID
	for in := range w.Instances() {
		switch {
		case !extension.SupportsReplay(w, in.ID):
			dropping = append(dropping, in.ID)
		case in.Status == lease.Alive:
			keeping = append(keeping, in.ID)
		}
	}
	d.Notes = discardNotes(diagnose.Clients(w, dropping), len(runningClients(w, keeping, now)) > 0, displaces)
	return nil
}

// runningClients returns the client IDs of the members whose leases have not expired.
func runningClients(w *lease.World, ids []lease.InstanceID, now time.Time) []string {
	return diagnose.Clients(w, diagnose.WithoutExpired(w, extension.Control{}, extension.Effect{TooOld: ids}, now).TooOld)
}

// discardNotes says what can undo a discard. old are the members whose snapshots drop it, and restored is
// whether another one runs that would write it again.
func discardNotes(old []string, restored, displaces bool) (notes []string) {
	names := strings.Join(old, ", ")
	switch {
	case len(old) > 0 && restored:
		notes = append(notes, "Too old to keep the record of a discard: "+names+". Newer workers restore it as long as one of them runs. "+
			"If none does, the dead letters can show as waiting again.")
	case len(old) > 0:
		notes = append(notes, "The discard may not hold. Too old to keep its record: "+names+". No newer worker is running to restore it, "+
			"so the dead letters can show as waiting again.")
	}
	if displaces {
		notes = append(notes, "The group's record of replayed and discarded dead letters is full, so the oldest of them show as waiting again.")
	}
	return append(notes, "Discarded dead letters show as waiting again if no worker runs for the coordination topic's retention "+
		"(7 days by default), or after a rollback of every worker to a release without marshal replay.")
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
