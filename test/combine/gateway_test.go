package combine

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

// gateway is a proxy between workers and the brokers. Like Kafka, it serves the requests of a
// connection one at a time. It adds what kfake and testutil's faults lack:
//
//   - network latency and bandwidth, and slow replication (gateway_network_test.go)
//   - Produce requests that are late, repeated, refused or too large (gateway_produce_test.go)
//   - fetch responses that end in a truncated batch (gateway_fetch_test.go)
//   - counts of concurrent requests (gateway_load_test.go)
//   - byte-rate quotas (gateway_quota_test.go)
//   - transaction timeouts that change (gateway_timeouts_test.go)
//   - a topic whose deletion only a coordinator knows of (gateway_deletion_test.go)
type gateway struct {
	t       *testing.T
	k       *testutil.Cluster
	ctx     context.Context // ends with the test
	running sync.WaitGroup

	distance distance // set before the first dial

	mu            sync.Mutex
	produceFaults []*produceFault
	rules         []*rule
	limit         requestLimit
	quota         quota
	meters        map[account]meter
	traffic       traffic
	maxTimeout    time.Duration // must equal the brokers' transaction.max.timeout.ms
	timeouts      map[string]*timeout
	inits         []producerInit
	refused       []refusedRequest
	deletion      *earlyDeletion
	downloads     *downloads
	up, down      direction
	endedAt       map[string]time.Time // see replicate
	idle          map[string]net.Conn  // by address; see exchangeOnIdleConn
}

// newGateway returns a gateway that stops before the cluster does.
func newGateway(t *testing.T, k *testutil.Cluster) *gateway {
	ctx, cancel := context.WithCancel(bg)
	g := &gateway{
		t: t, k: k, ctx: ctx, maxTimeout: 15 * time.Minute,
		timeouts: map[string]*timeout{}, endedAt: map[string]time.Time{}, idle: map[string]net.Conn{},
	}
	t.Cleanup(func() {
		g.locked(cancel)
		g.running.Wait()
	})
	return g
}

func (g *gateway) locked(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
}

// background runs f in a goroutine, and the test's cleanup waits for it. It does nothing if the test has ended.
func (g *gateway) background(f func()) {
	g.locked(func() {
		if g.ctx.Err() == nil {
			g.running.Go(f)
		}
	})
}

// requestLimit makes the brokers close a connection on a request above a size. A size of 0 means no limit.
type requestLimit struct {
	bytes int
	early bool // close while the client is still writing, instead of when it waits for the response
}

func (g *gateway) limitRequests(limit requestLimit) { g.locked(func() { g.limit = limit }) }

// relay is one connection through the gateway.
type relay struct {
	*gateway
	addr           string
	client, broker net.Conn
	requests       chan inTransit
	responses      chan []byte    // from the broker
	returning      chan inTransit // to the client
	clientGone     chan struct{}
	mutedUntil     time.Time
	response       []byte                                             // reused by fetch
	fetching       map[topicPartition]kmsg.FetchRequestTopicPartition // the partitions as last requested, because a fetch session does not repeat them
}

// dial connects to a broker through the gateway.
func (g *gateway) dial(network, addr string) (net.Conn, error) {
	_ = sleep(g.ctx, g.distance.roundTrip) // if the test has ended, the dial fails
	broker, err := g.k.DialContext(g.ctx, network, addr)
	if err != nil {
		return nil, err
	}
	g.locked(func() { g.traffic.connections++ })
	near, far := net.Pipe()
	const socketBuffer = 8 // requests
	r := &relay{
		gateway: g, addr: addr, client: far, broker: broker,
		requests: make(chan inTransit, socketBuffer), responses: make(chan []byte), returning: make(chan inTransit, socketBuffer),
		clientGone: make(chan struct{}),
	}
	g.background(r.run)
	return near, nil
}

func (r *relay) run() {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	context.AfterFunc(ctx, func() {
		r.client.Close()
		r.broker.Close()
	})
	r.background(func() {
		defer close(r.clientGone)
		r.upload(ctx)
	})
	r.background(func() {
		defer close(r.responses)
		pump(ctx, r.broker, r.responses)
	})
	var delivering sync.WaitGroup
	delivering.Go(r.deliver)
	defer delivering.Wait()
	defer close(r.returning)
	for {
		select {
		case request := <-r.requests:
			if !r.serve(request) {
				return
			}
		case <-r.responses: // without a request, this means that the broker has closed the connection
			return
		case <-r.clientGone:
			return
		case <-ctx.Done():
			return
		}
	}
}

// accepts reports whether the broker reads the rest of a request after seeing its size.
func (r *relay) accepts(size int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.traffic.largestRequest = max(r.traffic.largestRequest, size)
	return !r.limit.early || size <= r.limit.bytes
}

