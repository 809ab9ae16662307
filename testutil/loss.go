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

// lossPermitsOverlap reports whether one of the losses covers a period in which a partition had two owners.
func lossPermitsOverlap(losses []Loss, began, until int64) bool {
	return slices.ContainsFunc(losses, func(l Loss) bool { return began >= l.From && until <= l.To })
}

// renumberTokens returns the logs with higher tokens for the claims that began after a loss, so that
// they exceed all tokens from before it. Otherwise a lost claim and a later one could share a token,
// because the truncated coordination topic reuses the offsets from which tokens are derived.
func renumberTokens(logs []ProcessLog, losses []Loss) []ProcessLog {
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
		e := tokenRenumberer{losses: losses, step: most - least + 1, began: map[claimID][]int64{}}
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

// claimID identifies a claim within the log of one process.
type claimID struct {
	Place
	token int64
}

// tokenRenumberer raises the fencing tokens in one process's log, according to how often coordination
// records were lost before each claim began.
type tokenRenumberer struct {
	losses []Loss
	step   int64
	began  map[claimID][]int64 // when each claim began, oldest first
}

func (e *tokenRenumberer) begin(p Place, token, at int64) {
	e.began[claimID{p, token}] = append(e.began[claimID{p, token}], at)
}

// token returns the renumbered fencing token of the claim that was current at the given time. If the
// log does not record that claim's start, the time that is first passed to this method for the claim
// counts as its start.
func (e *tokenRenumberer) token(p Place, token, at int64) int64 {
	began := at
	all := e.began[claimID{p, token}]
	if len(all) == 0 {
		all = e.began[claimID{Place{p.Topic, wholeTopic}, token}]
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
