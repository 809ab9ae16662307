package once

import (
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// successors calls yield with each state that can follow s. If the action has broken an invariant,
// m.violation is set at that call.
func (m *model) successors(s state, yield func(worker int, action string, next state)) {
	do := func(i int, action string, change func(*state, *worker)) {
		next := s
		change(&next, &next.workers[i])
		if w := &next.workers[i]; w.step == 0 && m.knowsClaimEnded(w) {
			*w = worker{phase: ended} // the other fields no longer matter, so merge such states
		}
		yield(i, action, next)
	}
	m.groupActions(s, do)
	for i := range int(s.started) {
		m.workerActions(s, i, do)
	}
}

// knowsClaimEnded reports whether a worker has ended its claim, or has read that its lease is lost.
func (m *model) knowsClaimEnded(w *worker) bool {
	return w.phase == ended || m.logs.at(w.view).claim() != m.logs.at(w.claimed).claim()
}

type actionFunc func(worker int, action string, change func(*state, *worker))

func (m *model) groupActions(s state, do actionFunc) {
	i := int(s.started)
	if i > 0 && m.seeks && !s.lostMarks {
		do(i-1, "a member at feature level 4 writes a snapshot", func(s *state, _ *worker) {
			s.log, s.lostMarks = m.logs.after(s.log, oldSnapshot), true
		})
	}
	if s.started == m.claims {
		return
	}
	start := func(s *state, w *worker) {
		*w = worker{phase: loading, claimed: s.log, view: s.log, finished: s.reported}
		s.started++
		if s.sought {
			w.round = 1
		}
	}
	do(i, "starts after an eviction", func(s *state, w *worker) {
		s.log = m.logs.after(s.log, newOwner)
		start(s, w)
	})
	if i == 0 {
		return
	}
	do(i, "starts under the same epoch", func(s *state, w *worker) {
		s.workers[i-1].phase = ended
		start(s, w)
	})
	if m.seeks && !s.sought {
		do(i, "starts after an eviction and a Seek to the start", func(s *state, w *worker) {
			s.log, s.sought, s.reported = m.logs.after(m.logs.after(s.log, seek), newOwner), true, 0
			start(s, w)
		})
	}
}

func (m *model) workerActions(s state, i int, do actionFunc) {
	w := s.workers[i]
	current := i == int(s.started)-1
	unstable := s.workers[0].pending || s.workers[1].pending || s.workers[2].pending
	mayLoad := !unstable || !txn.LoadWaits()
	switch {
	case w.phase == loading && mayLoad:
		do(i, "loads", m.load)
	case w.phase == running && w.step == 0:
		for batch := range m.messages + 1 { // a transaction without messages models the commit that a new owner makes after loading a checkpoint
			if batch&w.finished == 0 {
				do(i, "writes its outputs", func(_ *state, w *worker) { m.begin(w, batch) })
			}
		}
	case w.step == txn.Unknown && w.open:
		do(i, "aborts with InitProducerId", func(_ *state, w *worker) { w.abort() })
	case w.step == txn.Unknown && mayLoad:
		do(i, "loads again", func(s *state, w *worker) { w.conclude(s.checkpoint == w.attempt) })
	case w.step != 0 && !w.step.Over():
		m.stepActions(s, i, do)
	}
	if current && w.phase == running && w.finished != s.reported {
		do(i, "reports its committed offset", func(s *state, w *worker) { s.reported = w.finished })
	}
	if w.open && s.failures < m.failures {
		do(i, "its transaction times out", func(s *state, w *worker) {
			s.failures++
			w.abort()
		})
	}
	if w.endInFlight {
		do(i, "its EndTxn arrives late", m.commit)
	}
}

var stepNames = map[txn.Step]string{
	txn.WriteCheckpoints: "writes its checkpoint", txn.Heartbeat: "reads a heartbeat back",
	txn.Check: "checks its claim", txn.End: "sends EndTxn",
}

func (m *model) stepActions(s state, i int, do actionFunc) {
	step := s.workers[i].step
	do(i, stepNames[step], func(s *state, w *worker) {
		ok := w.open
		switch step {
		case txn.WriteCheckpoints:
			w.pending = w.open
		case txn.Heartbeat: // an evicted instance's heartbeat has no effect, but the next step sees the eviction anyway
			w.view, ok = s.log, true
		case txn.Check:
			ok = txn.Holds(m.logs.at(w.view).world, m.logs.at(w.claimed).claim(), w.phase == running)
		case txn.End:
			if ok {
				m.commit(s, w)
			}
		}
		w.advance(ok)
	})
	if step == txn.End && s.failures < m.failures { // the failure of an earlier step has the same effect as a transaction timeout
		do(i, "sends EndTxn and gets no response", func(s *state, w *worker) {
			s.failures++
			w.endInFlight = w.open
			if w.step = step.Next(false); w.step != txn.Unknown && w.open {
				m.commit(s, w) // the EndTxn takes effect before the worker aborts
			}
			w.finishStep()
		})
	}
}

func (w *worker) advance(succeeded bool) {
	w.step = w.step.Next(succeeded)
	w.finishStep()
}

func (w *worker) finishStep() {
	if w.step == txn.Committed || w.step == txn.Aborted {
		w.abort()
		w.conclude(w.step == txn.Committed)
	}
}

func (w *worker) abort() { w.open, w.pending, w.endInFlight = false, false, false }

func (w *worker) conclude(committed bool) {
	if committed {
		w.finished |= w.batch
	}
	w.step, w.batch, w.attempt = 0, 0, 0
}

func (m *model) begin(w *worker, batch set) {
	covered := progress.Fit(w.finished.progress(), batch.progress(), txn.Capacity(txn.MaxMetadata))
	w.step, w.batch, w.open = txn.WriteOutputs.Next(true), batch, true
	w.attempt = m.store(txn.Checkpoint{Set: covered, TopicID: topicID, Mark: progress.MarkOf(m.logs.at(w.view).world)})
}

func (m *model) load(s *state, w *worker) {
	w.phase = running
	if s.checkpoint == 0 {
		return
	}
	log, c := m.logs.at(w.view), m.checkpoints[s.checkpoint-1]
	switch progress.Judge(c.TopicID, c.Mark, progress.Facts{TopicID: topicID, TokenBase: log.world.TokenBase(), Seek: log.extension.SeekMark(partition)}) {
	case progress.Use:
		w.finished = setOf(w.finished.progress().Union(c.Set))
	case progress.Unproven:
		if s.warned = true; !s.lostMarks {
			m.violation = "needless warning: a checkpoint was ignored although no seek mark was lost"
		}
	}
	if w == &s.workers[s.started-1] && w.finished&^s.outputs[w.round] != 0 {
		m.violation = "lost output: the owner skips a message whose output is not committed"
	}
}

// commit does what the brokers do when they receive EndTxn.
func (m *model) commit(s *state, w *worker) {
	if s.outputs[w.round]&w.batch != 0 && !s.warned {
		m.violation = "repeated output: a message's output is committed twice"
	}
	s.outputs[w.round] |= w.batch
	s.checkpoint = w.attempt
	w.abort()
}
