package combine

import (
	"testing"
	"time"
)

// play alternates runs and stops. In the last run nothing holds the group back.
func (l *life) play(t *testing.T) {
	l.t = t
	l.history.Printf("the plan: %+v %+v %+v", l.lifePlan, l.neighbourPlan, l.layout)
	l.startClusters()
	defer func() {
		for _, w := range l.workers {
			w.kill()
		}
		l.processes.Wait()
	}()

	if l.Neighbours > 0 { // the shard is older than the group
		l.pass(l.HistoryRetention * 3 / 4)
	}
	r := l.random
	l.produce()
	l.hold(true)
	long := r.IntN(l.Runs)
	for i := range l.Runs {
		length := magnitude(r, max(time.Second, l.UsualRun/30), l.UsualRun)
		if i == long {
			length = max(length, l.LongRun)
		}
		l.playRun(length)
		l.playStop(l.drawStop(r))
	}

	l.hold(false)
	l.indexShard()
	l.startWorker()
	for _, g := range l.here.ledgers {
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

// pass lets time pass. It ends a life that has broken a rule.
func (l *life) pass(d time.Duration) {
	if l.t.Failed() {
		l.t.FailNow()
	}
	l.sleep(d)
	l.age()
	l.checkOffsets()
}

func (l *life) hold(on bool) {
	l.history.Printf("the application holds its key: %v", on)
	l.locked(func() { l.holding = on })
}

// playRun runs workers for that long, plus the time that its events take.
func (l *life) playRun(length time.Duration) {
	r := l.random
	l.history.Printf("RUN of %v on %s", length, l.here.name)
	l.indexShard()
	for range pick(r, l.Workers, 1+r.IntN(l.Workers)) {
		l.startWorker()
		l.pass(magnitude(r, ms, 300*ms))
	}
	steps := 1 + r.IntN(3)
	for range steps {
		// The next event, or the end of the run, often finds messages in flight.
		step := length / time.Duration(steps)
		rest := magnitude(r, ms, step)
		l.pass(step - rest)
		if !oneIn(r, 4) {
			l.produce()
		}
		l.pass(rest)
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
		l.pass(magnitude(r, ms, 300*ms))
	}
	l.ending.Wait()
	l.arrival = time.Time{}
	if l.SameIDs {
		l.clientIDs = 0
	}
}

func (l *life) playStop(length time.Duration) {
	r := l.random
	l.history.Printf("STOP of %v", length)
	l.pass(length / 2)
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
	l.pass(length / 2)
	if oneIn(r, 3) {
		l.checkState()
	}
}
