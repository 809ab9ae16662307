package combine

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

var compacted = map[string]string{"cleanup.policy": "compact"}

// ambiguousFaults returns each fault that leaves the producer unsure whether its request was appended.
// Some tests use only the first three.
func ambiguousFaults() []produceFault {
	all := []produceFault{
		{faultKind: arrivesLate, delay: 4 * time.Second},
		{faultKind: arrivesAfterReset, delay: 5 * ms},
		{faultKind: responseCut},
		{faultKind: arrivesLate, delay: 15 * time.Second},
		{faultKind: arrivesLate, delay: 70 * time.Second},
		{faultKind: arrivesAfterReset, delay: 4 * time.Second},
		{faultKind: arrivesTwice, delay: 4 * time.Second},
		{faultKind: responseLost},
	}
	for _, err := range afterAppend {
		all = append(all, produceFault{faultKind: failsAfterAppend, err: err})
	}
	return all
}

// update produces three values of one key, one after the other. The first Produce request after the
// value "first" has the fault m. update returns the values in a topic once any late request has
// arrived.
func (s *fixture) update(m produceFault, topic string) (values []string) {
	put := func(value string) {
		_, err := s.k.Produce("t", 0, testutil.Message{Key: []byte("key"), Value: []byte(value)})
		must(s.t, err)
	}
	put("first")
	s.awaitCommit(1, time.Minute)
	m.count = 1
	end := s.gateway.addFault(m)
	put("old")
	time.Sleep(500 * ms)
	put("new")
	s.awaitCommit(3, 2*time.Minute)
	require.True(s.t, end(), "the fault did not happen")
	time.Sleep(m.delay + time.Second)
	for _, r := range s.read(topic) {
		values = append(values, string(r.Value))
	}
	return values
}

func copyTo(topic string) func(*marshal.Message) error {
	return func(m *marshal.Message) error {
		return m.Emit(marshal.Output{Topic: topic, Key: m.Key, Value: m.Value})
	}
}

// Resending a request whose outcome is unknown neither repeats an output nor leaves an old value last
// in a compacted topic.
func TestResentOutputsAreWrittenOnceAndInOrder(t *testing.T) {
	for _, m := range ambiguousFaults() {
		withAndWithoutExactlyOnce(t, m.String(), 1, func(t *testing.T, s *fixture) {
			must(t, s.k.CreateTopic("table", 1, compacted))
			s.start("a", s.perMessage(copyTo("table")))
			assert.Equal(t, []string{"first", "old", "new"}, s.update(m, "table"))
		})
	}
}

func TestResentDeadLettersAreWrittenOnceAndInOrder(t *testing.T) {
	for _, m := range ambiguousFaults() {
		withAndWithoutExactlyOnce(t, m.String(), 1, func(t *testing.T, s *fixture) {
			s.ro.DeadLetterTopic = "dlq"
			s.start("a", s.perMessage(func(*marshal.Message) error { return marshal.Permanent(errDown) }))
			assert.Equal(t, []string{"first", "old", "new"}, s.update(m, "dlq"))
		})
	}
}

// The first copy of a slow request is refused, but the cause is gone when the second copy is sent.
func TestARefusedRequestThatWasAlreadyResentIsWrittenOnce(t *testing.T) {
	for _, err := range []*kerr.Error{kerr.InvalidTimestamp, kerr.MessageTooLarge} {
		t.Run(err.Message, func(t *testing.T) {
			withGateway(t, 1, false, func(t *testing.T, s *fixture) {
				const n, delay = 4, 12 * time.Second
				allow := s.gateway.refuseBatches(err, func(b batch) bool { return b.Topic == "out" })
				s.gateway.addFault(produceFault{faultKind: arrivesLate, delay: delay, count: 2})
				s.put(0, n, cycle(1))
				s.startCopying("out", 100)
				require.True(t, within(time.Minute, func() bool { return len(s.gateway.sent("out")) > 0 }))
				allow()
				s.awaitCommit(n, time.Minute)
				time.Sleep(delay)
				assert.Equal(t, onceEach(n, cycle(1)), s.outputs("out"))
			})
		})
	}
}

