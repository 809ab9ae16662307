package combine

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	usualTimeout   = 10 * time.Second // the default transaction timeout
	longestTimeout = 2 * time.Minute
)

// largeMessage is a test case in which one message of t/0 emits many megabytes to the topic "large",
// under a quota. Each message of t/0 also emits a small output to the topic "out", and each message of
// t/1 to the topic "other".
type largeMessage struct {
	bytes      int
	quota      quota
	maxTimeout time.Duration // transaction.max.timeout.ms
}

const (
	largeOffset   = 3
	largePiece    = 100 * kB // the size of each output of the large message
	smallMessages = 30       // in each partition
)

func (l largeMessage) run(t *testing.T, f func(*testing.T, *fixture, *process)) {
	brokers := kfake.BrokerConfigs(map[string]string{"transaction.max.timeout.ms": fmt.Sprint(l.maxTimeout.Milliseconds())})
	t.Run(fmt.Sprintf("%d MB, %v, at most %v", l.bytes/mB, l.quota, l.maxTimeout), func(t *testing.T) {
		withGateway(t, 2, true, func(t *testing.T, s *fixture) {
			s.gateway.maxTimeout = l.maxTimeout
			s.gateway.setQuota(l.quota)
			s.put(0, smallMessages, cycle(5))
			s.put(1, smallMessages, cycle(5))
			f(t, s, s.start("a", s.perMessage(l.handle)))
		}, testutil.WithKfake(brokers), testutil.WithTopic("large", 1), testutil.WithTopic("other", 1))
	})
}

func (l largeMessage) handle(m *marshal.Message) error {
	if m.Partition == 1 {
		return m.Emit(outputOf(m, "other", 0))
	}
	outputs := []marshal.Output{outputOf(m, "out", 0)}
	if m.Offset == largeOffset {
		outputs = append(outputs, slices.Repeat([]marshal.Output{outputOf(m, "large", largePiece)}, l.bytes/largePiece)...)
	}
	return m.Emit(outputs...)
}

// A message whose outputs take longer than the usual transaction timeout gets a longer one, under the
// same transactional ID.
func TestTransactionTimeoutGrowsForAMessageWithLargeOutputs(t *testing.T) {
	for _, l := range rounds.First(2, []largeMessage{
		{12 * mB, quota{rate: 500 * kB}, 15 * time.Minute},
		{12 * mB, quota{rate: 500 * kB, plain: true}, 15 * time.Minute},
		{12 * mB, quota{rate: 500 * kB}, time.Minute},
		{16 * mB, quota{rate: 200 * kB}, 15 * time.Minute},
		{4 * mB, quota{rate: 100 * kB}, 15 * time.Minute},
	}) {
		l.run(t, func(t *testing.T, s *fixture, p *process) {
			s.awaitCommit(smallMessages, l.quota.timeFor(l.bytes)+time.Minute)
			t.Logf("took %v, and sent %.1f MB", time.Since(s.began), float64(s.gateway.bytesSent("large"))/mB)
			s.put(0, 5, cycle(5))
			s.put(1, 5, cycle(5))
			s.awaitCommit(smallMessages+5, 30*time.Second)

			due := onceEach(smallMessages+5, cycle(5))
			assert.Equal(t, due, s.outputs("out"))
			assert.Equal(t, due, s.outputs("other"))
			assert.Equal(t, l.bytes/largePiece, len(s.read("large")))
			p.assertRecovers(t)

			inits := s.gateway.producerInits()
			for _, init := range inits {
				assert.Equal(t, inits[0].id, init.id)
				assert.LessOrEqual(t, init.timeout, longestTimeout)
			}
			assert.Equal(t, usualTimeout, inits[0].timeout, "the first timeout")
			assert.Equal(t, usualTimeout, inits[len(inits)-1].timeout, "the last timeout")
		})
	}
}

// A message whose outputs do not fit in the longest transaction blocks only its key, until it is skipped.
func TestAMessageTooLargeForAnyTransactionBlocksOnlyItsKey(t *testing.T) {
	for _, l := range []largeMessage{
		{32 * mB, quota{rate: 200 * kB}, 15 * time.Minute},
		{20 * mB, quota{rate: 250 * kB, plain: true}, time.Minute},
	} {
		l.run(t, func(t *testing.T, s *fixture, p *process) {
			time.Sleep(min(l.maxTimeout, longestTimeout) + time.Minute)
			s.assertReported(p, largeOffset)
			assert.EqualValues(t, smallMessages, s.committed(1))

			// Further attempts at the large message must leave time for the others.
			s.put(0, 5, cycle(5))
			s.put(1, 5, cycle(5))
			require.True(t, within(longestTimeout+time.Minute, func() bool { return s.committed(1) == smallMessages+5 }))
			due := onceEach(smallMessages+5, cycle(5))
			assert.Equal(t, due.blockedAt(largeOffset), s.outputs("out"))

			s.skip(largeOffset)
			s.awaitCommit(smallMessages+5, longestTimeout+time.Minute)
			assert.Equal(t, due.without(largeOffset), s.outputs("out"))
			assert.Equal(t, due, s.outputs("other"))
			assert.Zero(t, len(s.read("large")))
			p.assertRecovers(t)
		})
	}
}

