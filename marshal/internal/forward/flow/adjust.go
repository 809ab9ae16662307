package flow

import "time"

// This file passes the result of a request on to the limits.

// recognizeTimeout returns TimedOut if a proxy has given up on the request, and otherwise o.
func (c *Controller) recognizeTimeout(q Request, o Outcome, now time.Duration) Outcome {
	limit := &c.concurrency
	if (o == BadGateway || o == Unavailable) && limit.missed(now-q.began, limit.usual, now-c.probes.workedAt, now) {
		return TimedOut
	}
	return o
}

func (c *Controller) adjustRate(q Request, o Outcome, now time.Duration) {
	switch {
	case o == Accepted:
		c.rate.accepted(q, now)
	case c.config.FixedRate, c.probes.passesRun():
		c.rate.perSecond = 0
	case o == Broken && q.history.breaks == 0:
		// Without this vote, a service that drops every request would make suspects of the whole backlog.
		c.rate.lower(refusalSteps, q, now)
	case o == Throttled, o == Unavailable:
		c.rate.refused(q, now)
	}
}

// adjustConcurrency also stops and resumes the ordinary requests.
func (c *Controller) adjustConcurrency(q Request, r Result, h *History, now time.Duration) {
	limit, probes, silent := &c.concurrency, &c.probes, c.probes.silentDuring(q)
	switch r.Outcome {
	case Accepted:
		limit.accepted(q, now)
		probes.worked(q, now)
	case Unusable, Rejected:
		probes.worked(q, now)
	case TimedOut:
		limit.timedOut(q)
		if silent && (!h.timedOut || q.inFlight > 1 || limit.current() == 1) { // a lone retry is as gentle as a probe
			probes.timeouts++
			if probes.timeouts >= min(fewFailures, limit.current()) {
				probes.stop()
				limit.ceiling.round = round{began: now}
			}
		}
		h.timedOut, h.passed = true, h.passed || !silent
		probes.ended(q, limit.timeout, now)
	case Failed, BadGateway, Deferred, Throttled, Unavailable:
		c.failedQuickly(q, r, now)
		h.failed = true
	default:
		probes.ended(q, 0, now)
	}
}

func (c *Controller) failedQuickly(q Request, r Result, now time.Duration) {
	probes, patience := &c.probes, time.Duration(0)
	if (r.Outcome == Throttled || r.Outcome == Unavailable) && r.Delay < failuresLast && c.traffic.answers > 0 {
		patience = time.Second // it may be a limit for each second
	}
	stop := probes.failed(!q.history.failed, c.concurrency.inFlight == 0, patience, now)
	probes.ended(q, 0, now)
	switch usesAttempts := r.Outcome == Failed || r.Outcome == BadGateway; {
	case c.config.FixedRate, usesAttempts && now-probes.since >= c.config.MaxOutage: // the latter become dead letters
		probes.resume()
	case stop:
		probes.stop()
	}
}
