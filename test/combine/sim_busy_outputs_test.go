package combine

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// This file adds network latency to the simulation, and enough outputs for a leader to get several requests at once.

const themeBusyOutputs = "busy outputs"

// emitPlenty makes the plan write tens of megabytes to many partitions, most of them while events happen.
func (p *plan) emitPlenty(r *rand.Rand) {
	p.Theme = themeBusyOutputs
	p.liftLimits()
	p.Emit, p.Consumer.ExactlyOnce = true, oneIn(r, 2)
	p.Consumer.StrictOrdering = false
	p.OutputPartitions, p.OutputPadding = logUniform(r, 4, 32), logUniform(r, 100*kB, 400*kB)
	p.Partitions, p.Keys = 4, 100
	p.Backlog, p.Burst = 4*mB/p.OutputPadding, 12*mB/p.OutputPadding
	p.Run.Concurrency, p.MaxWork = 64, pick(r, 0, 5*ms)
	p.TroubleOneIn, p.Killers = 100, 0
	p.Steps = 10
}

// chooseDistance adds network latency and slow replication to some simulated scenarios. It leaves alone
// the kinds of scenario whose checks depend on timing.
func (p *plan) chooseDistance(r *rand.Rand) {
	if p.Theme == themeBusyOutputs || p.Theme == themeMixed && p.Emit && oneIn(r, 3) {
		p.Distance = distance{roundTrip: logUniform(r, 100*time.Microsecond, 100*ms), ack: logUniform(r, 100*time.Microsecond, 400*ms)}
	}
}

// forHandover returns how much longer two transactions and a handover take with this latency.
func (d distance) forHandover() time.Duration { return 30 * (d.roundTrip + d.ack) }

// forOutputs returns how long that many bytes of outputs may take. They may all be for one partition,
// which has one batch in flight, and large records can leave half of that batch empty.
func (d distance) forOutputs(bytes int) time.Duration {
	return time.Duration(bytes/(250*kB)) * (d.roundTrip + d.ack)
}

// forBufferedOutputs returns how long a worker may need to write the outputs that it can buffer.
func (p *plan) forBufferedOutputs() time.Duration {
	if p.Theme != themeBusyOutputs {
		return 0
	}
	return p.Distance.forOutputs(64 * mB)
}

// drain describes the start of a claim's drain.
type drain struct {
	began   time.Time
	written int // how many bytes of outputs the workers had sent when the drain began; see busyOutputBytes
}

// busyOutputBytes returns how many bytes of outputs the workers have sent. It returns 0 unless the
// scenario is one with heavy output traffic (themeBusyOutputs).
func (s *simulation) busyOutputBytes() int {
	if s.Theme != themeBusyOutputs {
		return 0
	}
	return s.gateway.bytesSent("out")
}

// checkBusyDrain checks that a drain took no more extra time than the outputs that were written during it needed.
func (s *simulation) checkBusyDrain(w *worker, claim place, d *drain) {
	if s.Theme != themeBusyOutputs || s.Consumer.DrainTimeout > 0 || !s.kafkaReliable() {
		return
	}
	written := s.busyOutputBytes() - d.written
	if took := time.Since(d.began); took > s.drainTimeout()-s.forBufferedOutputs()+s.Distance.forOutputs(written) {
		s.violate("drains end in time", fmt.Sprintf("%v drains %v for %v, while %d bytes of outputs are written", w, claim, took, written))
	}
}

// coverage counts the seeds that have reached the code paths for a backlog of outputs, and for repairs.
type coverage struct {
	seeds, distant, atOnce, disturbed, overlapped atomic.Int64

	repairs repairCounts
}

func (r *coverage) add(s *simulation) {
	r.seeds.Add(1)
	r.repairs.add(s)
	if s.gateway == nil {
		return
	}
	load := s.gateway.load()
	for count, reached := range map[*atomic.Int64]bool{
		&r.distant: s.Distance != distance{}, &r.atOnce: load.atOnce > 1, &r.disturbed: load.disturbed, &r.overlapped: load.overlapped,
	} {
		if reached {
			count.Add(1)
		}
	}
}

func (r *coverage) String() string {
	return fmt.Sprintf("of %d seeds, %d had distant brokers; %d gave a leader several requests at once, of which %d lost, "+
		"delayed or refused such a request; %d wrote checkpoints concurrently with outputs\n%v",
		r.seeds.Load(), r.distant.Load(), r.atOnce.Load(), r.disturbed.Load(), r.overlapped.Load(), &r.repairs)
}
