package kafka

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type testOrigin struct {
	key     uint64
	dropped atomic.Bool
}

func (o *testOrigin) OrderKey() uint64 { return o.key }
func (o *testOrigin) Keep()            {}
func (o *testOrigin) Dropped() bool    { return o.dropped.Load() }

// testStream is a Stream that remembers which records it has reported as done.
type testStream struct {
	*Stream
	t         *testing.T
	forbidden atomic.Bool
	results   sync.Map // maps each finished record to the retry delay that the Stream reported for it
}

func newTestStream(t *testing.T, c *Client) *testStream {
	s := &testStream{t: t}
	s.Stream = c.NewStream(t.Context(), func() bool { return !s.forbidden.Load() }, nil, func(records []*Record, retryIn time.Duration) {
		for _, r := range records {
			_, again := s.results.Swap(r, retryIn)
			assert.False(t, again, "a record must be reported as done only once")
		}
	})
	t.Cleanup(s.Wait)
	return s
}

// add adds a record with a value, for one of the two partitions of topic t.
func (s *testStream) add(partition int32, value string) *Record {
	r := recordFor(partition, 2)
	r.Value, r.Origin = []byte(value), new(testOrigin)
	s.Add([]*Record{&r})
	synctest.Wait()
	return &r
}

func (s *testStream) isDone(r *Record) bool {
	_, done := s.results.Load(r)
	return done
}

// twoLeaders starts two brokers. Broker n leads partition n of topic t.
func twoLeaders(t *testing.T) *kfake.Cluster {
	k := newCluster(t, kfake.NumBrokers(2), kfake.SeedTopics(2, "t"))
	require.NoError(t, k.MoveTopicPartition("t", 0, 0))
	require.NoError(t, k.MoveTopicPartition("t", 1, 1))
	return k
}

// slowLeader is twoLeaders, but broker 0 does not handle writes until release is called.
func slowLeader(t *testing.T) (k *kfake.Cluster, requests *atomic.Int32, release func()) {
	k, requests = twoLeaders(t), new(atomic.Int32)
	released := make(chan struct{})
	control(k, kmsg.Produce, func(kmsg.Request) kmsg.Response {
		if k.CurrentNode() == 0 {
			requests.Add(1)
			k.SleepControl(func() { <-released })
		}
		return nil
	})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(func() {
		release()
		synctest.Wait() // kfake deadlocks if it is closed while two requests are still in SleepControl
	})
	return k, requests, release
}

func TestAsyncWriterBatchesForASlowLeaderWithoutDelayingOthers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k, requests, release := slowLeader(t)
		c := dial(t, nil, k.ListenAddrs()...)
		s := newTestStream(t, c)
		slow := []*Record{s.add(0, "a"), s.add(0, "b"), s.add(0, "c")}
		other := s.add(1, "d")
		require.True(t, s.isDone(other))
		assert.NoError(t, other.Err)
		assert.False(t, s.isDone(slow[0]))

		release()
		s.Wait()
		for _, r := range slow {
			assert.NoError(t, r.Err)
		}
		assert.EqualValues(t, 2, requests.Load())
		assert.Len(t, read(t, c, "t", 0), 3)
	})
}

func TestAsyncWriterDoesNotSendQueuedRecordsThatItsCallerCancels(t *testing.T) {
	for _, forbid := range []bool{false, true} {
		simulate(t, func(t *testing.T) {
			k, _, release := slowLeader(t)
			c := dial(t, nil, k.ListenAddrs()...)
			s := newTestStream(t, c)
			sent, dropped, other := s.add(0, "sent"), s.add(0, "dropped"), s.add(0, "other")
			dropped.Origin.(*testOrigin).dropped.Store(true)
			other.Origin.(*testOrigin).key = 1
			s.forbidden.Store(forbid)
			release()
			s.Wait()
			assert.NoError(t, sent.Err)
			assert.ErrorIs(t, dropped.Err, ErrWithheld)
			if forbid {
				assert.ErrorIs(t, other.Err, ErrWithheld)
				assert.Len(t, read(t, c, "t", 0), 1)
			} else {
				assert.NoError(t, other.Err)
				assert.Len(t, read(t, c, "t", 0), 2)
			}
		})
	}
}

func TestAsyncWriterSendsQueuedRecordsToTheNewLeader(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := twoLeaders(t)
		k.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			return nil, nil, k.CurrentNode() == 0 // no response
		})
		s := newTestStream(t, dial(t, nil, k.ListenAddrs()...))
		sent, waiting := s.add(0, "a"), s.add(0, "b")
		require.NoError(t, k.MoveTopicPartition("t", 0, 1))
		s.Wait()
		assert.True(t, Retriable(sent.Err), sent.Err)
		assert.NoError(t, waiting.Err)
		assert.NoError(t, s.add(0, "a").Err, "the new leader needs no backoff")
	})
}

func TestAsyncWriterWithholdsLaterRecordsOfAKeyAfterARejection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		require.NoError(t, k.CreateTopic("t", 1, map[string]string{"max.message.bytes": "1000"}))
		c := dial(t, nil, k.ListenAddrs()...)
		a, b := &testOrigin{key: 1}, &testOrigin{key: 2}
		records := []*Record{
			{Topic: "t", Value: []byte("a1"), Origin: a}, {Topic: "t", Value: randomBytes(2000), Origin: a},
			{Topic: "t", Value: []byte("b1"), Origin: b}, {Topic: "t", Value: []byte("a3"), Origin: a},
		}
		s := newTestStream(t, c)
		s.Add(records)
		s.Wait()
		assert.True(t, Rejected(records[1].Err))
		assert.ErrorIs(t, records[3].Err, ErrWithheld)
		assert.Equal(t, []string{"0 =a1", "1 =b1"}, read(t, c, "t", 0))
	})
}

func TestAsyncWriterBacksOffWhileATopicIsMissing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newCluster(t, kfake.NumBrokers(1))
		s := newTestStream(t, dial(t, nil, k.ListenAddrs()...))
		lookups := countRequests(k, kmsg.Metadata)
		for range 10 {
			r := s.add(0, "a")
			assert.ErrorIs(t, r.Err, ErrUnknownTopic)
			retryIn, _ := s.results.Load(r)
			assert.Positive(t, retryIn)
		}
		assert.EqualValues(t, 1, lookups.Load())
		require.NoError(t, k.CreateTopic("t", 2, nil))
		time.Sleep(maxWriterBackoff)
		r := s.add(0, "a")
		require.True(t, s.isDone(r))
		assert.NoError(t, r.Err)
	})
}
