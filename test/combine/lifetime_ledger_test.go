package combine

import (
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// status says whether the manual requires, allows or forbids the next delivery of a message.
type status string

const (
	statusRequired  status = "required"   // it must be delivered
	statusFinished  status = "finished"   // it must not be delivered, because the application has finished it
	statusMayRepeat status = "may repeat" // it may be delivered, because the group may not know that it is finished
	statusOptional  status = "optional"   // it may be delivered or passed over
	statusPassed    status = "passed"     // it must not be delivered, because the offset was moved past it
	statusSkipped   status = "skipped"    // it must not be delivered, because an operator has skipped it
)

// entry is what a ledger knows about a message.
type entry struct {
	status      status
	by          *lifetimeWorker // the worker that finished it last
	at          time.Time       // when that worker finished it
	round       int             // increases whenever the message's output or dead letter may be written again despite ExactlyOnce
	needsResult bool            // its output or dead letter must be in Kafka
}

// ledger is the model of one partition on one cluster. It identifies a message by its number, which is
// the same on both clusters.
type ledger struct {
	site      *site
	partition int32
	entries   []entry

	recorded    bool // the coordination topic is known to have the committed offset
	external    bool // a tool has set Kafka's offset, and the group may not have adopted it yet
	paused      bool
	mayBePaused bool // it is paused, or was paused when the group's history may have been lost
}

func (g *ledger) String() string { return fmt.Sprintf("t/%d on %s", g.partition, g.site.name) }

func (g *ledger) describe(n int) string {
	return fmt.Sprintf("%v offset %d (%s)", g, g.site.offsetOf(n), g.entries[n].status)
}

// allowRepeats allows the redelivery of the messages whose number is at least from.
func (g *ledger) allowRepeats(from int) {
	for n := from; n < len(g.entries); n++ {
		switch e := &g.entries[n]; e.status {
		case statusFinished:
			e.status = statusMayRepeat
		case statusPassed, statusSkipped:
			e.status = statusOptional
		}
	}
}

// allowNewResults allows each redelivered message to write its output or dead letter once more, despite ExactlyOnce.
func (g *ledger) allowNewResults() {
	for n := range g.entries {
		g.entries[n].round++
	}
}

// makeOptional allows the group to skip the messages whose number is less than below.
func (g *ledger) makeOptional(below int) {
	for n := range below {
		if e := &g.entries[n]; e.status == statusRequired || e.status == statusMayRepeat {
			e.status = statusOptional
		}
	}
}

const maxCommitDelay = 1500 * ms // CommitInterval, plus a transaction and some round trips

// mayHoldUp reports whether a crashed worker's open transaction may have kept another worker from
// committing a message that it finished at the given time. The embedded broker then reports every
// partition of the group as unstable; Kafka does not.
func (s *site) mayHoldUp(finished time.Time) bool {
	return slices.ContainsFunc(s.crashes, func(crash time.Time) bool {
		return finished.After(crash.Add(-maxCommitDelay)) && finished.Before(crash.Add(txn.Timeout))
	})
}

// interrupt records that a worker has crashed. It allows the redelivery of the messages whose commits
// the worker may not have written yet.
func (s *site) interrupt(w *lifetimeWorker) {
	s.crashed, s.crashes = true, append(s.crashes, time.Now())
	for _, g := range s.ledgers {
		for n := range g.entries {
			if e := &g.entries[n]; e.status == statusFinished && e.by == w && time.Since(e.at) <= maxCommitDelay {
				e.status = statusMayRepeat
			}
		}
	}
}

// moveTo records that the group must resume at the message with the number next.
func (g *ledger) moveTo(next int) {
	g.allowNewResults()
	for n := range g.entries {
		switch e := &g.entries[n]; {
		case n < next:
			e.status = statusPassed
		case e.status == statusSkipped: // a reset to the same offset need not cancel a skip
			e.status = statusOptional
		default:
			e.status = statusRequired
		}
	}
}

// resetTo is like moveTo, for an offset that a tool has committed to Kafka.
func (g *ledger) resetTo(next int) {
	g.moveTo(next)
	g.recorded, g.external = false, true
}

// reached returns one more than the number of the last message that is known to be finished, or that
// the offset was moved past.
func (g *ledger) reached() int {
	n := len(g.entries)
	for n > 0 && g.entries[n-1].status != statusFinished && g.entries[n-1].status != statusPassed {
		n--
	}
	return n
}
