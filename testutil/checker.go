package testutil

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/problems"
)

// Evidence is the input of [Judge] and [Linearize].
type Evidence struct {
	// Logs holds the delivery logs of all workers, and of the process that killed or froze them.
	Logs []ProcessLog
	// Produced holds the offsets that were written to each partition. Only Judge uses it.
	Produced map[Place][]Span

	// CommitWithin is the longest time that a finished message may stay uncommitted: the commit
	// interval plus one heartbeat interval. Judge reports the redelivery of a message that was
	// finished longer than that before a kill, a freeze or a Loss. Zero disables the check.
	CommitWithin time.Duration

	// Losses lists the periods in which the coordination topic lost acknowledged records. A loss
	// permits some overlaps and redeliveries, which the checkers count separately from violations.
	// See docs/contributing/protocol.md.
	Losses []Loss

	// FastReclaim allows a process to replace a running one that has the same client ID. Linearize
	// then accepts the Reclaimed exception.
	FastReclaim bool
	// Recreated indicates that topics were re-created during the run. Linearize then allows offsets
	// to restart under one fencing token.
	Recreated bool

	// FinishedRanges indicates that every worker recorded finished ranges and had no reason to drop
	// any. Judge then reports the redelivery of a finished message even if an earlier message was
	// unfinished.
	FinishedRanges bool
}

