package combine

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// One of 500 messages also writes to a topic that refuses everything. Only its key waits.
func TestATopicThatRefusesEveryWriteBlocksOnlyOneKey(t *testing.T) {
	const n, bad = 500, 123
	for _, err := range rounds.First(2, []*kerr.Error{
		kerr.InvalidTimestamp, kerr.PolicyViolation, errUnknownCode, kerr.UnknownServerError,
		kerr.NotEnoughReplicas, kerr.KafkaStorageError, kerr.TopicAuthorizationFailed,
	}) {
		withAndWithoutExactlyOnce(t, err.Message, 1, func(t *testing.T, s *fixture) {
			allow := s.gateway.refuseBatches(err, func(b batch) bool { return b.Topic == "strict" })
			s.put(0, n, cycle(50))
			p := s.start("a", s.perMessage(func(m *marshal.Message) error {
				if m.Offset == bad {
					return m.Emit(outputOf(m, "strict", 0))
				}
				return m.Emit(outputOf(m, "out", 0))
			}))
			assertOthersWritten := func(n int) {
				due, written := onceEach(n, cycle(50)).blockedAt(bad), s.outputs("out")
				if !s.co.ExactlyOnce { // the key's later outputs, which go to another topic, may already have been in flight
					delete(due, cycle(50)(bad))
					delete(written, cycle(50)(bad))
				}
				assert.Equal(t, due, written)
			}
			time.Sleep(time.Minute)
			assertOthersWritten(n)
			s.assertReported(p, bad)

			// The retries of that message do not delay new ones much.
			s.put(0, 10, cycle(50))
			time.Sleep(15 * time.Second)
			assertOthersWritten(n + 10)

			allow()
			s.awaitCommit(n+10, 2*time.Minute)
			assert.Equal(t, onceEach(n+10, cycle(50)).without(bad), s.outputs("out"))
			assert.Equal(t, offsetsByKey{cycle(50)(bad): {bad}}, s.outputs("strict"))
			p.assertRecovers(t)
		}, testutil.WithTopic("strict", 1))
	}
}

// A broker refuses a whole batch for one record. The other keys in that partition are written.
func TestARefusedRecordDoesNotBlockTheRestOfItsBatch(t *testing.T) {
	const n, bad = 500, 123
	for i, err := range rounds.First(2, []*kerr.Error{
		kerr.InvalidTimestamp, kerr.InvalidRecord, kerr.CorruptMessage, kerr.PolicyViolation, errUnknownCode,
	}) {
		withAndWithoutExactlyOnce(t, err.Message, 1, func(t *testing.T, s *fixture) {
			allow := s.gateway.refuseBatches(err, func(b batch) bool {
				return b.Topic == "out" && b.contains(func(r *kgo.Record) bool { return numberIn(r) == bad })
			})
			s.put(0, n, cycle(50))
			p := s.startCopying("out", 0)
			time.Sleep(time.Minute)
			due := onceEach(n, cycle(50))
			assert.Equal(t, due.blockedAt(bad), s.outputs("out"))
			s.assertReported(p, bad)

			if i%2 == 0 {
				s.skip(bad)
				due = due.without(bad)
			} else {
				allow()
			}
			s.awaitCommit(n, 2*time.Minute)
			assert.Equal(t, due, s.outputs("out"))
			p.assertRecovers(t)
		})
	}
}

// The transaction coordinator cannot finish the previous transaction, because a broker is frozen.
func TestABusyTransactionCoordinatorIsReportedAndWaitedOut(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			withGateway(t, 1, true, func(t *testing.T, s *fixture) {
				p := s.startCopying("out", 0)
				s.put(0, 10, cycle(2))
				s.awaitCommit(10, time.Minute)

				busy := s.k.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{key, kmsg.InitProducerID}, Err: kerr.ConcurrentTransactions, Count: -1})
				s.put(0, 10, cycle(2))
				time.Sleep(time.Minute)
				assert.Contains(t, strings.Join(s.warnings(), "\n"), "CONCURRENT_TRANSACTIONS")
				assert.ErrorContains(t, p.c.Healthy(), "CONCURRENT_TRANSACTIONS")

				before := len(s.logText())
				busy.Remove()
				s.awaitCommit(20, time.Minute)
				p.assertRecovers(t)
				assert.Regexp(t, `level=info.*(transaction|output)`, s.logText()[before:], "the recovery is logged")
				assert.Equal(t, onceEach(20, cycle(2)), s.outputs("out"))
			})
		})
	}
}
