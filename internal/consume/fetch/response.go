package fetch

import (
	"errors"
	"time"
	"unsafe"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

// deliverAll queues a response. order has the request part for each of its parts.
func (b *broker) deliverAll(decoder *records.Reader, order []*requestPart, response *kafka.FetchResponse) {
	messages := 0
	for i, a := range order {
		b.deliver(decoder, a, &response.Parts[i], response.Bytes)
		a.pending = projection{}
		messages += a.messages
	}
	b.f.config.Metrics.Responded(response, messages)
	// A receiver that was woken for each small batch would finish it and sleep again before the next.
	for _, a := range order {
		if a.messages > 0 {
			a.p.owner.Ready()
		}
	}
}

// deliver queues one partition's part of a response, or handles its error. bytes is the size of the
// whole response.
func (b *broker) deliver(decoder *records.Reader, a *requestPart, part *kafka.FetchedPart, bytes int) {
	f, p := b.f, a.p
	switch {
	case a.obsolete():
		return
	case part.Diverging, part.Err != nil:
		b.handleError(a, part)
		return
	}
	end, fetched := b.f.readableEnd(part), part.Size()
	decoder.Reset(part.Records, records.Options{
		Topic: p.topic, Partition: p.id, From: a.offset, ReadCommitted: f.config.ReadCommitted, Aborted: part.Aborted,
		MaxBatchBytes: f.config.MaxBatchBytes, Leading: part.Batches, Copy: true,
	})
	admitted := fetched == 0 || b.f.admit(p)
	if !admitted && !f.admitSmall(p, fetched) {
		return
	}
	in := appender{p: p, generation: a.generation, epoch: a.epoch, next: a.offset, end: max(end, a.leaderEnd), limit: 2 * f.Share()}
	suspect := p.malformedAt(a.offset)
	for in.bytes < in.limit && (in.bytes == 0 || !b.f.full()) { // the first batch may have any size
		n, ok := decoder.NextBatch()
		if !ok || suspect && in.bytes == 0 && !decoder.Check() {
			break
		}
		bytes := decoder.Size()
		if !admitted && in.bytes == 0 && !f.admitSmall(p, bytes) { // it has grown by decompression
			return
		}
		if !in.put(&Batch{Cursor: decoder.Detach(), bytes: bytes + batchOverhead}, decoder.Next(), decoder.LastEpoch()) {
			break
		}
		in.count += n
		f.config.Metrics.Queued(n, bytes)
		if in.bytes > smallResponse { // less is left to deliverAll
			p.owner.Ready()
		}
	}
	if in.bytes < in.limit {
		in.put(nil, decoder.Next(), decoder.LastEpoch())
	}
	in.skipFinished(a.offset)
	a.messages = in.count
	bad, broken := errors.AsType[*records.Error](decoder.Err())
	if broken && in.passExcluded(max(bad.Offset, in.next)) {
		b.succeeded(p, in.bytes, fetched)
		return
	}
	a.empty = !broken && decoder.Next() == a.offset && a.offset < in.end
	if in.next > a.offset || !broken && !a.empty {
		b.succeeded(p, in.bytes, fetched)
	}
	if a.empty && bytes+a.maxBytes <= f.config.MaxBytes {
		b.growRequest(p, a.maxBytes)
	}
	if broken && b.retryLater(a, bad) {
		f.fail(p, max(bad.Offset, in.next), bad)
	}
}

// batchOverhead is the memory that a queued batch needs beside its records. It counts against
// MaxBufferedBytes, because it exceeds the size of a small batch.
const batchOverhead = int(unsafe.Sizeof(Batch{}))

// readableEnd returns the offset up to which the consumer's isolation level allows reading.
func (f *Fetcher) readableEnd(part *kafka.FetchedPart) int64 {
	if f.config.ReadCommitted {
		return part.LastStable
	}
	return part.HighWatermark
}

// appender appends the batches of one response to a partition's queue.
type appender struct {
	p          *Partition
	generation int   // the partition's generation at the time of the request
	epoch      int32 // of the leader that responded, or -1
	next       int64 // the expected value of Partition.next
	end        int64 // the partition's end offset
	limit      int   // bytes after which the rest is dropped, to be fetched again
	bytes      int
	count      int // messages
}

// put queues a batch, unless it is nil, and advances to next. It reports false if the response has
// become obsolete.
func (in *appender) put(batch *Batch, next int64, epoch int32) bool {
	p := in.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed != nil || p.generation != in.generation || p.next != in.next {
		return false
	}
	p.logEnd, p.fetchedEnd, p.outOfRange = in.end, in.end, false
	if in.bytes == 0 { // once per response
		p.endAt = time.Now()
	}
	if !p.checkFinished(in.epoch, in.end) {
		return false
	}
	if batch != nil {
		p.verifiedAt = p.endAt
	}
	if inherited := p.win.Inherited(); batch != nil && (inherited == nil || inherited.Next(p.next) < next) {
		p.noteTimes(batch)
		p.push(batch)
		in.bytes += batch.bytes
	}
	p.next = max(p.next, next)
	in.next = p.next
	p.noteEnd()
	if epoch >= 0 {
		p.lastEpoch = epoch
	}
	p.reached, p.accepted = in.epoch+1, true
	p.settle()
	return true
}

// growRequest enlarges the next request for a partition whose batch did not fit although the
// response had space. A broker returns an oversized batch only for the first partition of a
// request.
func (b *broker) growRequest(p *Partition, requested int) {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	p.route.minBytes = 4 * requested
	p.route.growth = max(p.route.growth, 1) // ends the small first requests
}
