package combine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// In these tests, a broker refuses a batch because of its content. The topic's settings then change,
// and a proxy delivers a late copy of the request.

// refuseKey makes the brokers refuse each batch that has a record with the key.
func (s *fixture) refuseKey(err *kerr.Error, key string) (allow func()) {
	return s.gateway.refuseBatches(err, func(b batch) bool {
		return b.Topic != marshal.MarshalTopic && b.contains(func(r *kgo.Record) bool { return string(r.Key) == key })
	})
}

func (s *fixture) putKeys(keys ...string) { s.put(0, len(keys), func(i int) string { return keys[i] }) }

func (s *fixture) keysIn(topic string) (keys []string) {
	for _, r := range s.read(topic) {
		keys = append(keys, string(r.Key))
	}
	return keys
}

func TestLateCopyOfARefusedBatchDoesNotLoseTheNextOutput(t *testing.T) {
	handlers := map[string]func(*marshal.Message) error{
		"out": copyTo("out"),
		"dlq": func(*marshal.Message) error { return marshal.Permanent(errDown) },
	}
	for topic, handle := range handlers {
		for _, err := range rounds.First(1, []*kerr.Error{kerr.InvalidRecord, kerr.MessageTooLarge, kerr.InvalidTimestamp}) {
			withAndWithoutExactlyOnce(t, topic+"/"+err.Message, 1, func(t *testing.T, s *fixture) {
				s.ro.DeadLetterTopic = "dlq"
				allow := s.refuseKey(err, "bad")
				s.start("a", s.perMessage(handle))
				s.putKeys("first", "bad")
				time.Sleep(10 * time.Second)
				s.skip(1)
				s.awaitCommit(2, time.Minute)

				allow()
				require.NotZero(t, s.gateway.deliverRefused())
				s.putKeys("next")
				s.awaitCommit(3, time.Minute)
				due := []string{"first", "bad", "next"} // the copy was in flight when the message was skipped
				if s.co.ExactlyOnce {
					due = []string{"first", "next"}
				}
				assert.Equal(t, due, s.keysIn(topic))
			})
		}
	}
}

// Once later records have been written to the partition, the late copy must not be appended, wherever
// the bad record was in its batch.
func TestLateCopyOfARefusedBatchRepeatsNothing(t *testing.T) {
	const n = 8
	for bad := range n {
		withAndWithoutExactlyOnce(t, fmt.Sprint("record ", bad), 1, func(t *testing.T, s *fixture) {
			allow := s.refuseKey(kerr.InvalidTimestamp, distinctKey(bad))
			s.bo = &marshal.BatchOptions{Size: n}
			s.put(0, n, distinctKey)
			s.startCopying("out", 0)
			time.Sleep(10 * time.Second)
			s.skip(int64(bad))
			s.putKeys("last")
			s.awaitCommit(n+1, time.Minute)

			allow()
			require.NotZero(t, s.gateway.deliverRefused())
			due := onceEach(n, distinctKey).without(bad)
			due["last"] = []int{n}
			assert.Equal(t, due, s.outputs("out"))
		})
	}
}

// A refused record that is next to be written keeps its sequence number, so the leader recognizes the
// retry as a duplicate of the late copy.
func TestRetryAfterALateCopyOfARefusedBatchIsDeduplicated(t *testing.T) {
	withAndWithoutExactlyOnce(t, "retry", 1, func(t *testing.T, s *fixture) {
		allow := s.refuseKey(kerr.InvalidTimestamp, "bad")
		s.start("a", s.perMessage(copyTo("out")))
		s.putKeys("bad")
		time.Sleep(10 * time.Second)
		require.NotZero(t, s.gateway.deliverRefused())
		allow()
		s.awaitCommit(1, 2*time.Minute)
		assert.Equal(t, []string{"bad"}, s.keysIn("out"))
	})
}

func TestLateCopyOfASplitProduceBatchDuplicatesNoRecord(t *testing.T) {
	const n = 200
	withAndWithoutExactlyOnce(t, "split", 1, func(t *testing.T, s *fixture) {
		allow := s.gateway.refuseBatches(kerr.MessageTooLarge, func(b batch) bool { return b.Topic == "wide" && len(b.encoded) > 4*kB })
		s.put(0, n, cycle(50))
		s.startCopying("wide", kB)
		s.awaitCommit(n, time.Minute)

		allow()
		require.NotZero(t, s.gateway.deliverRefused())
		s.put(0, n, cycle(50))
		s.awaitCommit(2*n, time.Minute)
		assert.Equal(t, onceEach(2*n, cycle(50)), s.outputs("wide"))
	}, testutil.WithTopic("wide", 2))
}

// Brokers remember each producer ID for a day, so the producer must not get a new one for each bad record.
func TestRefusedRecordsKeepTheirSequenceNumbers(t *testing.T) {
	const n, partitions = 200, 3
	withGateway(t, 1, false, func(t *testing.T, s *fixture) {
		type slot struct {
			partition, number int32
			id                int64
			epoch             int16
		}
		holders, ids := map[slot]int{}, map[int64]bool{}
		s.gateway.refuseBatches(kerr.InvalidRecord, func(b batch) (refused bool) {
			if b.Topic != "wide" {
				return false
			}
			ids[b.ProducerID] = true
			at := slot{b.Partition, b.FirstSequence, b.ProducerID, b.ProducerEpoch}
			for _, r := range b.records() {
				if holder, taken := holders[at]; taken {
					assert.Equal(t, holder, numberIn(r), "the record with %+v", at)
				}
				holders[at] = numberIn(r)
				at.number++
				refused = refused || numberIn(r)%10 == 0
			}
			return refused
		})
		s.put(0, n, distinctKey)
		s.startCopying("wide", 0)
		time.Sleep(30 * time.Second)

		due := onceEach(n, distinctKey)
		for bad := 0; bad < n; bad += 10 {
			due = due.without(bad)
		}
		assert.Equal(t, due, s.outputs("wide"))
		s.gateway.locked(func() { assert.LessOrEqual(t, len(ids), 1+partitions) })
	}, testutil.WithTopic("wide", partitions))
}
