package reader

import (
	"context"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// scanTest is a partition with six messages, each of which takes a fetch of its own. span holds its
// start and end offsets.
type scanTest struct {
	*testenv.Broker
	ctx    context.Context
	client *kafka.Client
	span   Span
}

func newScanTest(t *testing.T, options ...testutil.Option) *scanTest {
	t.Parallel()
	b := testenv.NewBroker(t, options...)
	s := &scanTest{Broker: b, ctx: testenv.Within(t, testenv.Patience), client: b.Client()}
	require.NoError(t, b.CreateTopic("t", 1, nil))
	for range 6 {
		_, err := b.Fill("t", 0, 1, scanBytes*2/3)
		require.NoError(t, err)
	}
	topic, err := Describe(s.ctx, s.client, "t")
	spans := Spans(topic, false)
	require.NoError(t, err)
	require.NoError(t, Measure(s.ctx, s.client, spans))
	s.span = spans[0]
	return s
}

// scan returns the offsets that Scan visits. It calls change after the first.
func (s *scanTest) scan(change func()) (offsets []int64, err error) {
	err = Scan(s.ctx, s.client, s.span, func(m *sarama.ConsumerMessage) bool {
		if offsets = append(offsets, m.Offset); len(offsets) == 1 {
			change()
		}
		return true
	})
	return offsets, err
}

func TestScanStopsAtTheOriginalEndAndSkipsDeletedOffsets(t *testing.T) {
	s, fetches := newScanTest(t), 0
	s.ctx = OnProgress(s.ctx, func() { fetches++ })
	offsets, err := s.scan(func() {
		_, err := s.Fill("t", 0, 3, 10)
		require.NoError(t, err)
		require.NoError(t, s.DeleteRecords("t", 0, 3))
	})
	require.NoError(t, err)
	assert.Equal(t, []int64{0, 3, 4, 5}, offsets)
	assert.Equal(t, 4, fetches)
}

func TestScanFollowsTheLeader(t *testing.T) {
	s := newScanTest(t, testutil.WithBrokers(2))
	offsets, err := s.scan(func() {
		leader, _ := s.client.Leader("t", 0)
		require.NoError(t, s.StopBroker(leader.Leader))
	})
	require.NoError(t, err)
	assert.Equal(t, testenv.UpTo(6), offsets)
}

func TestScanFailsOnARecreatedTopic(t *testing.T) {
	s := newScanTest(t)
	offsets, err := s.scan(func() {
		require.NoError(t, s.RecreateTopic("t", 1, nil))
		_, err := s.Fill("t", 0, 6, 10)
		require.NoError(t, err)
	})
	assert.EqualError(t, err, "reading t/0 at offset 1: the topic was re-created")
	assert.Equal(t, []int64{0}, offsets)
}

func TestScanReturnsErrorsThatARetryCannotFix(t *testing.T) {
	s := newScanTest(t)
	remove := s.OnBatch("t", 0, testenv.ChangeBatchAt(2, func(b []byte) []byte { b[len(b)-2]++; return b }))
	offsets, err := s.scan(func() {})
	assert.ErrorIs(t, err, records.ErrChecksum)
	assert.Equal(t, []int64{0, 1}, offsets)
	remove()

	s.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = kerr.TopicAuthorizationFailed.Code })
	_, err = s.scan(func() {})
	assert.ErrorIs(t, err, kafka.ErrAuthorization)
}

func TestScanEndsWithItsContext(t *testing.T) {
	s := newScanTest(t)
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.ctx = ctx
	offsets, err := s.scan(cancel)
	assert.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, []int64{0}, offsets)
}
