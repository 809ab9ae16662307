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

// faultKind is what goes wrong with a Produce request.
type faultKind string

const (
	arrivesLate       faultKind = "late"             // the client may give up and close the connection first
	arrivesAfterReset faultKind = "late after reset" // the client's connection breaks at once
	arrivesTwice      faultKind = "repeated"         // the request arrives on time, and a copy arrives late
	responseLost      faultKind = "response lost"    // the connection stays open
	responseCut       faultKind = "response cut"     // the connection breaks after the append
	failsBeforeAppend faultKind = "refused"
	failsAfterAppend  faultKind = "refused after the append"
)

// afterAppend holds the errors with which Kafka can respond although it has appended the batch.
var afterAppend = []*kerr.Error{kerr.NotLeaderForPartition, kerr.RequestTimedOut, kerr.NotEnoughReplicasAfterAppend}

// errUnknownCode has a code that no release of Kafka uses yet.
var errUnknownCode = &kerr.Error{Message: "an unknown code", Code: 999}

// produceFault is a fault for the next Produce requests. It never applies to the coordination topic.
type produceFault struct {
	faultKind  faultKind
	delay      time.Duration // the delay of a late request or copy
	err        *kerr.Error   // the error of a refusal
	partly     bool          // only the first batch of a request is refused
	client     string        // the affected client, or "" for all
	count      int           // how many more requests it applies to
	skipFirst  int           // how many requests pass unharmed first
	concurrent bool          // it applies only to a request that is in flight together with another
}

func (m produceFault) String() string {
	switch {
	case m.err != nil:
		return string(m.faultKind) + " " + m.err.Message
	case m.delay > 0:
		return string(m.faultKind) + " " + m.delay.String()
	}
	return string(m.faultKind)
}

// addFault adds a fault. The returned function removes the fault, and reports whether it has happened m.count times.
func (g *gateway) addFault(m produceFault) (end func() bool) {
	g.locked(func() { g.produceFaults = append(g.produceFaults, &m) })
	return func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.produceFaults = slices.DeleteFunc(g.produceFaults, func(other *produceFault) bool { return other == &m })
		return m.count == 0
	}
}

// rule refuses each batch that it matches, before the append. A request is subject to the rules at the
// time when it was sent, however late it arrives.
type rule struct {
	err     *kerr.Error
	matches func(batch) bool
}

// refuseBatches adds a rule that refuses the matching batches with err. The function allow removes it.
func (g *gateway) refuseBatches(err *kerr.Error, matches func(batch) bool) (allow func()) {
	added := &rule{err, matches}
	g.locked(func() { g.rules = append(g.rules, added) })
	return func() {
		g.locked(func() { g.rules = slices.DeleteFunc(g.rules, func(r *rule) bool { return r == added }) })
	}
}

// batch is the record batch of one partition in a Produce request.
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

// deliverRefused sends the brokers each request that a rule has refused since the last call, this time
// with all its batches. It returns the batches that had been refused.
func (g *gateway) deliverRefused() (batches []batch) {
	var requests []refusedRequest
	g.locked(func() { requests, g.refused = g.refused, nil })
	for _, r := range requests {
		g.exchangeOnNewConn(r.addr, r.frame)
		batches = append(batches, r.batches...)
	}
	return batches
}

// traffic records what workers have sent, whether or not the brokers accepted it.
type traffic struct {
	largestRequest int // of any type
	batches        []batchSummary

	load
	served []servedRequest // the most recent requests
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
	m, refused := r.chooseFaults(h.client, batches, r.concurrent(arrived, account{h.client, r.addr}))
	defer r.noteServed(arrived, servedRequest{account: account{h.client, r.addr}, produce: true, disturbed: m.faultKind != "" || len(refused) > 0})
	if len(refused) > 0 && m.err == nil {
		batches = slices.DeleteFunc(batches, func(b batch) bool { return refused[b.place] == nil })
		r.locked(func() { r.refused = append(r.refused, refusedRequest{r.addr, frame, batches}) })
	}
	wait, throttle := r.charge(account{h.client, r.addr}, len(frame))
	if len(refused) > 0 && m.faultKind != failsAfterAppend {
		frame = h.encodeRequest(withoutRefused(request, refused))
	}

	switch m.faultKind {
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
	case encoded == nil, m.faultKind == responseCut:
		return nil
	case m.faultKind == responseLost:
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
		if topic.Topic == "" { // only franz-go uses a version without topic names
			topic.Topic = fmt.Sprintf("%x", topic.TopicID)
		}
		for _, p := range topic.Partitions {
			b := batch{Topic: topic.Topic, Partition: p.Partition, encoded: p.Records}
			g.check(b.ReadFrom(p.Records))
			batches = append(batches, b)
		}
	}
	return batches
}

// chooseFaults records a request. It returns the request's fault, if any, and the errors for the
// batches that are refused.
func (g *gateway) chooseFaults(client string, batches []batch, concurrent bool) (produceFault, map[place]*kerr.Error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	refused := map[place]*kerr.Error{}
	for _, b := range batches {
		g.traffic.batches = append(g.traffic.batches, batchSummary{b.Topic, len(b.encoded), b.codec()})
		if i := slices.IndexFunc(g.rules, func(r *rule) bool { return r.matches(b) }); i >= 0 {
			refused[b.place] = g.rules[i].err
		}
	}
	i := slices.IndexFunc(g.produceFaults, func(m *produceFault) bool {
		breaksRule := m.faultKind == failsAfterAppend && len(refused) > 0
		return m.count > 0 && (m.client == "" || m.client == client) && (concurrent || !m.concurrent) && !breaksRule
	})
	if i < 0 || slices.ContainsFunc(batches, func(b batch) bool { return b.Topic == marshal.MarshalTopic }) {
		return produceFault{}, refused
	}
	m := g.produceFaults[i]
	if m.skipFirst > 0 {
		m.skipFirst--
		return produceFault{}, refused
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
			r.exchangeOnNewConn(r.addr, frame)
		}
	})
}

// withoutRefused removes the refused batches from a request.
func withoutRefused(request *kmsg.ProduceRequest, refused map[place]*kerr.Error) *kmsg.ProduceRequest {
	for i, topic := range request.Topics {
		request.Topics[i].Partitions = slices.DeleteFunc(topic.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool {
			return refused[place{Topic: topic.Topic, Partition: p.Partition}] != nil
		})
	}
	return request
}

// addRefusals adds the errors of refused batches to a response. It keeps any error that the broker
// itself has returned.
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
