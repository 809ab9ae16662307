package kafka

import "sync"

// maxEarlyBytes limits the memory of the batches that one call of Writer.routeBy encodes early.
const maxEarlyBytes = 8 << 20

// batchBuffers is the memory in which a Writer encodes batches. It can be reused once a batch is
// acknowledged, because each request is sent from a copy.
type batchBuffers struct {
	spare sync.Pool // of *[]byte
	early int       // what is left of maxEarlyBytes; belongs to Writer.routeBy
}

// get returns an empty buffer with at least this capacity.
func (bs *batchBuffers) get(size int) []byte {
	if spare, ok := bs.spare.Get().(*[]byte); ok && cap(*spare) >= size {
		return (*spare)[:0]
	}
	return make([]byte, 0, max(size, min(2*size, batchHead+maxBatchBytes))) // later batches may be larger
}

// put takes back the buffer of an acknowledged batch. usual is the size of its partition's recent batches.
//
// It does not keep one that is far too large for those. Any batch may get any buffer, so a single busy
// partition would otherwise, in time, make the buffers of all partitions as large as its own.
func (bs *batchBuffers) put(buffer []byte, usual int) {
	const maxWaste, small = 8, 4 << 10
	if cap(buffer) <= maxRequestBytes && cap(buffer) <= max(maxWaste*len(buffer), maxWaste*usual, small) {
		bs.spare.Put(&buffer)
	}
}

// encodeEarly encodes the records that have been added to b, if the limit allows it. Routing has just read
// them. When b is sent, they are spread over more memory than the CPU's caches hold, and cost several
// times as much to read.
//
// expected is the size that b will probably reach.
func (bs *batchBuffers) encodeEarly(b *produceBatch, expected int) {
	if size, had := batchHead+b.size, cap(b.partial.bytes); size > had {
		if size = max(size, expected); size > bs.early {
			return
		}
		bs.reserve(&b.partial, size)
		bs.early -= cap(b.partial.bytes) - had
	}
	b.partial.encode(b.records)
}

// reserve gives e a buffer with at least this capacity.
func (bs *batchBuffers) reserve(e *batchEncoder, size int) {
	if size > cap(e.bytes) {
		e.bytes = append(bs.get(size), e.bytes...)
	}
}

// usualBatch is about the size of a partition's recent batches, for which the next one gets room.
type usualBatch struct{ records, bytes int }

// after returns the size once b has been sent. It falls slowly, because a small batch often follows a full one.
func (u usualBatch) after(b *produceBatch) usualBatch {
	return usualBatch{max(len(b.records)*9/8, u.records*3/4), max(min(b.size, maxBatchBytes), u.bytes*3/4)}
}
