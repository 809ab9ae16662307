package run

import (
	"fmt"
	"time"
)

// job is an unfinished message.
type job[M any] struct {
	message  *M      // the first attempt may change it; a failure restores it
	record   *record // within message
	offset   int64
	source   *source[M]
	bytes    int           // counted against the partition's share of memory
	slab     *slab         // what the message points into; nil if it has memory of its own
	failure  *failure      // its errors so far; nil if there were none
	replayed *replayed     // its place in a dead-letter replay request; nil for a fetched message
	queuedAt time.Duration // Mono since when it has waited for a batch

	postponedTo time.Duration // Mono; 0 unless it is postponed
	calls       uint32        // of the handler, that it has been in; a call and its repeats after Postpone are one
	repeats     bool          // its last call ended with Postpone, for it or an earlier message of its key
	shortDelays uint8         // see postponementFor

	state state         // only apply changes it
	batch *taskBatch[M] // in stateHeld
	call  *call[M]      // in the states of inCall
}

// state says where a message is. Each is one bit, so that a value can also be a set of states.
type state uint16

const (
	stateQueued      state = 1 << iota // it waits for its key, its turn, its backoff, or an operator
	stateHeld                          // it is in a batch that is being gathered or waits for a retry
	stateParked                        // it waits until OnDeadLetter is available again
	stateRunning                       // it is in a call
	stateInterrupted                   // that call was cancelled because the lease expired
	stateSkipped                       // that call was cancelled because an operator skipped the message
	stateDeadLetter                    // it is on its way to OnDeadLetter or the dead-letter topic
	stateAbandoned                     // it was skipped and has left the queue, but a call or a write still has it
	stateFinished                      // it has left the queue, and nothing refers to it

	inCall = stateRunning | stateInterrupted | stateSkipped
	active = inCall | stateDeadLetter // a drain waits for these
)

// in reports whether s is one of a set of states.
func (s state) in(set state) bool { return s&set != 0 }

// origins returns the states from which a message can get to s.
func (s state) origins() state {
	switch s {
	case stateQueued:
		return stateQueued | stateHeld | stateParked | stateRunning | stateInterrupted | stateDeadLetter
	case stateHeld:
		return stateQueued | stateHeld
	case stateParked:
		return stateDeadLetter
	case stateRunning:
		return stateQueued | stateHeld | stateDeadLetter
	case stateInterrupted:
		return stateRunning
	case stateSkipped:
		return stateRunning | stateInterrupted
	case stateDeadLetter:
		return stateQueued | stateRunning
	case stateAbandoned:
		return stateSkipped | stateDeadLetter
	}
	return active
}

// apply changes the state, and forgets what belonged to the previous one. It returns false if the change
// is not one that origins lists.
func (j *job[M]) apply(to state) (expected bool) {
	expected = j.state.in(to.origins())
	j.state = to
	if to != stateHeld {
		j.batch = nil
	}
	if !to.in(inCall) {
		j.call = nil
	}
	return expected
}

// hold makes a waiting message a member of b, or of no batch if b is nil.
func (j *job[M]) hold(b *taskBatch[M]) {
	if b == nil {
		j.apply(stateQueued)
		return
	}
	j.apply(stateHeld)
	j.batch = b
}

// handlerRuns reports whether the message's calls go to the handler, and not to a dead letter.
func (j *job[M]) handlerRuns() bool { return j.failure == nil || j.failure.state == retrying }

// move changes the state of tasks of one source, and tells the drains if some are no longer active. The
// queue must already know of the change.
func (r *Runner[M]) move(to state, tasks ...*task[M]) {
	before := r.active
	for _, t := range tasks {
		j, from := &t.Value, t.Value.state
		if !j.apply(to) {
			r.host.Warn(fmt.Sprintf("internal error: offset %d went from state %#x to %#x; please report this", j.offset, from, to))
		}
		if from.in(active) {
			r.active--
		}
		if to.in(active) {
			r.active++
		}
	}
	if r.active < before {
		r.notifyDrains(tasks[0].Value.source)
	}
}
