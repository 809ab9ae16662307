package combine

import (
	"fmt"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

// duty is what the manual says about the next delivery of a message.
type duty string

const (
	dutyOwed     duty = "owed"     // it must be delivered
	dutyFinished duty = "finished" // it must not be, because the application has finished it
	dutyUnsure   duty = "unsure"   // it may be, because the group may not know that it is finished
	dutyWaived   duty = "waived"   // it may be delivered or passed over
	dutyPassed   duty = "passed"   // it must not be, because the offset was moved past it
	dutySkipped  duty = "skipped"  // it must not be, because an operator has skipped it
)

// entry is what a ledger knows about a message.
type entry struct {
	duty        duty
	by          *lifeWorker // which has finished it last
	at          time.Time   // and when
	round       int         // grows whenever ExactlyOnce may repeat its result
	needsResult bool        // its output or dead letter must be in Kafka
}

// ledger is the model of one partition on one cluster. It knows a message by its number, which is the same
// on both clusters.
type ledger struct {
	site      *site
	partition int32
	entries   []entry

	recorded    bool // the coordination topic is known to have the offset
	external    bool // a tool has set Kafka's offset, and the group may not have adopted it yet
	paused      bool
	mayBePaused bool // it is paused, or was when the history may have been lost
}

func (g *ledger) String() string { return fmt.Sprintf("t/%d on %s", g.partition, g.site.name) }

func (g *ledger) describe(n int) string {
	return fmt.Sprintf("%v offset %d (%s)", g, g.site.offsetOf(n), g.entries[n].duty)
}

// allowRepeats lets the messages from a number on be delivered again.
func (g *ledger) allowRepeats(from int) {
	for n := from; n < len(g.entries); n++ {
		switch e := &g.entries[n]; e.duty {
		case dutyFinished:
			e.duty = dutyUnsure
		case dutyPassed, dutySkipped:
			e.duty = dutyWaived
		}
	}
}

// allowNewResults lets ExactlyOnce repeat the result of each message that may be delivered.
func (g *ledger) allowNewResults() {
	for n := range g.entries {
		g.entries[n].round++
	}
}

// waive lets the group pass over the messages below a number.
func (g *ledger) waive(below int) {
	for n := range below {
		if e := &g.entries[n]; e.duty == dutyOwed || e.duty == dutyUnsure {
			e.duty = dutyWaived
		}
	}
}

const unreported = 1500 * ms // CommitInterval, a transaction and some round trips

// mayHoldUp reports whether a crashed worker's open transaction may have kept another worker from committing what
// it finished at a time. The embedded broker then reports every partition of the group as unstable; Kafka does not.
func (s *site) mayHoldUp(finished time.Time) bool {
	return slices.ContainsFunc(s.crashes, func(crash time.Time) bool {
		return finished.After(crash.Add(-unreported)) && finished.Before(crash.Add(txn.Timeout))
	})
}

// interrupt lets the messages repeat that a worker may not have reported yet.
func (s *site) interrupt(w *lifeWorker) {
	s.crashed, s.crashes = true, append(s.crashes, time.Now())
	for _, g := range s.ledgers {
		for n := range g.entries {
			if e := &g.entries[n]; e.duty == dutyFinished && e.by == w && time.Since(e.at) <= unreported {
				e.duty = dutyUnsure
			}
		}
	}
}

// moveTo makes the group continue at a number.
func (g *ledger) moveTo(next int) {
	g.allowNewResults()
	for n := range g.entries {
		switch e := &g.entries[n]; {
		case n < next:
			e.duty = dutyPassed
		case e.duty == dutySkipped: // a reset to the same offset need not cancel a skip
			e.duty = dutyWaived
		default:
			e.duty = dutyOwed
		}
	}
}

// resetTo is moveTo for an offset that a tool has committed to Kafka.
func (g *ledger) resetTo(next int) {
	g.moveTo(next)
	g.recorded, g.external = false, true
}

// reached returns the number after the last message that the group must know to be behind it.
func (g *ledger) reached() int {
	n := len(g.entries)
	for n > 0 && g.entries[n-1].duty != dutyFinished && g.entries[n-1].duty != dutyPassed {
		n--
	}
	return n
}