// A request is refused, and a copy of it arrives when the cause is gone. If another batch had reused
// its sequence numbers by then, records would be repeated, or acknowledged without being appended.
func TestLateCopyOfARefusedRequestLosesAndRepeatsNothing(t *testing.T) {
	handlers := map[string]func(*marshal.Message) error{
		"out": copyTo("out"),
		"dlq": func(*marshal.Message) error { return marshal.Permanent(errDown) },
	}
	for topic, handle := range handlers {
		for _, err := range []*kerr.Error{kerr.TopicAuthorizationFailed, kerr.NotEnoughReplicas} {
			t.Run(topic+"/"+err.Message, func(t *testing.T) {
				withGateway(t, 1, false, func(t *testing.T, s *fixture) {
					const delay = 20 * time.Second
					put := func(key string) { s.put(0, 1, func(int) string { return key }) }
					refusal := s.k.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: topic, Err: err, Count: -1})
					s.gateway.addFault(produceFault{faultKind: arrivesTwice, delay: delay, count: 1})
					s.ro.DeadLetterTopic = "dlq"
					s.start("a", s.perMessage(handle))
					put("first")
					require.True(t, within(time.Minute, func() bool { return len(s.gateway.sent(topic)) > 0 }))
					put("second")
					time.Sleep(delay - 50*ms)
					refusal.Remove()
					s.awaitCommit(2, time.Minute)
					time.Sleep(time.Second)
					var keys []string
					for _, r := range s.read(topic) {
						keys = append(keys, string(r.Key))
					}
					assert.ElementsMatch(t, []string{"first", "second"}, keys)
				})
			})
		}
	}
}

// An output without a key can move from a partition that refuses it to another. Its sequence number is
// not reused, because a late copy of the request could still be appended with it.
func TestRefusedOutputWithoutAKeyGoesToAnotherPartition(t *testing.T) {
	withGateway(t, 1, false, func(t *testing.T, s *fixture) {
		must(t, s.k.CreateTopic("wide", 2, nil))
		var refused []batch // all for the partition of the first attempt
		var accepted []batch
		s.gateway.refuseBatches(kerr.NotEnoughReplicas, func(b batch) bool {
			switch {
			case b.Topic != "wide":
				return false
			case len(refused) == 0 || b.Partition == refused[0].Partition && len(accepted) == 0:
				refused = append(refused, b)
				return true
			}
			accepted = append(accepted, b)
			return false
		})
		s.start("a", s.perMessage(func(m *marshal.Message) error { return m.Emit(marshal.Output{Topic: "wide", Value: m.Value}) }))
		s.put(0, 1, distinctKey)
		s.awaitCommit(1, 10*time.Minute)
		for i := range 40 { // some go to the partition that has recovered
			s.put(0, 1, distinctKey)
			s.awaitCommit(i+2, time.Minute)
		}
		s.gateway.locked(func() {
			for _, b := range accepted {
				assert.False(t, b.Partition == refused[0].Partition && b.ProducerID == refused[0].ProducerID)
			}
		})
	})
}

// A record that is always refused is still found if every request is slow enough to be repeated.
func TestARefusedRecordIsSeparatedFromItsBatchDespiteASlowLeader(t *testing.T) {
	const n, bad = 8, 5
	withGateway(t, 1, false, func(t *testing.T, s *fixture) {
		s.gateway.refuseBatches(kerr.InvalidRecord, func(b batch) bool {
			return b.Topic == "out" && b.contains(func(r *kgo.Record) bool { return string(r.Key) == distinctKey(bad) })
		})
		s.gateway.addFault(produceFault{faultKind: arrivesLate, delay: 4 * time.Second, count: math.MaxInt})
		s.put(0, n, distinctKey)
		p := s.startCopying("out", 100)
		time.Sleep(2 * time.Minute)
		s.assertReported(p, bad)
		assert.Equal(t, onceEach(n, distinctKey).without(bad), s.outputs("out"))
	})
}

