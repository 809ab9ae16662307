package combine

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Kafka takes the transaction timeout from the latest InitProducerId request, but kfake keeps that of
// the first. The gateway therefore gives kfake the longest timeout, and aborts transactions itself.

// producerInit is an InitProducerId request with a transactional ID.
type producerInit struct {
	id      string
	timeout time.Duration
}

// timeout is the transaction timeout of a transactional ID, from one InitProducerId request to the next.
type timeout struct {
	length  time.Duration
	watched bool
}

// producerInits returns the InitProducerId requests so far, including those that the brokers have refused.
func (g *gateway) producerInits() []producerInit {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.inits)
}

// noteInit records an InitProducerId request, and returns the request to forward to kfake.
func (g *gateway) noteInit(frame []byte) []byte {
	request := kmsg.NewPtrInitProducerIDRequest()
	h := g.decodeRequest(frame, request)
	if request.TransactionalID == nil {
		return frame
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	id, length := *request.TransactionalID, time.Duration(request.TransactionTimeoutMillis)*ms
	g.inits = append(g.inits, producerInit{id, length})
	if length <= 0 || length > g.maxTimeout {
		return frame
	}
	if old := g.timeouts[id]; old == nil || old.length != length {
		g.timeouts[id] = &timeout{length: length}
	}
	request.TransactionTimeoutMillis = int32(g.maxTimeout.Milliseconds())
	return h.encodeRequest(request)
}

// transactionalID returns the ID in an AddPartitionsToTxn, AddOffsetsToTxn or EndTxn request.
func (g *gateway) transactionalID(frame []byte) string {
	request := kmsg.RequestForKey(int16(frame[sizeBytes+1]))
	g.decodeRequest(frame, request)
	switch request := request.(type) {
	case *kmsg.AddPartitionsToTxnRequest:
		return request.TransactionalID
	case *kmsg.AddOffsetsToTxnRequest:
		return request.TransactionalID
	}
	return request.(*kmsg.EndTxnRequest).TransactionalID
}

// noteTransaction starts to watch the ID of an AddPartitionsToTxn or AddOffsetsToTxn request.
func (g *gateway) noteTransaction(frame []byte) {
	id := g.transactionalID(frame)
	g.mu.Lock()
	defer g.mu.Unlock()
	if limit := g.timeouts[id]; limit != nil && !limit.watched && g.ctx.Err() == nil {
		limit.watched = true
		g.running.Go(func() { g.watch(id, limit) })
	}
}

// watch aborts the transactions of an ID when they time out, until the ID gets another timeout.
func (g *gateway) watch(id string, limit *timeout) {
	for wait := limit.length; sleep(g.ctx, wait) == nil; {
		var replaced bool
		g.locked(func() { replaced = g.timeouts[id] != limit })
		if replaced {
			return
		}
		wait = limit.length - g.transactionAge(id)
		if wait > 0 {
			continue
		}
		// This aborts the transaction and bumps the epoch, as a timeout does.
		abort := kmsg.NewPtrInitProducerIDRequest()
		abort.TransactionalID, abort.TransactionTimeoutMillis = &id, int32(limit.length.Milliseconds())
		g.askCoordinator(id, abort)
		wait = limit.length
	}
}

// transactionAge returns how long the transaction of an ID has been open, or 0 if it has none.
func (g *gateway) transactionAge(id string) time.Duration {
	frame := g.askCoordinator(id, &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id}})
	if frame == nil {
		return 0
	}
	response := kmsg.NewPtrDescribeTransactionsResponse()
	g.decodeResponse(frame, response)
	if state := response.TransactionStates[0]; state.State == "Ongoing" {
		return time.Since(time.UnixMilli(state.StartTimestamp))
	}
	return 0
}

func (g *gateway) askCoordinator(id string, request kmsg.Request) []byte {
	addr := g.k.Addrs()[g.k.Kfake().CoordinatorFor(id)]
	return g.exchangeOnNewConn(addr, header{client: "gateway"}.encodeRequest(request))
}
