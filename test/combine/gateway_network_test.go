package combine

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// distance describes the network between the gateway's clients and the brokers. The zero value adds no delay.
type distance struct {
	roundTrip time.Duration
	bandwidth int           // bytes per second, shared by the responses on all connections; 0 for no limit
	uplink    int           // the same for requests; see also gateway.setUplink
	ack       time.Duration // the time that a broker needs to replicate a write
	gradual   bool          // a response arrives in pieces, so a slow one does not look like a dead connection
}

// direction is one direction of the network.
type direction struct {
	freeAt time.Time
	rate   int // overrides the rate in distance, unless it is 0
}

// inTransit is a request or response that has been sent and has not arrived yet.
type inTransit struct {
	frame              []byte
	departure, arrival time.Time
}

// setUplink changes the bandwidth for requests, including those that are being sent.
func (g *gateway) setUplink(rate int) { g.locked(func() { g.up.rate = rate }) }

// transmit sends a frame in one direction, and then puts it in a channel. It reports false if the test ends first.
func (r *relay) transmit(ctx context.Context, frame []byte, w *direction, rate int, to chan<- inTransit) bool {
	const packet = 256 << 10 // concurrent frames take turns in pieces of this size
	departure := time.Now()
	for left := len(frame); left > 0; left -= packet {
		var wait time.Duration
		r.locked(func() {
			if w.rate > 0 {
				rate = w.rate
			}
			if rate > 0 {
				wait = max(time.Until(w.freeAt), 0) + time.Duration(min(left, packet))*time.Second/time.Duration(rate)
				w.freeAt = time.Now().Add(wait)
			}
		})
		if sleep(ctx, wait) != nil {
			return false
		}
	}
	select {
	case to <- inTransit{frame, departure, time.Now().Add(r.distance.roundTrip / 2)}:
		return true
	case <-ctx.Done():
		return false
	}
}

// upload transmits the client's requests, until the connection or the context ends.
func (r *relay) upload(ctx context.Context) {
	for {
		frame := readFrame(r.client, r.accepts)
		if frame == nil || !r.transmit(ctx, frame, &r.up, r.distance.uplink, r.requests) {
			return
		}
	}
}

// download transmits a response. It reports false if the test ends first.
func (r *relay) download(frame []byte) bool {
	size := len(frame)
	if r.distance.gradual {
		size = max(r.distance.bandwidth/50, 1500) // sarama would hold a mutex between the pieces of a handshake, which stops the fake clock
	}
	for piece := range slices.Chunk(frame, size) {
		if !r.transmit(r.ctx, piece, &r.down, r.distance.bandwidth, r.returning) {
			return false
		}
	}
	return true
}

// deliver writes each response to the client at its arrival time.
func (r *relay) deliver() {
	for response := range r.returning {
		if sleep(r.ctx, max(time.Until(response.arrival), 0)) == nil {
			_, _ = r.client.Write(response.frame) // upload notices a closed connection
		}
	}
}

// replicate waits for as long as the brokers need to replicate what a request writes. It reports false if the
// test ends first.
//
// After it has responded to EndTxn, a coordinator writes the transaction markers and then the record
// that completes the transaction. The next transaction with the same ID waits for both.
func (r *relay) replicate(frame []byte) bool {
	ack := r.distance.ack
	if ack == 0 {
		return true
	}
	wait := ack
	switch kmsg.Key(binary.BigEndian.Uint16(frame[sizeBytes:])) {
	case kmsg.Produce, kmsg.InitProducerID, kmsg.OffsetCommit, kmsg.TxnOffsetCommit:
	case kmsg.EndTxn:
		id := r.transactionalID(frame)
		r.locked(func() { r.endedAt[id] = time.Now().Add(3 * ack) })
	case kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn:
		id := r.transactionalID(frame)
		r.locked(func() { wait += max(time.Until(r.endedAt[id]), 0) })
	default:
		return true
	}
	return sleep(r.ctx, wait) == nil
}
