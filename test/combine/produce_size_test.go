package combine

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// limitBatches sets max.message.bytes of a topic.
func (s *fixture) limitBatches(topic string, bytes int) {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.k.Addrs()...), kgo.Dialer(s.k.DialContext), kgo.DisableClientMetrics())
	must(s.t, err)
	defer client.Close()
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "max.message.bytes", Value: new(strconv.Itoa(bytes))}},
	}}
	response, err := request.RequestWith(bg, client)
	must(s.t, err)
	must(s.t, kerr.ErrorForCode(response.Resources[0].ErrorCode))
}

func largestOf(batches []batchSummary) int {
	return slices.MaxFunc(batches, func(a, b batchSummary) int { return a.bytes - b.bytes }).bytes
}

// The producer learns a topic's max.message.bytes, and notices within a hundred batches that it was raised.
func TestBatchSizeAdaptsToMaxMessageBytes(t *testing.T) {
	const n, size = 5000, 2 * kB
	for _, limit := range rounds.First(1, []int{16_384, 65_536, 200_000}) {
		withAndWithoutExactlyOnce(t, strconv.Itoa(limit), 1, func(t *testing.T, s *fixture) {
			s.limitBatches("out", limit)
			s.put(0, n, cycle(50))
			s.startCopying("out", size)
			s.awaitCommit(n, time.Minute)
			t.Logf("sent %.1f MB for %d MB", float64(s.gateway.bytesSent("out"))/mB, n*size/mB)
			assert.LessOrEqual(t, s.gateway.bytesSent("out"), n*size*115/100)

			s.limitBatches("out", 1<<20)
			before := len(s.gateway.sent("out"))
			more := 100 * limit / size
			s.put(0, more, cycle(50))
			s.awaitCommit(n+more, time.Minute)
			assert.Greater(t, largestOf(s.gateway.sent("out")[before:]), limit, "the largest batch after the limit was raised")
			assert.Equal(t, onceEach(n+more, cycle(50)), s.outputs("out"))
		})
	}
}

// One topic's limit does not make the batches of another small.
func TestBatchLimitIsPerTopic(t *testing.T) {
	const n, size, limit = 1000, kB, 16_384
	withAndWithoutExactlyOnce(t, "two topics", 1, func(t *testing.T, s *fixture) {
		s.limitBatches("out", limit)
		s.start("a", s.perMessage(func(m *marshal.Message) error { return m.Emit(outputOf(m, "out", size), outputOf(m, "other", size)) }))
		s.put(0, n, cycle(50))
		s.awaitCommit(n, time.Minute)
		before := len(s.gateway.sent("other"))
		s.put(0, n, cycle(50))
		s.awaitCommit(2*n, time.Minute)
		assert.Greater(t, largestOf(s.gateway.sent("other")[before:]), 4*limit)
		assert.Equal(t, onceEach(2*n, cycle(50)), s.outputs("out"))
		assert.Equal(t, onceEach(2*n, cycle(50)), s.outputs("other"))
	}, testutil.WithTopic("other", 1))
}

const eventHubsLimit = 1_046_528

// Requests stay below 1,000,000 bytes, however their records are spread over partitions.
func TestProduceRequestsStayBelowOneMegabyte(t *testing.T) {
	for _, test := range []struct{ n, size, partitions int }{
		{1000, 1033, 8},
		{3000, 1033, 200},
		{30, 333_300, 3},
	} {
		withAndWithoutExactlyOnce(t, fmt.Sprintf("%+v", test), 1, func(t *testing.T, s *fixture) {
			must(t, s.k.CreateTopic("wide", int32(test.partitions), nil))
			s.gateway.limitRequests(requestLimit{bytes: eventHubsLimit})
			s.put(0, 1, distinctKey)
			s.start("a", s.perMessage(func(m *marshal.Message) error {
				outputs := make([]marshal.Output, test.n)
				for i := range outputs {
					outputs[i] = outputOf(m, "wide", test.size)
					outputs[i].Key = []byte(distinctKey(i))
				}
				return m.Emit(outputs...)
			}))
			s.awaitCommit(1, time.Minute)
			assert.Less(t, s.gateway.largestRequest(), mB)
			assert.Equal(t, test.n, len(s.read("wide")))
		})
	}
}