// If a leader does not respond, the transaction of every message times out. The worker must not
// conclude that the messages are too large.
func TestAnUnresponsiveLeaderIsNotBlamedOnLargeMessages(t *testing.T) {
	const n = 20
	withGateway(t, 1, true, func(t *testing.T, s *fixture) {
		end := s.gateway.addFault(produceFault{faultKind: responseLost, count: math.MaxInt})
		p := s.startCopying("out", 20*kB)
		for i := range n {
			s.put(0, 1, func(int) string { return distinctKey(i) })
			time.Sleep(30 * time.Second)
			require.NotContains(t, fmt.Sprint(p.c.Healthy()), "take too long")
		}
		require.Error(t, p.c.Healthy())
		end()
		s.awaitCommit(n, 90*time.Second)
		assert.Len(t, s.read("out"), n)
		p.assertRecovers(t)
	})
}

// Under a quota, transactions cost at most a fifth more time and bytes than plain writes.
func TestExactlyOnceAddsLittleCostUnderAQuota(t *testing.T) {
	const partitions, size = 4, 10 * kB
	tests := []struct {
		bytes int
		quota quota
		after int // bytes that are sent before the quota starts
	}{
		{bytes: 9 * mB, quota: quota{rate: 150 * kB}},
		{bytes: 6 * mB, quota: quota{rate: 100 * kB, plain: true}},
		{bytes: 35 * mB, quota: quota{rate: 250 * kB}, after: 20 * mB},
		{bytes: 60 * mB, quota: quota{rate: mB}},
		{bytes: 15 * mB, quota: quota{rate: 250 * kB}},
		{bytes: 20 * mB, quota: quota{rate: 500 * kB, plain: true}},
		{bytes: 60 * mB, quota: quota{rate: 500 * kB}, after: 20 * mB},
	}
	for _, test := range rounds.First(2, tests) {
		t.Run(fmt.Sprintf("%d MB, %v after %d MB", test.bytes/mB, test.quota, test.after/mB), func(t *testing.T) {
			measure := func(exactlyOnce bool) (seconds, bytes float64) {
				withGateway(t, partitions, exactlyOnce, func(t *testing.T, s *fixture) {
					n := test.bytes / size / partitions
					for partition := range int32(partitions) {
						s.put(partition, n, cycle(50))
					}
					s.startCopying("out", size)
					for s.gateway.bytesSent("out") < test.after && time.Since(s.began) < time.Minute {
						time.Sleep(ms)
					}
					s.gateway.setQuota(test.quota)
					s.awaitCommit(n, 10*time.Minute)
					seconds, bytes = time.Since(s.began).Seconds(), float64(s.gateway.bytesSent("out"))
					assert.Equal(t, n*partitions, len(s.read("out")))
					t.Logf("ExactlyOnce %t: %.1f s, %.1f MB", exactlyOnce, seconds, bytes/mB)
				})
				return seconds, bytes
			}
			plainSeconds, plainBytes := measure(false)
			seconds, bytes := measure(true)
			assert.LessOrEqual(t, plainBytes, 1.05*float64(test.bytes), "bytes of plain writes")
			assert.LessOrEqual(t, seconds, 1.2*plainSeconds, "seconds")
			assert.LessOrEqual(t, bytes, 1.2*plainBytes, "bytes")
		})
	}
}

// A leader that is slow to respond to any request, as with a slow follower, must still get full-sized requests.
func TestASlowLeaderStillGetsFullProduceRequests(t *testing.T) {
	const n, size = 1000, 10 * kB
	for _, delay := range rounds.First(1, []time.Duration{3 * time.Second, 700 * ms, 1500 * ms}) {
		withAndWithoutExactlyOnce(t, delay.String(), 1, func(t *testing.T, s *fixture) {
			must(t, s.k.CreateTopic("wide", 4, nil))
			s.gateway.addFault(produceFault{faultKind: arrivesLate, delay: delay, count: 1 << 30})
			s.put(0, n, cycle(50))
			s.startCopying("wide", size)
			s.awaitCommit(n, 10*time.Minute)
			t.Logf("took %.0f round trips", time.Since(s.began).Seconds()/delay.Seconds())
			assert.Less(t, time.Since(s.began), 30*delay, "eleven full requests would do")
			assert.Equal(t, onceEach(n, cycle(50)), s.outputs("wide"))
		})
	}
}

// A broker handles a request of a throttled connection when the throttle ends, even if the client has closed it.
func TestKafkasOffsetNeverGoesBackUnderASharedQuota(t *testing.T) {
	const rate, seconds = 100 * kB, 60
	for _, percent := range rounds.First(1, []int{150, 115, 200}) { // of the quota, that another producer sends
		t.Run(fmt.Sprint(percent), func(t *testing.T) {
			withGateway(t, 1, false, func(t *testing.T, s *fixture) {
				var latest atomic.Int64
				s.k.Kfake().Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Observe: true, Count: -1, When: func(r kmsg.Request) bool {
					for _, topic := range r.(*kmsg.OffsetCommitRequest).Topics {
						offset := topic.Partitions[0].Offset
						assert.GreaterOrEqual(t, offset, latest.Swap(offset))
					}
					return true
				}})
				s.gateway.setQuota(quota{rate: rate})
				s.start("a", s.perMessage(func(*marshal.Message) error { return nil }))
				for range seconds {
					s.gateway.charge(account{"a", s.k.Addrs()[0]}, rate*percent/100)
					s.put(0, 1, cycle(1))
					time.Sleep(time.Second)
				}
				assert.True(t, s.logged("throttling this client"))
				assert.False(t, s.logged("OffsetCommit at"), "no commit should be overdue")
				s.awaitCommit(seconds, time.Minute)
			}, testutil.WithBrokers(1))
		})
	}
}
