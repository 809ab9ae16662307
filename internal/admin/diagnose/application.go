package diagnose

import (
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// An application that commits by itself may hold good messages in a buffer while it hangs. So its oldest
// uncommitted message is to blame only if the owner says that it stands out.

const (
	inDoubtAdvice = "Nothing shows yet that this message is at fault. It may only be waiting for a flush, and the application may hang on " +
		"another message, or in that flush."
	restartAdvice = "Restart the worker. A skip ends the message's context, but cannot interrupt code that ignores it. " +
		"The skipped message is not delivered again, and the other uncommitted ones are."
)

// maxRemarks is how many workers' remarks one problem quotes.
const maxRemarks = 5

// inDoubt reports whether the message is uncommitted, and may merely wait for a flush. In a pool, such a message
// can be passed, so it must also be overdue. The count in the owner's heartbeat covers its other consumers, and an
// owner that is too old to mark the condition.
func (r *report) inDoubt() bool {
	standsOut := !r.Batch && (r.Successes == extension.SuccessesAmong || r.owner.Load.InFlight <= 1)
	return r.Reason == extension.ReasonUncommitted && (!standsOut || r.Cause == extension.CausePassed)
}

// addRemarks adds to p what the owners of some conditions say about their applications.
func (g *Group) addRemarks(p *Problem, s sharing) {
	var owners []*lease.Instance
	for _, r := range s {
		if (r.Reason == extension.ReasonUncommitted || r.Kind == "unread") && !slices.Contains(owners, r.owner) && len(g.reports.Remarks[r.owner.ID]) > 0 {
			owners = append(owners, r.owner)
		}
	}
	for _, owner := range owners[:min(len(owners), maxRemarks)] {
		where := ""
		if len(s.owners()) > 1 {
			where = "on " + owner.Client + ", "
		}
		for _, r := range g.reports.Remarks[owner.ID] {
			switch r.Kind {
			case extension.LastTaken:
				p.Text += "; " + where + r.Text(g.now)
				if p.Severity != Info {
					p.Command = peek(r.Key, r.Offset)
				}
			case extension.StuckAfterSkip:
				p.Text += "; " + where + r.Text(g.now)
				p.Severity, p.Advice = Error, restartAdvice
			}
		}
	}
}

// hung reports a member whose own Healthy says that its application hangs.
func (g *Group) hung(in *lease.Instance) Problem {
	remarks := g.reports.Remarks[in.ID]
	i := slices.IndexFunc(remarks, func(r extension.Remark) bool { return r.Kind == extension.Hung })
	if i < 0 {
		return Problem{}
	}
	p := Problem{
		Code: "hung_member", Severity: Warning, Text: fmt.Sprintf("%s hangs: %s", in.Client, remarks[i].Text(g.now)),
		Advice: "It cannot take over from another member while it hangs. Take a goroutine dump, then restart the worker. " +
			"A liveness probe on LivenessHandler restarts it for you.",
	}
	for _, r := range remarks {
		if r.Kind == extension.LastTaken {
			p.Text += "; " + r.Text(g.now)
		}
	}
	return p
}

// skipNotes returns what an operator should know before skipping a message.
func (g *Group) skipNotes(k lease.Key, offset, committed int64) (notes []string) {
	blamed, _ := sharing(g.reported[k]).split(func(r *report) bool { return r.blamesMessage() })
	doubtful, blamed := blamed.split((*report).inDoubt)
	if len(blamed) > 0 && !blamed.has(func(r *report) bool { return r.Offset == offset }) {
		notes = append(notes, fmt.Sprintf("The owner reports a problem at offset %d, not at %d.", blamed[0].Offset, offset))
	} else if committed < offset {
		notes = append(notes, fmt.Sprintf("Unfinished messages below offset %d are still processed.", offset))
	}
	if len(doubtful) > 0 {
		for _, r := range g.reports.Remarks[doubtful[0].owner.ID] {
			if r.Kind == extension.LastTaken && (r.Key != k || offset < r.Offset || offset > r.Last) {
				notes = append(notes, "This message may only be waiting for a commit: "+r.Text(g.now)+".")
			}
		}
	}
	if sharing(g.reported[k]).has(func(r *report) bool { return r.Reason == extension.ReasonUncommitted }) {
		notes = append(notes, "A skip ends the message's context. If the application stays stuck, restart the worker.")
	}
	return notes
}
