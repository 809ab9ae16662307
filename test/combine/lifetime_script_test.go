package combine

import (
	"testing"
	"time"
)

// runScript starts and stops the group's workers again and again. In their last run, no key is blocked
// and no partition is paused.
func (l *lifetime) runScript(t *testing.T) {
	l.t = t
	l.history.Printf("the plan: %+v %+v %+v", l.lifetimePlan, l.neighbourPlan, l.layout)
	l.startClusters()
	defer func() {
		for _, w := range l.workers {
			w.kill()
		}
		l.processes.Wait()
	}()

	if l.Neighbours > 0 { // the shard is older than the group
		l.advance(l.HistoryRetention * 3 / 4)
	}
	r := l.random
	l.produce()
	l.hold(true)
	long := r.IntN(l.Runs)
	for i := range l.Runs {
		length := logUniform(r, max(time.Second, l.UsualRun/30), l.UsualRun)
		if i == long {
			length = max(length, l.LongRun)
		}
		l.runWorkers(length)
		l.stayStopped(l.drawStop(r))
	}

	l.hold(false)
	l.indexShard()
	l.startWorker()
	for _, g := range l.active.ledgers {
		l.resume(g)
	}
	l.catchUp()
	l.endWorker(false)
	l.processes.Wait()
	l.checkState()
	for _, s := range l.sites() {
		l.checkResults(s)
	}
}

// advance lets time pass. It ends the test if a rule has been broken.
func (l *lifetime) advance(d time.Duration) {
	if l.t.Failed() {
		l.t.FailNow()
	}
	l.sleep(d)
	l.applyRetention()
	l.checkOffsets()
}

func (l *lifetime) hold(on bool) {
	l.history.Printf("the application holds its key: %v", on)
	l.locked(func() { l.holding = on })
}

// runWorkers runs workers for the given time, plus the time that the run's events take.
func (l *lifetime) runWorkers(length time.Duration) {
	r := l.random
	l.history.Printf("RUN of %v on %s", length, l.active.name)
	l.indexShard()
	for range pick(r, l.Workers, 1+r.IntN(l.Workers)) {
		l.startWorker()
		l.advance(logUniform(r, ms, 300*ms))
	}
	steps := 1 + r.IntN(3)
	for range steps {
		// This timing often leaves messages in flight at the next event, or at the end of the run.
		step := length / time.Duration(steps)
		rest := logUniform(r, ms, step)
		l.advance(step - rest)
		if !oneIn(r, 4) {
			l.produce()
		}
		l.advance(rest)
		switch n := r.IntN(16); {
		case n == 0 && l.Moves:
			l.move()
		case n == 1 && !l.moving():
			l.endWorker(r.IntN(100) < l.CrashPercent)
			l.startWorker()
		case n == 2 || n == 3:
			l.command()
		}
	}
	if length > time.Minute || oneIn(r, 8) || l.moving() && !oneIn(r, 4) {
		l.catchUp()
	}
	for crash := r.IntN(100) < l.CrashPercent; len(l.workers) > 0; {
		l.endWorker(crash)
		l.advance(logUniform(r, ms, 300*ms))
	}
	l.ending.Wait()
	l.arrival = time.Time{}
	if l.SameIDs {
		l.clientIDs = 0
	}
}

func (l *lifetime) stayStopped(length time.Duration) {
	r := l.random
	l.history.Printf("STOP of %v", length)
	l.advance(length / 2)
	if !oneIn(r, 4) {
		l.produce()
	}
	switch n := r.IntN(12); {
	case n == 0 && l.Moves:
		l.move()
	case n == 1 || n == 2:
		l.command()
	case n == 3:
		l.hold(!l.holding)
	}
	l.advance(length / 2)
	if oneIn(r, 3) {
		l.checkState()
	}
}