// serve relays a request and its response, and reports whether the connection stays open.
func (r *relay) serve(request inTransit) bool {
	frame := request.frame
	var limit requestLimit
	r.locked(func() { limit = r.limit })
	if sleep(r.ctx, max(time.Until(r.mutedUntil), time.Until(request.arrival), 0)) != nil || limit.bytes > 0 && len(frame)-sizeBytes > limit.bytes {
		return false
	}
	if !r.replicate(frame) {
		return false
	}
	var response []byte
	switch kmsg.Key(binary.BigEndian.Uint16(frame[sizeBytes:])) {
	case kmsg.Produce:
		response = r.produce(request)
	case kmsg.Fetch:
		response = r.fetch(frame)
	case kmsg.InitProducerID:
		response = r.exchange(r.noteInit(frame))
	case kmsg.AddOffsetsToTxn:
		h := r.decodeRequest(frame, kmsg.NewPtrAddOffsetsToTxnRequest())
		r.noteServed(request, servedRequest{account: account{h.client, r.addr}})
		fallthrough
	case kmsg.AddPartitionsToTxn:
		r.noteTransaction(frame)
		response = r.exchange(frame)
	case kmsg.OffsetFetch:
		response = r.fetchOffsets(frame)
	case kmsg.Metadata:
		response = r.describe(frame)
	default:
		response = r.exchange(frame)
	}
	return response != nil && r.download(response)
}

// exchange sends a request to the broker, even if the client has disconnected. It returns the response,
// or nil if either side closes the connection first.
func (r *relay) exchange(frame []byte) []byte {
	if _, err := r.broker.Write(frame); err != nil {
		return nil
	}
	select {
	case response := <-r.responses:
		return response
	case <-r.clientGone:
		return nil
	}
}

// exchangeOnNewConn sends a request on a new connection. It returns the response, or nil.
func (g *gateway) exchangeOnNewConn(addr string, frame []byte) []byte {
	ctx, cancel := context.WithTimeout(g.ctx, time.Minute)
	defer cancel()
	conn, err := g.k.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	if _, err := conn.Write(frame); err != nil {
		return nil
	}
	return readFrame(conn, nil)
}

// sizeBytes is the length of the size prefix of a frame. A frame is an encoded request or response.
const sizeBytes = 4

// pump reads frames until the connection or the context ends.
func pump(ctx context.Context, from net.Conn, to chan<- []byte) {
	for frame := readFrame(from, nil); frame != nil; frame = readFrame(from, nil) {
		select {
		case to <- frame:
		case <-ctx.Done():
			return
		}
	}
}

// readFrame reads one frame. It returns nil if the connection ends, or if accepts is set and rejects the size.
func readFrame(conn net.Conn, accepts func(size int) bool) []byte {
	frame := make([]byte, sizeBytes, 128)
	if _, err := io.ReadFull(conn, frame); err != nil {
		return nil
	}
	size := int(binary.BigEndian.Uint32(frame))
	if accepts != nil && !accepts(size) {
		return nil
	}
	frame = slices.Grow(frame, size)[:sizeBytes+size]
	if _, err := io.ReadFull(conn, frame[sizeBytes:]); err != nil {
		return nil
	}
	return frame
}

// header is what precedes the body of a request.
type header struct {
	correlation int32
	client      string
}

// decodeRequest fills in a request of the frame's type.
func (g *gateway) decodeRequest(frame []byte, request kmsg.Request) header {
	in := kbin.Reader{Src: frame[sizeBytes+2:]}
	request.SetVersion(in.Int16())
	h := header{correlation: in.Int32(), client: in.String()}
	if request.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	g.check(request.ReadFrom(in.Src))
	return h
}

func (h header) encodeRequest(request kmsg.Request) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID(h.client)).AppendRequest(nil, request, h.correlation)
}

// decodeResponse fills in a response whose version is set.
func (g *gateway) decodeResponse(frame []byte, response kmsg.Response) {
	in := kbin.Reader{Src: frame[sizeBytes+4:]}
	if response.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	g.check(response.ReadFrom(in.Src))
}

func (h header) encodeResponse(response kmsg.Response) []byte {
	return h.appendResponse(nil, response)
}

// appendResponse encodes a response as encodeResponse does, but into the given buffer, which must be empty.
func (h header) appendResponse(buffer []byte, response kmsg.Response) []byte {
	frame := kbin.AppendInt32(append(buffer, make([]byte, sizeBytes)...), h.correlation)
	if response.IsFlexible() {
		frame = append(frame, 0) // no tagged fields
	}
	frame = response.AppendTo(frame)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-sizeBytes))
	return frame
}

// check fails the test if err is not nil. It may be called from any goroutine.
func (g *gateway) check(err error) {
	if err != nil {
		g.t.Error(fmt.Errorf("the gateway cannot decode a message: %w", err))
	}
}
