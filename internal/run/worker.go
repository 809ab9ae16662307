package run

// work makes calls until the runner stops. After a panic or runtime.Goexit in a call, a new goroutine
// takes over w with that failure as err. It is called without the lock.
func (r *Runner[M]) work(w *worker[M], err error) {
	calling := false
	defer func() {
		if calling {
			err := newPanicError(recover())
			r.wg.Go(func() { r.work(w, err) })
		}
	}()
	for r.next(w, err) {
		calling = true
		err = r.invoke(w)
		calling = false
	}
}

// next settles the call of w, which has returned err, and waits for another. It returns false when w must
// end. It is called without the lock.
func (r *Runner[M]) next(w *worker[M], err error) bool {
	c := &w.call
	var res result
	if err != nil {
		res = r.inspectCall(w, err)
	}
	w.backup.freeIfLarge()

	// Reading the clock is a large part of a message's cost. Unless something slow intervenes, one
	// reading both times the last call and checks the lease for the next.
	check := r.checkLease()
	if err == nil && r.continueSeries(w, check) {
		return true
	}
	fresh := err == nil && c.kind != callBatch
	if w.yieldDue {
		fresh = false
		r.yield(w, check.now)
	}
	timesClosely := !w.hasCall() || check.now-c.calledAt < leadTimeout
	if !r.exchange(w, res, check, fresh) {
		return false
	}
	if timesClosely || r.config.Timeout > 0 {
		// Waiting for the lock and waking other workers can take longer than a call. If that counted, quick calls
		// would look slow for as long as many workers share them, and so would never get fewer workers.
		// That wait must not shorten the timeout either.
		c.calledAt = r.config.Clock.Mono()
	}
	return true
}

// exchange is the part of next that needs the lock, and takes it. fresh is as for await.
func (r *Runner[M]) exchange(w *worker[M], res result, check leaseCheck, fresh bool) bool {
	c, endedAt := &w.call, check.now
	check = r.lockAfterCall(check)
	defer r.unlock()
	if w.leads && w.series.source != nil {
		fresh = false
		r.endSeries(w)
	}
	if !res.succeeded() { // it may pause all calls
		r.stopAllSeries()
	}

	switch {
	case !w.hasCall(): // w is new
		r.pool.waking = false
	case c.abandoned:
		r.recycle(c.tasks...)
		r.pool.stepDown(w)
		return false
	default:
		r.endCall(c, res, endedAt)
		r.settleCall(c, res, endedAt)
	}
	return r.await(w, check, fresh)
}

// await waits until w has a call to make, and returns false if w must end instead. fresh says that
// nothing slow has happened since check.
func (r *Runner[M]) await(w *worker[M], check leaseCheck, fresh bool) bool {
	p := &r.pool
	for ; !w.hasCall(); fresh = false {
		if !fresh || !check.valid { // a renewal may have come before the lock was taken
			check = r.checkLease()
		}
		switch {
		case r.startLetter(w, check):
		case r.stopping() && len(r.letters.due) == 0, p.hasSurplus():
			p.workers--
			p.stepDown(w)
			return false
		case !p.mayWork(w):
			r.park(w)
		case !r.hasWork() || r.admit(check, nil, nil) != mayStart || !r.step(w, check):
			r.park(w)
		}
	}
	return true
}

// park releases the lock until w is woken. It wakes no other worker, which could do no more than w.
func (r *Runner[M]) park(w *worker[M]) {
	p := &r.pool
	p.stepDown(w)
	p.idle = append(p.idle, w)
	r.unlockWithoutWaking()
	<-w.wake
	r.lockBesideSeries()
	p.waking = false
}

// step does what the queue asks for next, which may give w a call. It returns false if there is
// nothing to do.
func (r *Runner[M]) step(w *worker[M], check leaseCheck) bool {
	if r.batches != nil {
		return r.stepBatch(w, check)
	}
	switch {
	case r.steering == nil:
	case r.stepProbe(w, check):
		return true
	case !r.steering.probes.Admits(false):
		return false
	case r.startFromLine(w, check):
		return true
	}
	l := r.nextLane(w)
	if l == nil {
		return false
	}
	if l.Value.inSeries || !l.Value.open() {
		r.queue.Suspend(l) // the end of either makes the partition ready again
		return true
	}
	r.startTask(w, l, r.queue.Start(l), check)
	return true
}

// nextLane returns the partition that w should serve, or nil. A lead finishes the chunk of its last series, while
// that is in the CPU's cache. Half a chunk that was left behind would also keep its record batch pinned.
func (r *Runner[M]) nextLane(w *worker[M]) *lane[M] {
	if s := w.lastSeries; s != nil && !s.inSeries && len(s.decoded) > 0 && s.lane.Ready() {
		return s.lane
	}
	w.lastSeries = nil
	return r.queue.Next()
}

// startTask carries out a task that the queue has just started, or loads more if t is nil.
func (r *Runner[M]) startTask(w *worker[M], l *lane[M], t *task[M], check leaseCheck) {
	switch {
	case t == nil:
		r.load(l.Value)
	case t.Value.handlerRuns():
		r.startOne(w, t, check)
	default:
		r.giveUp(t)
	}
}

// startOne gives w a call of the handler for a task that the queue counts as running, if that may start.
func (r *Runner[M]) startOne(w *worker[M], t *task[M], check leaseCheck) {
	if v := r.admit(check, t.Value.source, t); v != mayStart {
		r.refuse(t, v)
		return
	}
	r.launchOne(w, callHandler, t, check)
	r.beginSeries(w, t)
}

// launchOne gives w a call for one task that has been admitted.
func (r *Runner[M]) launchOne(w *worker[M], kind callKind, t *task[M], check leaseCheck) {
	r.prepare(&w.call, kind, t.Value.replayed != nil, check.now)
	if t.Value.isSlowRetry() {
		w.call.slowRetry = true
		r.slow.Started(t)
	}
	r.enter(&w.call, t)
	r.launch(w, 1)
}

// refuse carries out a verdict other than mayStart, for a task that the queue counts as running.
func (r *Runner[M]) refuse(t *task[M], v verdict) {
	l := t.Value.source.lane
	switch v {
	case condemned:
		r.slow.Leave(t)
		r.giveUp(t)
	case letterWaits:
		r.queue.Block(l, t)
		r.move(stateParked, t)
		r.letters.parked = append(r.letters.parked, t)
		r.alarm.set(r.throttle.pauses.StartAt(callLetter.target()))
	case turnWaits:
		r.awaitTurn(t)
	case slowRetryWaits:
		r.block(t)
		r.slow.Join(t)
	case suspectWaits:
		r.queue.PutBack(l, t)
		r.move(stateQueued, t)
	default:
		r.queue.Block(l, t)
		r.queue.Unblock(l, t)
		r.move(stateQueued, t)
	}
}
