package explain

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// ControlNotes returns what an operator should know before giving a command with the effect e.
func ControlNotes(c extension.Control, e extension.Effect, v diagnose.Caveats, now time.Time) (notes []string) {
	if e.Passed {
		return []string{fmt.Sprintf("The committed offset is already %d.", v.Committed)}
	}
	note := func(applies bool, text string) {
		if applies {
			notes = append(notes, text)
		}
	}
	note(v.NoWorker, "No running worker subscribes to the topic. Those that start will obey.")
	note(v.Earlier.Kind == extension.Pause && e.Recorded, "It was paused "+Attribution(v.Earlier, now)+".")
	note(c.Kind == extension.Pause, "A pause can be lost if no worker runs for over half of the coordination topic's retention (by default, after 3.5 days).")
	note(v.PausedLocally, "An owner's application has called Pause, which only it can undo; see marshal why.")
	note(v.Earlier.Kind == extension.Drain, "It was drained "+Attribution(v.Earlier, now)+".")
	note(c.Kind == extension.Drain, "A drain also applies after a restart with the same client ID.")
	if v.Blamed != nil {
		notes = append(notes, fmt.Sprintf("The owner reports a problem at offset %d, not at %d.", v.Blamed.Offset, c.Offset))
	} else if c.Kind == extension.Skip && v.Committed < c.Offset {
		notes = append(notes, fmt.Sprintf("Unfinished messages below offset %d are still processed.", c.Offset))
	}
	if v.LastTaken != nil {
		notes = append(notes, "This message may only be waiting for a commit: "+v.LastTaken.Text(now)+".")
	}
	note(v.Uncommitted, "A skip cannot interrupt the application. If it stays stuck, restart the worker.")
	return notes
}
