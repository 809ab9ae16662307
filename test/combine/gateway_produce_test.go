package combine

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
)

// accident is what happens to a Produce request on its way.
type accident string

const (
	arrivesLate       accident = "late"             // the client may give up and close the connection first
	arrivesAfterReset accident = "late after reset" // the client's connection breaks at once
	arrivesTwice      accident = "repeated"         // on time, and again late
	responseLost      accident = "response lost"    // the connection stays open
	responseCut       accident = "response cut"     // the connection breaks after the append
	failsBeforeAppend accident = "refused"
	failsAfterAppend  accident = "refused after the append"
)

// afterAppend holds the errors with which Kafka can respond although it has appended the batch.
var afterAppend = []*kerr.Error{kerr.NotLeaderForPartition, kerr.RequestTimedOut, kerr.NotEnoughReplicasAfterAppend}

// errOfTheFuture has a code that no release of Kafka uses yet.
var errOfTheFuture = &kerr.Error{Message: "an unknown code", Code: 999}

// mishap applies an accident to the next Produce requests. It spares the coordination topic.
type mishap struct {
	accident accident
	delay    time.Duration // of a late request or copy
	err      *kerr.Error   // of a refusal
	partly   bool          // a refusal concerns only the first batch of a request
	client   string        // "" for all
	count    int           // of the requests that it still applies to
	spares   int           // so many requests pass before those
	crowded  bool          // it applies only to a request that has been under way beside another
}

func (m mishap) String() string {
	switch {
	case m.err != nil:
		return string(m.accident) + " " + m.err.Message
	case m.delay > 0:
		return string(m.accident) + " " + m.delay.String()
	}
	return string(m.accident)
}

// arrange adds a mishap. end removes it, and reports whether it has happened as often as planned.
func (g *gateway) arrange(m mishap) (end func() bool) {
	g.locked(func() { g.mishaps = append(g.mishaps, &m) })
	return func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.mishaps = slices.DeleteFunc(g.mishaps, func(other *mishap) bool { return other == &m })
		return m.count == 0
	}
}

// rule refuses each batch that it matches, before the append. The rules at the time of sending apply
// to a request, however late it arrives.
type rule struct {
	err     *kerr.Error
	matches func(batch) bool
}

// forbid adds a rule.
func (g *gateway) forbid(err *kerr.Error, matches func(batch) bool) (allow func()) {
	added := &rule{err, matches}
	g.locked(func() { g.rules = append(g.rules, added) })
	return func() {
		g.locked(func() { g.rules = slices.DeleteFunc(g.rules, func(r *rule) bool { return r == added }) })
	}
}

// batch is what a Produce request has for one partition.
type batch struct {
	place
	kmsg.RecordBatch
	encoded []byte
}

func (b batch) codec() kgo.CompressionCodecType { return kgo.CompressionCodecType(b.Attributes & 7) }

func (b batch) records() []*kgo.Record {
	fetched := &kmsg.FetchResponseTopicPartition{RecordBatches: b.encoded}
	decoded, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, fetched, newDecompressor(), nil)
	return decoded.Records
}

// contains reports whether any record matches.
func (b batch) contains(matches func(*kgo.Record) bool) bool {
	return slices.ContainsFunc(b.records(), matches)
}

// refusedRequest is a Produce request as it was sent, and those of its batches that were refused.
type refusedRequest struct {
	addr    string
	frame   []byte
	batches []batch
}

// deliverRefused gives the brokers each request that a rule has refused since the last call, now with all its batches.
// It returns the batches that had been refused.
func (g *gateway) deliverRefused() (batches []batch) {
	var requests []refusedRequest
	g.locked(func() { requests, g.refused = g.refused, nil })
	for _, r := range requests {
		g.exchangeApart(r.addr, r.frame)
		batches = append(batches, r.batches...)
	}
	return batches
}

// traffic is what workers have sent, whatever has become of it.
type traffic struct {
	largestRequest int // of any type
	batches        []batchSummary

	load
	passages []passage // the latest
}

type batchSummary struct {
	topic string
	bytes int
	codec kgo.CompressionCodecType
}

// sent returns the batches that have been sent to a topic, in order.
func (g *gateway) sent(topic string) []batchSummary {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.traffic.batches), func(b batchSummary) bool { return b.topic != topic })
}

func (g *gateway) bytesSent(topic string) (n int) {
	for _, b := range g.sent(topic) {
		n += b.bytes
	}
	return n
}

func (g *gateway) largestRequest() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.traffic.largestRequest
}