// A broker whose limit on requests is far below 1,000,000 bytes still gets every record once.
func TestProduceRequestsAdaptToASmallRequestLimit(t *testing.T) {
	const n = 2000
	for _, limit := range []requestLimit{{bytes: 100 * kB}, {bytes: 300 * kB, early: true}} {
		withAndWithoutExactlyOnce(t, fmt.Sprintf("%+v", limit), 1, func(t *testing.T, s *fixture) {
			s.gateway.limitRequests(limit)
			s.put(0, n, cycle(50))
			p := s.startCopying("wide", kB)
			s.awaitCommit(n, time.Minute)
			assert.Equal(t, onceEach(n, cycle(50)), s.outputs("wide"))
			p.assertRecovers(t)
		}, testutil.WithTopic("wide", 8))
	}
}

// Connections that carry a large record break for a reason other than its size. The record must be
// neither rejected as too large nor repeated.
func TestBrokenConnectionsDoNotFailALargeRecord(t *testing.T) {
	const n, large = 50, 17
	for _, m := range []produceFault{{faultKind: responseCut}, {faultKind: arrivesAfterReset, delay: 20 * time.Second}} {
		withAndWithoutExactlyOnce(t, m.String(), 1, func(t *testing.T, s *fixture) {
			p := s.start("a", s.perMessage(emitOneLarge(large, 600*kB)))
			s.put(0, large, cycle(5))
			s.awaitCommit(large, time.Minute)
			m.count = 5
			s.gateway.addFault(m)
			s.put(0, 1, func(int) string { return cycle(5)(large) })
			time.Sleep(10 * time.Second)
			s.put(0, n-large-1, func(i int) string { return cycle(5)(large + 1 + i) })
			s.awaitCommit(n, time.Minute)
			time.Sleep(m.delay)
			assert.Equal(t, onceEach(n, cycle(5)), s.outputs("out"))
			p.assertRecovers(t)
		})
	}
}

// A record above 1,000,000 bytes is written if the broker accepts it.
func TestARecordAboveOneMegabyteIsWrittenIfAllowed(t *testing.T) {
	const n, large = 50, 17
	for _, size := range []int{1_020_000, 3 * mB} {
		withAndWithoutExactlyOnce(t, strconv.Itoa(size), 1, func(t *testing.T, s *fixture) {
			s.limitBatches("out", size+kB)
			s.gateway.limitRequests(requestLimit{bytes: size + kB})
			s.put(0, n, cycle(5))
			s.start("a", s.perMessage(emitOneLarge(large, size)))
			s.awaitCommit(n, time.Minute)
			assert.Equal(t, onceEach(n, cycle(5)), s.outputs("out"))
		})
	}
}

// emitOneLarge returns a handler whose output for one message is large, and cannot be compressed.
func emitOneLarge(offset int64, size int) func(*marshal.Message) error {
	return func(m *marshal.Message) error {
		output := outputOf(m, "out", kB)
		if m.Offset == offset {
			noise := make([]byte, size-kB)
			rand.Read(noise)
			output.Value = append(output.Value, noise...)
		}
		return m.Emit(output)
	}
}

// A record that can never be sent blocks only its key, and is reported as too large.
func TestAnOversizedRecordBlocksOnlyItsKey(t *testing.T) {
	const n, large = 50, 17
	tests := map[string]struct {
		size, batchLimit int
		requestLimit     requestLimit
	}{
		"above the request limit":     {1_047_000, 1 << 20, requestLimit{bytes: eventHubsLimit}},
		"far above the request limit": {2 * mB, 10 * mB, requestLimit{bytes: eventHubsLimit, early: true}},
		"above max.message.bytes":     {size: 70 * kB, batchLimit: 65_536},
	}
	for name, test := range rounds.Cases(t, tests, "above the request limit", "above max.message.bytes") {
		withAndWithoutExactlyOnce(t, name, 1, func(t *testing.T, s *fixture) {
			s.limitBatches("out", test.batchLimit)
			s.gateway.limitRequests(test.requestLimit)
			s.put(0, n, cycle(5))
			p := s.start("a", s.perMessage(emitOneLarge(large, test.size)))
			time.Sleep(time.Minute)
			due := onceEach(n, cycle(5))
			assert.Equal(t, due.blockedAt(large), s.outputs("out"))
			assert.ErrorContains(t, p.c.Healthy(), "too large")
			s.assertReported(p, large)

			s.skip(large)
			s.awaitCommit(n, time.Minute)
			assert.Equal(t, due.without(large), s.outputs("out"))
			p.assertRecovers(t)
		})
	}
}