// Requests for several partitions and brokers have faults again and again, while outputs keep coming. A
// refusal follows each fault, so a batch whose outcome is unknown is also refused.
func TestResentOutputsAreWrittenOnceUnderLoad(t *testing.T) {
	const bursts, perBurst = 6, 50
	refusals := []*kerr.Error{kerr.NotEnoughReplicas, kerr.TopicAuthorizationFailed, kerr.UnknownTopicOrPartition}
	for _, m := range rounds.First(3, ambiguousFaults()) {
		withAndWithoutExactlyOnce(t, m.String(), 1, func(t *testing.T, s *fixture) {
			must(t, s.k.CreateTopic("wide", 6, nil))
			s.startCopying("wide", 100)
			m.count, m.partly = 1, true
			for burst := range bursts {
				s.gateway.addFault(m)
				s.gateway.addFault(produceFault{faultKind: failsBeforeAppend, err: refusals[burst%len(refusals)], count: 2})
				s.put(0, perBurst, cycle(10))
				time.Sleep(time.Second)
			}
			s.awaitCommit(bursts*perBurst, 10*time.Minute)
			time.Sleep(m.delay)
			assert.Equal(t, onceEach(bursts*perBurst, cycle(10)), s.outputs("wide"))
		}, testutil.WithBrokers(2))
	}
}

// If idempotent writes are unavailable, the worker warns once and writes without them. It then waits
// long enough before a resend that a request which is 4 s late does not overwrite a newer value.
func TestWritesContinueWithoutAProducerID(t *testing.T) {
	failInit := func(err *kerr.Error) func(*fixture) {
		return func(s *fixture) {
			s.k.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: err, Count: -1})
		}
	}
	breakInit := func(effect testutil.Effect) func(*fixture) {
		return func(s *fixture) { s.k.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Do: effect}) }
	}
	refuseIdempotent := func(err *kerr.Error) func(*fixture) {
		return func(s *fixture) { s.gateway.refuseBatches(err, func(b batch) bool { return b.ProducerID >= 0 }) }
	}
	withoutInit := kversion.Stable()
	withoutInit.SetMaxKeyVersion(int16(kmsg.InitProducerID), -1)
	tests := map[string]struct {
		obstruct func(*fixture)
		options  []testutil.Option
	}{
		"denied":             {obstruct: failInit(kerr.ClusterAuthorizationFailed)},
		"always loading":     {obstruct: failInit(kerr.CoordinatorLoadInProgress)},
		"server error":       {obstruct: failInit(kerr.UnknownServerError)},
		"connection closed":  {obstruct: breakInit(testutil.Cut)},
		"no response":        {obstruct: breakInit(testutil.Drop)},
		"batches denied":     {obstruct: refuseIdempotent(kerr.ClusterAuthorizationFailed)},
		"old message format": {obstruct: refuseIdempotent(kerr.UnsupportedForMessageFormat)},
		"unsupported":        {obstruct: func(*fixture) {}, options: []testutil.Option{testutil.WithKfake(kfake.MaxVersions(withoutInit))}},
	}
	for name, test := range rounds.Cases(t, tests, "denied", "no response", "batches denied", "unsupported") {
		t.Run(name, func(t *testing.T) {
			withGateway(t, 1, false, func(t *testing.T, s *fixture) {
				test.obstruct(s)
				p := s.start("a", s.perMessage(copyTo("out")))
				values := s.update(produceFault{faultKind: arrivesLate, delay: 4 * time.Second}, "out")
				assert.Equal(t, "new", values[len(values)-1], "the last of %q", values)

				for i := range 2 { // long enough for further attempts to get an ID
					time.Sleep(90 * time.Second)
					s.put(0, 1, distinctKey)
					s.awaitCommit(4+i, 10*time.Second)
				}
				assert.NoError(t, p.c.Healthy())
				assert.Len(t, s.warnings(), 1)
			}, test.options...)
		})
	}
}

// A broker forgets a producer whose records have all been deleted, or that has been idle for a day.
func TestWritesContinueAfterABrokerForgetsTheProducer(t *testing.T) {
	for _, err := range []*kerr.Error{kerr.UnknownProducerID, kerr.OutOfOrderSequenceNumber} {
		withAndWithoutExactlyOnce(t, err.Message, 1, func(t *testing.T, s *fixture) {
			s.startCopying("out", 0)
			s.put(0, 10, cycle(2))
			s.awaitCommit(10, time.Minute)
			var forgotten string
			s.gateway.refuseBatches(err, func(b batch) bool {
				producer := fmt.Sprint(b.ProducerID, b.ProducerEpoch)
				if b.Topic == "out" && forgotten == "" {
					forgotten = producer
				}
				return producer == forgotten
			})
			s.put(0, 10, cycle(2))
			s.awaitCommit(20, time.Minute)
			assert.Equal(t, onceEach(20, cycle(2)), s.outputs("out"))
		})
	}
}
