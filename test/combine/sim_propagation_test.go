package combine

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

// This file has the events in which one part of the cluster knows of a change before another.

const (
	// The brokers refuse some records. Their settings change, and a proxy delivers those requests again.
	eventRefusedCopy event = "copy of a refused write"
	// An input topic is re-created during a transaction, and the coordinator learns of that first.
	eventEarlyDeletion event = "early deletion"
)

// choosePropagationEvents adds these events to the plans that they suit.
func (p *plan) choosePropagationEvents(r *rand.Rand) {
	if len(p.WriteEvents) > 0 && oneIn(r, 2) {
		p.WriteEvents = append(p.WriteEvents, eventRefusedCopy)
	}
	if p.Consumer.ExactlyOnce && slices.Contains(p.Events, eventRecreate) {
		p.Events = append(p.Events, eventEarlyDeletion)
	}
}

// copyRefusedWrites makes the brokers refuse the records of a new message, and then delivers the
// refused requests again. Other messages follow at once, so a producer that reused sequence numbers
// would give their records the same ones.
func (s *simulation) copyRefusedWrites(t target) {
	var id int
	s.locked(func() { id = len(s.inputs) })
	err := pick(t.rng, kerr.InvalidRecord, kerr.InvalidTimestamp, kerr.MessageTooLarge)
	allow := s.gateway.refuseBatches(err, func(b batch) bool {
		return (b.Topic == "out" || b.Topic == "dlq") && b.contains(func(r *kgo.Record) bool { return numberIn(r) == id })
	})
	s.produce(t.place, 1)
	time.Sleep(t.lasts + time.Second)
	allow()
	for _, b := range s.gateway.deliverRefused() {
		for _, r := range b.records() {
			s.locked(func() { s.inputs[numberIn(r)].copies++ })
		}
	}
	s.produce(t.place, 1+t.rng.IntN(3))
}

// deleteEarly re-creates an input topic, and at first only the coordinator knows of that. Meanwhile, it
// drops a few responses to EndTxn.
func (s *simulation) deleteEarly(t target) {
	s.locked(func() {
		s.happened[eventRecreate]++
		for _, w := range s.workers {
			w.disconnected = true
		}
		s.inject(testutil.Fault{Do: testutil.CutAnswers, Keys: []kmsg.Key{kmsg.EndTxn}, Count: 1 + t.rng.IntN(3)}, 3*time.Second)
	})
	end := s.gateway.deleteEarly(t.place.Topic)
	s.produce(t.place, s.Burst)
	time.Sleep(t.lasts + time.Second)
	s.recreate(t.place.Topic)
	end()
}
