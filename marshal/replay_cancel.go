package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
)

// cancelCommand returns the command that ends the group's replays.
func (t *letterTool) cancelCommand() string {
	return "marshal replay -cancel" + explain.Flag("group", t.group) + t.connectionFlags()
}

// checkCancel refuses the flags that would suggest that only a part of a replay is cancelled.
func (r *replayer) checkCancel() error {
	for _, name := range append([]string{"no-superseded", "force"}, filterFlags...) {
		if isSet(r.flags, name) {
			return usagef("-cancel ends all replays of the group, and cannot be combined with -%s", name)
		}
	}
	return nil
}

// runCancel carries out marshal replay -cancel.
func (r *replayer) runCancel(ctx context.Context, admin *marshal.Admin) (err error) {
	report := controlReport{Action: "cancel", Group: r.group, Reason: r.control.Reason, DryRun: r.control.DryRun}
	if report.ControlResult, err = admin.CancelReplay(ctx, r.group, r.control); err != nil {
		_, missing := errors.AsType[*marshal.NotFoundError](err)
		if err = r.explain(ctx, err); !missing && report.Selected == 0 {
			err = &unreadableError{err}
		}
		report.Error = err.Error()
	}
	if r.json() {
		return cmp.Or(err, printRecordJSON(r.stdout, report))
	}
	if err != nil {
		return err
	}
	group, pending := printable(r.group), count(report.Selected, "message")
	line := fmt.Sprintf("Cancelled the replay in group %s, with up to %s left. Their dead letters stay waiting.", group, pending)
	if report.Selected == 0 {
		line = fmt.Sprintf("Nothing to do: group %s has no unfinished replay.", group)
	} else if report.DryRun {
		line = fmt.Sprintf("Dry run: would cancel the replay of %s in group %s.", pending, group)
	}
	return printLines(r.stdout, []string{line})
}
