package combine

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// downloads is the gateway's state for the topics whose fetches it tracks.
type downloads struct {
	topics map[[16]byte]string
	// likeKafka makes a response fill its limits with the start of a further batch, and list every partition.
	// The embedded broker sends only whole batches, and stops listing partitions when a response is full.
	likeKafka bool
	logs      map[topicPartition][]storedBatch
	scratch   []byte    // the records of one response
	bytes     int       // bytes of records in all responses
	firstAt   time.Time // when the first records began to arrive

	slowBroker string // the address of the broker whose responses are delayed by slowBy
	slowBy     time.Duration
	readTime   time.Duration // the time that a broker needs for each partition with records in a response
	oneRead    bool          // a broker reads only one partition per request, as tiered storage does before Kafka 4.2
}

type topicPartition struct {
	topic     string
	partition int32
}

type storedBatch struct {
	offset int64
	bytes  []byte // with a base offset of 0
}

// trackFetches starts counting the bytes that are fetched from some topics. If likeKafka is set, their
// records must be appended with store.
func (g *gateway) trackFetches(topics []string, likeKafka bool) {
	d := &downloads{topics: map[[16]byte]string{}, likeKafka: likeKafka, logs: map[topicPartition][]storedBatch{}}
	for _, topic := range topics {
		d.topics[g.k.Kfake().TopicInfo(topic).TopicID] = topic
	}
	g.locked(func() { g.downloads = d })
}

// downloaded returns the bytes of records that clients have been sent, and when the first began to arrive.
func (g *gateway) downloaded() (bytes int, firstAt time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.downloads.bytes, g.downloads.firstAt
}

// store appends an encoded batch to a partition of a tracked topic, at the given offset. If the gateway
// serves the records itself, the broker gets only standIn, which has as many records but is far
// smaller.
func (g *gateway) store(topic string, partition int32, offset int64, batch, standIn []byte) {
	g.locked(func() {
		at := topicPartition{topic, partition}
		g.downloads.logs[at] = append(g.downloads.logs[at], storedBatch{offset, batch})
		if g.downloads.likeKafka {
			batch = standIn
		}
	})
	request := kmsg.NewPtrProduceRequest()
	request.Version, request.Acks, request.TimeoutMillis = 9, -1, 10_000
	request.Topics = []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}}}}
	response := request.ResponseKind().(*kmsg.ProduceResponse)
	g.decodeResponse(g.exchangeOnIdleConn(g.k.Addrs()[g.k.Kfake().LeaderFor(topic, partition)], header{client: "store"}.encodeRequest(request)), response)
	must(g.t, kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode))
}

// exchangeOnIdleConn sends a request and returns the response. It keeps the connection for the next
// request, because a test may store tens of thousands of batches.
func (g *gateway) exchangeOnIdleConn(addr string, frame []byte) []byte {
	var conn net.Conn
	g.locked(func() {
		conn = g.idle[addr]
		delete(g.idle, addr)
	})
	var err error
	if conn == nil {
		conn, err = g.k.DialContext(g.ctx, "tcp", addr)
		must(g.t, err)
		context.AfterFunc(g.ctx, func() { conn.Close() })
	}
	defer g.locked(func() { g.idle[addr] = conn })
	must(g.t, conn.SetDeadline(time.Now().Add(time.Minute)))
	_, err = conn.Write(frame)
	must(g.t, err)
	return readFrame(conn, nil)
}

// fetch relays a Fetch request.
func (r *relay) fetch(frame []byte) []byte {
	var d *downloads
	if r.locked(func() { d = r.downloads }); d == nil {
		return r.exchange(frame)
	}
	request := kmsg.NewPtrFetchRequest()
	h := r.decodeRequest(frame, request)
	if r.fetching == nil {
		r.fetching = map[topicPartition]kmsg.FetchRequestTopicPartition{}
	}
	for _, t := range request.Topics {
		for _, p := range t.Partitions {
			if topic := d.topics[t.TopicID]; topic != "" {
				r.fetching[topicPartition{topic, p.Partition}] = p
			}
		}
	}
	room := int(request.MaxBytes)
	if len(r.fetching) == 0 {
		return r.exchange(frame)
	} else if d.likeKafka {
		request.MaxBytes = math.MaxInt32
	}
	if frame = r.exchange(h.encodeRequest(request)); frame == nil {
		return nil
	}
	response := request.ResponseKind().(*kmsg.FetchResponse)
	r.decodeResponse(frame, response)
	if r.addr == d.slowBroker && sleep(r.ctx, d.slowBy) != nil {
		return nil
	}

	frame, reads := r.fill(d, h, frame, response, room)
	if sleep(r.ctx, time.Duration(reads)*d.readTime) != nil {
		return nil
	}
	return frame
}

// fill counts the bytes of records in a response. With likeKafka, it first replaces them with the
// gateway's own records. It returns the frame to send, and how many partitions have records in it.
func (r *relay) fill(d *downloads, h header, frame []byte, response *kmsg.FetchResponse, room int) (filled []byte, reads int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	sent := 0
	d.scratch = d.scratch[:0]
	for _, t := range response.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if at := (topicPartition{d.topics[t.TopicID], p.Partition}); at.topic != "" {
				if asked := r.fetching[at]; d.likeKafka && p.ErrorCode == 0 {
					p.RecordBatches = d.read(d.logs[at], p, asked.FetchOffset, min(int(asked.PartitionMaxBytes), room-sent), sent == 0)
				}
				if d.oneRead && reads > 0 {
					p.RecordBatches = []byte{}
				}
				sent, reads = sent+len(p.RecordBatches), reads+min(len(p.RecordBatches), 1)
			}
		}
	}
	if d.bytes += sent; sent > 0 && d.firstAt.IsZero() {
		d.firstAt = time.Now().Add(r.distance.roundTrip/2 + time.Duration(reads)*d.readTime)
	}
	if d.likeKafka {
		r.response = h.appendResponse(slices.Grow(r.response[:0], len(frame)+sent), response)
		return r.response, reads
	}
	return frame, reads
}

// read returns the records that Kafka would send for a partition. They end after limit bytes, in the
// middle of a batch if necessary. If the partition's first batch exceeds limit, it is sent only if the
// response has no other batch yet.
func (d *downloads) read(log []storedBatch, p *kmsg.FetchResponseTopicPartition, offset int64, limit int, first bool) []byte {
	at, found := slices.BinarySearchFunc(log, offset, func(b storedBatch, offset int64) int { return cmp.Compare(b.offset, offset) })
	if !found {
		at--
	}
	if offset >= p.HighWatermark || len(log[at].bytes) > limit && !first {
		return []byte{}
	}
	limit = max(limit, len(log[at].bytes))
	d.scratch = slices.Grow(d.scratch, limit)
	records := d.scratch[len(d.scratch):]
	for _, b := range log[at:] {
		if len(records) == limit || b.offset >= p.HighWatermark {
			break
		}
		head := binary.BigEndian.AppendUint64(nil, uint64(b.offset))
		rest := records[len(records):]
		records = append(records, b.bytes[:min(len(b.bytes), limit-len(records))]...)
		copy(rest[:min(len(head), cap(rest))], head)
	}
	d.scratch = d.scratch[:len(d.scratch)+len(records)]
	return records
}

// slowDown delays a broker's responses to fetches of the tracked topics. Call it before a worker starts.
func (g *gateway) slowDown(broker int, by time.Duration) {
	g.locked(func() { g.downloads.slowBroker, g.downloads.slowBy = g.k.Addrs()[broker], by })
}
