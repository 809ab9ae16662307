package testutil

import (
	"fmt"
	"slices"
)

// Plant adds a violation to valid evidence, in order to test the checkers. The argument what
// selects the violation:
//
//   - "overlap", "loss" or "regression", which [Judge] must detect
//   - "stale", a delivery under an old token after a handover, which [Linearize] must detect
//   - "released", a delivery after the claim ended, which [Linearize] must detect
//
// Plant returns an error if what is none of these, or if the evidence has no suitable delivery.
func Plant(e *Evidence, what string) error {
	switch what {
	case "overlap":
		return plantOverlap(e)
	case "loss":
		return plantLoss(e)
	case "regression":
		return plantRegression(e)
	case "stale":
		return plantLate(e, what, func(over, by Holding) bool { return !by.Over && by.Place == over.Place && by.Token > over.Token })
	case "released":
		return plantLate(e, what, func(over, by Holding) bool { return by == over })
	}
	return fmt.Errorf("plant %q: unknown violation; use overlap, loss, regression, stale or released", what)
}

// plantOverlap adds a process that receives a message between two deliveries of another process's claim.
func plantOverlap(e *Evidence) error {
	for i := range e.Logs {
		for k, x := range e.Logs[i].Handouts {
			for _, x2 := range e.Logs[i].Handouts[k+1:] {
				if x2.Place == x.Place && x2.Token == x.Token && x2.Before-x.After >= 4 {
					y := x2
					y.Token, y.Before, y.After = x.Token+1, x.After+1, x2.Before-1
					e.Logs = append(e.Logs, ProcessLog{Process: "planted", Handouts: []Handout{y}})
					return nil
				}
			}
		}
	}
	return fmt.Errorf("plant overlap: no claim received two messages")
}

// plantLoss removes the messages of one delivery from all logs.
func plantLoss(e *Evidence) error {
	for i := range e.Logs {
		if len(e.Logs[i].Handouts) == 0 {
			continue
		}
		gone := e.Logs[i].Handouts[0]
		meets := func(p Place, first, last int64) bool {
			return p == gone.Place && first <= gone.Last && last >= gone.First
		}
		for k := range e.Logs {
			l := &e.Logs[k]
			l.Handouts = slices.DeleteFunc(slices.Clone(l.Handouts),
				func(h Handout) bool { return meets(h.Place, h.First, h.Last) })
			l.Finishes = slices.DeleteFunc(slices.Clone(l.Finishes),
				func(f Finish) bool { return meets(f.Place, f.First, f.Last) })
		}
		return nil
	}
	return fmt.Errorf("plant loss: no messages were delivered")
}

// plantRegression redelivers a claim's first message right after its last.
func plantRegression(e *Evidence) error {
	for i := range e.Logs {
		l := &e.Logs[i]
		if len(l.Handouts) == 0 {
			continue
		}
		again := l.Handouts[0]
		for _, h := range l.Handouts {
			if h.Place == again.Place && h.Token == again.Token {
				again.Before, again.After = max(again.Before, h.After+1), max(again.After, h.After+2)
			}
		}
		l.Handouts = append(slices.Clone(l.Handouts), again)
		return nil
	}
	return fmt.Errorf("plant regression: no messages were delivered")
}

// plantLate adds a delivery under the token of a claim that has ended. The callback selects a logged
// start or end of a claim, and the delivery is placed just after that entry.
func plantLate(e *Evidence, what string, after func(over, by Holding) bool) error {
	for i := range e.Logs {
		l := &e.Logs[i]
		for _, over := range l.Holdings {
			at := slices.IndexFunc(l.Handouts, func(h Handout) bool { return h.Place == over.Place && h.Token == over.Token })
			if !over.Over || at < 0 {
				continue
			}
			for k := range e.Logs {
				for _, by := range e.Logs[k].Holdings {
					if !after(over, by) {
						continue
					}
					late := l.Handouts[at]
					for _, h := range l.Handouts {
						if h.Place == over.Place && h.Token == over.Token {
							late.First = max(late.First, h.Last+1)
						}
					}
					late.Last, late.Before, late.After = late.First, by.Noted+1, by.Noted+2
					l.Handouts = append(slices.Clone(l.Handouts), late)
					return nil
				}
			}
		}
	}
	return fmt.Errorf("plant %s: no claim that received a message has ended", what)
}
