// Package pace tells from the durations of recent calls how many workers are worth running. It has no clock,
// lock or goroutine.
//
// Handlers that wait need all the workers that Concurrency allows. Handlers that only compute for a few
// microseconds finish sooner on a few, because many would spend their time on the runner's lock.
package pace

import "time"

// Pace classifies the recent calls.
type Pace uint8

// The paces.
const (
	Slow  Pace = iota // calls may be waiting for something, so any number of workers may help
	Short             // calls only compute, so one worker for each CPU is enough
	Quick             // calls cost less than it would to share a partition among workers
)

const (
	// ShortCall is the longest call that is assumed not to have waited. A request to another process takes longer.
	ShortCall = 32 * time.Microsecond

	quickCall    = 2 * time.Microsecond // the longest average for Quick
	quickMessage = quickCall / 4        // is added to quickCall for each further message of a batch

	// LongCall is the most that one call counts for. The runner lets no call hold others back for longer.
	LongCall = time.Millisecond
	// tolerance is that of both sums in a Meter. It lets a few long calls pass, because any call looks slow when its
	// thread is preempted.
	tolerance = 4 * LongCall
)

// Meter follows the pace of a runner's calls.
type Meter struct {
	all    time.Duration // by how much they have exceeded quickCall
	waited time.Duration // by how much the longer ones have exceeded ShortCall; the others pay that off slowly
}

// NewMeter returns a Meter whose pace is Slow until some hundred calls have shown otherwise.
func NewMeter() Meter { return Meter{all: tolerance + LongCall, waited: tolerance + LongCall} }

// Pace returns the current pace.
func (m *Meter) Pace() Pace {
	switch {
	case m.all < tolerance:
		return Quick
	case m.waited < tolerance:
		return Short
	}
	return Slow
}

// Call records a call with one message.
func (m *Meter) Call(took time.Duration) {
	if took <= ShortCall {
		m.ShortCalls(1, took)
		return
	}
	took = min(took, LongCall)
	m.all, m.waited = add(m.all, took-quickCall), add(m.waited, took-ShortCall)
}

// ShortCalls records calls that each took at most ShortCall.
func (m *Meter) ShortCalls(calls int64, total time.Duration) {
	paid := time.Duration(calls) * quickCall
	m.all, m.waited = add(m.all, total-paid), add(m.waited, -max(paid, total/4))
}

// Batch records a call of a batch handler. Batches seldom take the lock, so they never make the pace Short.
func (m *Meter) Batch(took time.Duration, messages int) {
	m.all = add(m.all, min(took-time.Duration(messages-1)*quickMessage, LongCall)-quickCall)
	m.waited = 2 * tolerance
}

// add changes a sum. It lets none grow beyond twice the tolerance, so that old calls are soon forgotten.
func add(sum, change time.Duration) time.Duration { return min(max(sum+change, 0), 2*tolerance) }
