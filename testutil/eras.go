package testutil

import (
	"math"
	"slices"
)

// Loss describes a period in which the brokers lost acknowledged records of the coordination topic.
// Times come from [Now].
type Loss struct {
	From    int64 // records written from this time on may be lost
	Elected int64 // records written from this time on are kept
	To      int64 // one lease duration after all workers saw the loss; owners may overlap until then
}

// permitted tells whether somebody may have been an owner beside the true one, who began at a time, until another.
func permitted(losses []Loss, began, until int64) bool {
	return slices.ContainsFunc(losses, func(l Loss) bool { return began >= l.From && until <= l.To })
}

// inEras makes the tokens of claims that began after a loss larger than all before it. A claim that was lost may have had the
// number that a later one has: the log that goes on does not know of it.
func inEras(logs []ProcessLog, losses []Loss) []ProcessLog {
	if len(losses) == 0 {
		return logs
	}
	least, most := int64(math.MaxInt64), int64(0)
	for i := range logs {
		for _, h := range logs[i].Handouts {
			least, most = min(least, h.Token), max(most, h.Token)
		}
		for _, h := range logs[i].Holdings {
			least, most = min(least, h.Token), max(most, h.Token)
		}
	}
	later := make([]ProcessLog, len(logs))
	for i, l := range logs {
		e := eras{losses: losses, step: most - least + 1, began: map[tenure][]int64{}}
		for _, h := range l.Holdings {
			if !h.Over {
				e.begin(h.Place, h.Token, h.Since)
			}
		}
		l.Handouts, l.Finishes, l.Refusals, l.Holdings = slices.Clone(l.Handouts), slices.Clone(l.Finishes), slices.Clone(l.Refusals), slices.Clone(l.Holdings)
		for k := range l.Handouts {
			h := &l.Handouts[k]
			h.Token = e.token(h.Place, h.Token, h.After)
		}
		for _, fs := range [][]Finish{l.Finishes, l.Refusals} {
			for k := range fs {
				fs[k].Token = e.token(fs[k].Place, fs[k].Token, fs[k].At)
			}
		}
		for k := range l.Holdings {
			h := &l.Holdings[k]
			h.Token = e.token(h.Place, h.Token, h.Noted)
		}
		later[i] = l
	}
	return later
}

// tenure is what one process has under one number.
type tenure struct {
	Place
	token int64
}

// eras tells what of one process belongs to which time between losses.
type eras struct {
	losses []Loss
	step   int64
	began  map[tenure][]int64 // in order
}

func (e *eras) begin(p Place, token, at int64) {
	e.began[tenure{p, token}] = append(e.began[tenure{p, token}], at)
}

// token gives the token of a claim as it was at a time. One that nobody noted the beginning of began when it is first asked for.
func (e *eras) token(p Place, token, at int64) int64 {
	began := at
	all := e.began[tenure{p, token}]
	if len(all) == 0 {
		all = e.began[tenure{Place{p.Topic, wholeTopic}, token}]
	}
	if len(all) == 0 {
		e.begin(p, token, at)
	}
	for i, b := range all {
		if i == 0 || b <= at {
			began = b
		}
	}
	for _, l := range e.losses {
		if began >= l.Elected {
			token += e.step
		}
	}
	return token
}
