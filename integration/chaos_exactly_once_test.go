//go:build integration && chaos

package integration

import (
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// onceChaos is a second group in the chaos test, whose workers use ExactlyOnce. It shares the brokers
// and the coordination topic with the main group, so faults injected into those affect both groups.
type onceChaos struct {
	*pipeline
	fleet    *fleet
	attempts int // how many workers the catch method has stopped
	caught   int // how many of those workers were inside a transaction
}

func (c *chaos) openOnce() *onceChaos {
	const partitions = 6
	s := newFixture(c.t)
	o := &onceChaos{pipeline: newPipeline(s, partitions, nil), fleet: newFleet(s, c.rng.Uint64())}
	add := func(client string, change func(*workers.Worker)) {
		place := &slot{client: client, topics: []string{o.in}, change: func(w *workers.Worker) { exactlyOnce(w); change(w) }}
		o.fleet.slots = append(o.fleet.slots, place)
		o.fleet.startNext(place)
	}
	add("once", func(*workers.Worker) {})
	add("once-stuck", func(w *workers.Worker) {
		w.Pace, w.Hang, w.HangEach = 30*time.Millisecond, 8*time.Second, 40*time.Second
	})
	add("once-batch", func(w *workers.Worker) { w.Read = runBatchEmit })
	o.load(o.in, partitions, pace)
	o.awaitFlow("the start")
	return o
}

// awaitFlow waits until every input partition has a new committed output.
func (o *onceChaos) awaitFlow(after string) {
	o.t.Helper()
	since := testutil.Now()
	o.poll(50*time.Millisecond, "exactly-once outputs of every partition after: "+after, func() bool { return o.flowsSince(since) })
}

func (o *onceChaos) faults() []fault {
	f := o.fleet
	aWhile := func() time.Duration { return f.between(time.Second, 2*o.ttl) }
	return []fault{
		{"an exactly-once worker is killed", 3, func() {
			s := o.catch()
			o.kill(s.p)
			o.sleep(f.between(0, 3*time.Second))
			o.restart(s)
		}},
		{"an exactly-once worker ends by SIGTERM", 1, func() {
			s := f.randomSlot()
			o.term(s.p)
			o.restart(s)
		}},
		{"an exactly-once worker is frozen", 2, func() { s := o.catch(); f.freeze(s, s.stop, s.cont, aWhile()) }},
		{"an exactly-once worker's network is cut", 2, func() {
			s := o.catch()
			f.freeze(s, func() error { return errors.Join(s.p.Cut(), s.cont()) }, s.p.Cut, aWhile())
		}},
		{"the leaders of exactly-once topics are moved", 1, func() { o.rotateLeaders(o.in, o.out) }},
		{"both coordinators of exactly-once workers are moved", 2, func() { o.rotateLeaders("__transaction_state", "__consumer_offsets") }},
	}
}

// restart starts a new worker process under the slot's client ID. It waits until the process is ready
// for the signal with which the test disconnects it from the brokers.
func (o *onceChaos) restart(s *slot) {
	o.fleet.startNext(s)
	o.wait(s.p.Process+" to run", func() bool {
		vitals, _ := workers.ReadVitals(o.dir, s.p.Process) // the file may not exist yet
		return len(vitals) > 0
	})
}

// catch stops a worker, if possible inside a transaction.
func (o *onceChaos) catch() *slot {
	s := o.fleet.randomSlot()
	if o.attempts++; o.stopInTransaction(s.p, 3*time.Second) {
		o.caught++
	}
	return s
}

// end checks the outputs. losses lists the periods in which the coordination topic lost records.
func (o *onceChaos) end(losses []testutil.Loss) {
	o.losses = losses
	result := o.finishAndCheck()
	fmt.Printf("chaos, exactly once: %v in %d losses of the coordination topic; %d of %d kills, freezes and cuts were inside a transaction\n",
		result, len(losses), o.caught, o.attempts)
}