// Judge checks delivery logs for four kinds of violation:
//
//   - Lost: a message was never delivered, or it was unfinished when a later claim started at a
//     higher offset, or it was neither finished nor delivered to the partition's last claim. If no
//     log records finished messages, every delivered message counts as finished.
//   - Unknown: an offset was delivered but never produced.
//   - Overlap: claim X of a partition received a message, then claim Y did, then X did again. Judge
//     counts this only if each call started after the previous one returned, so that scheduling
//     delays cannot explain it.
//   - Regression: offsets did not increase within a claim, two processes used the same fencing
//     token, an older token was used after a newer one, or a finished message was redelivered
//     without cause.
//
// The run must not contain a Seek. The last claim of each partition must have had time to finish
// its messages.
func Judge(e Evidence) *Verdict {
	problems.WarnOfTinyDurations("Evidence", e, warn)
	e.Logs = renumberTokens(e.Logs, e.Losses)
	j := &checker{Evidence: e, v: &Verdict{}, finished: make(map[Place][]finish)}
	for p, in := range e.Produced {
		j.places = append(j.places, p)
		j.v.Produced += setOf(in...).count()
	}
	byPlace := make(map[Place][]handout)
	for i := range e.Logs {
		l := &e.Logs[i]
		for _, h := range l.Handouts {
			byPlace[h.Place] = append(byPlace[h.Place], handout{h, l})
		}
		for _, f := range l.Finishes {
			j.finished[f.Place] = append(j.finished[f.Place], finish{f, l})
			j.commits = true
		}
	}
	for p := range byPlace {
		if _, ok := e.Produced[p]; !ok {
			j.places = append(j.places, p)
		}
	}
	slices.SortFunc(j.places, func(a, b Place) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	for _, p := range j.places {
		j.checkPartition(p, byPlace[p])
	}
	slices.SortStableFunc(j.v.Handovers, func(a, b Handover) int { return cmp.Compare(a.At, b.At) })
	slices.SortStableFunc(j.v.Failovers, func(a, b Failover) int { return cmp.Compare(a.At, b.At) })
	return j.v
}

type checker struct {
	Evidence
	v        *Verdict
	places   []Place
	finished map[Place][]finish
	commits  bool // at least one log records finished messages
}

type handout struct {
	Handout
	by *ProcessLog
}

type finish struct {
	Finish
	by *ProcessLog
}

// claim holds all deliveries of one partition under one fencing token.
type claim struct {
	token    int64
	by       *ProcessLog
	handouts []Handout // the deliveries, ordered by when their calls started
	offsets  spans
	begins   int64 // when the earliest delivering call started
	first    int64 // when the first delivery returned
	lastCall int64 // when the latest delivering call started
	last     int64 // when the last delivery returned
}

func (j *checker) report(kind string, p Place, format string, args ...any) {
	j.v.Findings = append(j.v.Findings, Finding{p, kind, fmt.Sprintf(format, args...)})
}

func (j *checker) regression(p Place, format string, args ...any) {
	j.v.Regressions++
	j.report("regression", p, format, args...)
}

func (j *checker) checkPartition(p Place, hs []handout) {
	claims := j.claims(p, hs)
	for i := range claims {
		j.checkOffsetOrder(p, claims[i])
		for k := range i {
			j.checkClaimPair(p, claims[k], claims[i])
		}
		j.checkRedeliveries(p, claims, i)
	}
	j.checkLost(p, claims)
	j.measureMoves(p, claims)
}

// claims groups the deliveries of a partition by fencing token, and returns the claims in token order.
func (j *checker) claims(p Place, hs []handout) []*claim {
	byToken := make(map[int64]*claim)
	for _, h := range hs {
		c := byToken[h.Token]
		if c == nil {
			c = &claim{token: h.Token, by: h.by}
			byToken[h.Token] = c
		}
		if c.by != h.by {
			j.regression(p, "token %d is used by %s and by %s", h.Token, c.by.Process, h.by.Process)
		}
		c.handouts = append(c.handouts, h.Handout)
	}
	var claims []*claim
	for _, t := range sortedKeys(byToken) {
		c := byToken[t]
		slices.SortStableFunc(c.handouts, func(a, b Handout) int { return cmp.Compare(a.Before, b.Before) })
		h := c.handouts[0]
		c.begins, c.first, c.lastCall, c.last = h.Before, h.After, h.Before, h.After
		runs := make([]Span, len(c.handouts))
		for i, h := range c.handouts {
			runs[i] = Span{h.First, h.Last + 1}
			c.first, c.last = min(c.first, h.After), max(c.last, h.After)
			c.lastCall = h.Before
		}
		c.offsets = setOf(runs...)
		claims = append(claims, c)
	}
	return claims
}

// checkOffsetOrder checks that the offsets of one claim increase. It compares two calls only if one
// started after the other returned.
func (j *checker) checkOffsetOrder(p Place, c *claim) {
	ended := slices.Clone(c.handouts)
	slices.SortFunc(ended, func(a, b Handout) int { return cmp.Compare(a.After, b.After) })
	seen, next := int64(-1), 0
	for _, h := range c.handouts {
		for ; next < len(ended) && ended[next].After < h.Before; next++ {
			seen = max(seen, ended[next].Last)
		}
		if h.First <= seen {
			j.regression(p, "%s, token %d: offset %d after offset %d", c.by.Process, c.token, h.First, seen)
		}
	}
}

// checkClaimPair checks two claims of a partition for overlaps and for token order. x has the smaller token.
func (j *checker) checkClaimPair(p Place, x, y *claim) {
	alternate := interleaved(x, y) || interleaved(y, x)
	switch {
	case (alternate || x.lastCall > y.first) && lossPermitsOverlap(j.Losses, y.first, x.lastCall):
		j.v.Excused++
	case alternate:
		j.v.Overlaps++
		j.report("overlap", p, "%s (token %d) and %s (token %d) received messages alternately",
			x.by.Process, x.token, y.by.Process, y.token)
	case x.lastCall > y.first:
		j.regression(p, "%s requested and received a message under token %d after %s had one under token %d",
			x.by.Process, x.token, y.by.Process, y.token)
	}
}

// interleaved reports whether a delivery of y certainly lies between two deliveries of x.
func interleaved(x, y *claim) bool {
	return slices.ContainsFunc(y.handouts, func(h Handout) bool { return h.Before > x.first && h.After < x.lastCall })
}

// checkRedeliveries finds the messages that were redelivered to claims[n], and their causes. It
// attributes each to the newest earlier claim that had received it.
func (j *checker) checkRedeliveries(p Place, claims []*claim, n int) {
	before, y := claims[:n], claims[n]
	var delivered int64
	for _, h := range y.handouts {
		delivered += h.Last + 1 - h.First
	}
	j.v.Duplicates += delivered - y.offsets.count() // offsets that one claim received twice; checkOffsetOrder reports them
	rest := y.offsets
	for i := len(before) - 1; i >= 0 && len(rest) > 0; i-- {
		x := before[i]
		again := rest.and(x.offsets)
		if len(again) == 0 {
			continue
		}
		rest = rest.without(again)
		cause, at := j.cause(x, y)
		if i+1 < len(before) {
			if cause == "" { // a loss of coordination records may have rewound the next claim, which then left these offsets to a later owner
				cause, at = j.cause(x, before[i+1])
			}
			for _, between := range before[i+1:] { // if y began during a loss, an earlier one may still be the cause
				if earlier, cutoff := j.cause(x, between); cause == AfterLoss && earlier == AfterLoss {
					at = min(at, cutoff)
				}
			}
			at = min(at, before[i+1].first) // the old claim's commits no longer counted once its successor had started
		}
		done := j.finishedBy(p, x.by, at).without(refused(p, x))
		known := again.and(done)
		if cause == "" || x.by.concurrent() {
			cause = cmp.Or(cause, NotFinished)
			above := known.and(j.uncovered(x, claims[i+1:], done))
			j.addDuplicates(p, above, x, y, AboveOne)
			again, known = again.without(above), known.without(above)
		}
		for _, s := range known {
			j.addDuplicate(Duplicate{p, s, x.by.Process, y.by.Process, NoCause})
			j.regression(p, "%s received %v again, which %s had finished", y.by.Process, s, x.by.Process)
		}
		j.addDuplicates(p, again.without(known), x, y, cause)
	}
}

func (j *checker) addDuplicates(p Place, again spans, x, y *claim, cause Cause) {
	for _, s := range again {
		j.addDuplicate(Duplicate{p, s, x.by.Process, y.by.Process, cause})
	}
}

func (j *checker) addDuplicate(d Duplicate) {
	j.v.Duplicates += d.Offsets.To - d.Offsets.From
	j.v.Repeats = append(j.v.Repeats, d)
}

// cause returns the kill, freeze or loss of coordination records that can explain why messages of claim
// x were redelivered to claim y, or "" if there is none. It also returns a cutoff time. Messages that x
// finished by then must have been committed, so the cause does not excuse their redelivery.
func (j *checker) cause(x, y *claim) (Cause, int64) {
	kill, freeze := j.disruptions(x, y)
	cause, at := Cause(""), y.first
	switch {
	case kill != nil:
		cause, at = AfterKill, kill.At
	case freeze != nil:
		cause, at = AfterFreeze, freeze.At
	default:
		i := slices.IndexFunc(j.Losses, func(l Loss) bool { return y.first >= l.From && y.begins <= l.To })
		if i < 0 {
			return cause, at
		}
		cause, at = AfterLoss, j.Losses[i].From
	}
	if j.CommitWithin == 0 {
		return cause, -1
	}
	return cause, at - j.CommitWithin.Nanoseconds()
}

// disruptions returns the kill and the first freeze of the process that held claim x. It considers only
// the time from the start of x to the first delivery to the later claim y. Each result is nil if there
// was none.
func (j *checker) disruptions(x, y *claim) (kill, freeze *Happening) {
	for i := range j.Logs {
		for k := range j.Logs[i].Happenings {
			h := &j.Logs[i].Happenings[k]
			if h.Process != x.by.Process || h.At < x.begins || h.At > y.first {
				continue
			}
			if h.What == Killed {
				kill = h
			}
			if h.What == Frozen && (freeze == nil || h.At < freeze.At) {
				freeze = h
			}
		}
	}
	return kill, freeze
}

// refused returns the offsets of a claim whose Commit failed because the claim had ended.
func refused(p Place, x *claim) spans {
	var all []Span
	for _, f := range x.by.Refusals {
		if f.Place == p && f.Token == x.token {
			all = append(all, Span{f.First, f.Last + 1})
		}
	}
	return setOf(all...)
}

// finishedBy returns the offsets of a partition that a process had finished by the given time. If the
// process is nil, it covers all processes.
func (j *checker) finishedBy(p Place, by *ProcessLog, at int64) spans {
	var done []Span
	if !j.commits {
		for i := range j.Logs {
			for _, h := range j.Logs[i].Handouts {
				if h.Place == p && h.After <= at && (by == nil || by == &j.Logs[i]) {
					done = append(done, Span{h.First, h.Last + 1})
				}
			}
		}
	}
	for _, f := range j.finished[p] {
		if f.At <= at && (by == nil || by == f.by) {
			done = append(done, Span{f.First, f.Last + 1})
		}
	}
	return setOf(done...)
}