// produce relays a Produce request. It returns the response, or nil to close the connection.
func (r *relay) produce(arrived inTransit) []byte {
	frame, request := arrived.frame, kmsg.NewPtrProduceRequest()
	h := r.decodeRequest(frame, request)
	batches := r.batchesOf(request)
	m, refused := r.judge(h.client, batches, r.crowded(arrived, account{h.client, r.addr}))
	defer r.noteServed(arrived, passage{account: account{h.client, r.addr}, produce: true, disturbed: m.accident != "" || len(refused) > 0})
	if len(refused) > 0 && m.err == nil {
		batches = slices.DeleteFunc(batches, func(b batch) bool { return refused[b.place] == nil })
		r.locked(func() { r.refused = append(r.refused, refusedRequest{r.addr, frame, batches}) })
	}
	wait, throttle := r.charge(account{h.client, r.addr}, len(frame))
	if len(refused) > 0 && m.accident != failsAfterAppend {
		frame = h.encodeRequest(without(request, refused))
	}

	switch m.accident {
	case arrivesLate:
		wait += m.delay
	case arrivesAfterReset:
		r.deliverLater(frame, wait+m.delay)
		return nil
	case arrivesTwice:
		r.deliverLater(frame, wait+m.delay)
	}
	if sleep(r.ctx, wait) != nil {
		return nil
	}
	encoded := r.exchange(frame)
	switch {
	case encoded == nil, m.accident == responseCut:
		return nil
	case m.accident == responseLost:
		<-r.clientGone
		return nil
	case len(refused) == 0 && throttle == 0:
		return encoded
	}
	response := request.ResponseKind().(*kmsg.ProduceResponse)
	r.decodeResponse(encoded, response)
	addRefusals(response, refused)
	response.ThrottleMillis = int32(throttle.Milliseconds())
	r.mutedUntil = time.Now().Add(throttle.Truncate(ms))
	return h.encodeResponse(response)
}

func (g *gateway) batchesOf(request *kmsg.ProduceRequest) (batches []batch) {
	for _, topic := range request.Topics {
		if topic.Topic == "" { // only franz-go uses a version without names
			topic.Topic = fmt.Sprintf("%x", topic.TopicID)
		}
		for _, p := range topic.Partitions {
			b := batch{place: place{Topic: topic.Topic, Partition: p.Partition}, encoded: p.Records}
			g.check(b.ReadFrom(p.Records))
			batches = append(batches, b)
		}
	}
	return batches
}

// judge records a request. It returns its mishap, if any, and the errors for the batches that are refused.
func (g *gateway) judge(client string, batches []batch, crowded bool) (mishap, map[place]*kerr.Error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	refused := map[place]*kerr.Error{}
	for _, b := range batches {
		g.traffic.batches = append(g.traffic.batches, batchSummary{b.Topic, len(b.encoded), b.codec()})
		if i := slices.IndexFunc(g.rules, func(r *rule) bool { return r.matches(b) }); i >= 0 {
			refused[b.place] = g.rules[i].err
		}
	}
	i := slices.IndexFunc(g.mishaps, func(m *mishap) bool {
		breaksRule := m.accident == failsAfterAppend && len(refused) > 0
		return m.count > 0 && (m.client == "" || m.client == client) && (crowded || !m.crowded) && !breaksRule
	})
	if i < 0 || slices.ContainsFunc(batches, func(b batch) bool { return b.Topic == marshal.MarshalTopic }) {
		return mishap{}, refused
	}
	m := g.mishaps[i]
	if m.spares > 0 {
		m.spares--
		return mishap{}, refused
	}
	m.count--
	for j, b := range batches {
		if m.err != nil && (j == 0 || !m.partly) {
			refused[b.place] = m.err
		}
	}
	return *m, refused
}

func (r *relay) deliverLater(frame []byte, delay time.Duration) {
	r.background(func() {
		if sleep(r.ctx, delay) == nil {
			r.exchangeApart(r.addr, frame)
		}
	})
}

// without removes the refused batches from a request.
func without(request *kmsg.ProduceRequest, refused map[place]*kerr.Error) *kmsg.ProduceRequest {
	for i, topic := range request.Topics {
		request.Topics[i].Partitions = slices.DeleteFunc(topic.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool {
			return refused[place{Topic: topic.Topic, Partition: p.Partition}] != nil
		})
	}
	return request
}

// addRefusals puts errors in a response. An error of the broker's own stays.
func addRefusals(response *kmsg.ProduceResponse, refused map[place]*kerr.Error) {
	for at, err := range refused {
		i := slices.IndexFunc(response.Topics, func(t kmsg.ProduceResponseTopic) bool { return t.Topic == at.Topic })
		if i < 0 {
			i = len(response.Topics)
			response.Topics = append(response.Topics, kmsg.ProduceResponseTopic{Topic: at.Topic})
		}
		topic := &response.Topics[i]
		refusal := kmsg.NewProduceResponseTopicPartition()
		refusal.Partition, refusal.ErrorCode, refusal.BaseOffset = at.Partition, err.Code, -1
		j := slices.IndexFunc(topic.Partitions, func(p kmsg.ProduceResponseTopicPartition) bool { return p.Partition == at.Partition })
		if j < 0 {
			topic.Partitions = append(topic.Partitions, refusal)
		} else if topic.Partitions[j].ErrorCode == 0 {
			topic.Partitions[j] = refusal
		}
	}
}
