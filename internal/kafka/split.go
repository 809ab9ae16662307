package kafka

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"runtime"
	"slices"

	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

// splitBufferSize is the size of a splitter's read buffer. A response that is no larger is not split.
const splitBufferSize = 64 << 10

// splitter reads a Fetch response and puts uncompressed batches into allocations of their own as
// they arrive. Messages point into such batches. If the batches stayed in the response, one message
// would keep all of it in memory, and copying them afterwards would cost a second pass over it.
//
// What remains is a valid response without those batches, which kmsg decodes. The splitter knows
// only enough of the layout to find the records.
type splitter struct {
	in      *bufio.Reader
	version int16
	unread  int // bytes of the response not yet taken from in
	budget  int // bytes that may still be kept
	rest    []byte
	parts   []splitPart // one for each partition, in the order of the response
	err     error       // the first error; later reads do nothing
}

// splitPart is what a splitter removed from one partition's records.
type splitPart struct {
	batches   [][]byte
	cut       int // the whole size of a last batch that the broker cut short
	oversized int // the size of the records, if they were discarded for exceeding the budget
}

// responseBody reads a response of known size from a connection.
type responseBody struct {
	conn   *FetchConn
	unread int
}

func (r *responseBody) Read(b []byte) (int, error) {
	if r.unread == 0 {
		return 0, io.EOF
	}
	b = b[:min(len(b), r.unread)]
	if err := r.conn.fill(b); err != nil {
		return 0, err
	}
	r.unread -= len(b)
	return len(b), nil
}

// readSplit reads a response of size bytes, of which it keeps at most limit.
func (f *FetchConn) readSplit(size, limit int) (*FetchResponse, error) {
	if f.reader == nil {
		f.reader = bufio.NewReaderSize(nil, splitBufferSize)
	}
	f.reader.Reset(&responseBody{f, size})
	if previous := f.spare.Load(); previous != nil {
		// If the heap emptied between responses, the runtime would collect twice as often, return the
		// memory to the kernel and fault it in again.
		defer runtime.KeepAlive(previous.split)
	}
	a := f.reuse(size)
	s := splitter{in: f.reader, version: f.sent.Version, unread: size, budget: limit, rest: a.buf}
	s.response()
	a.buf, a.split = s.rest, s.parts
	return a, s.err
}

func (s *splitter) response() {
	s.keep(4) // correlation ID
	s.tags()
	s.keep(4) // throttle time
	if s.version >= firstFetchWithSessions {
		s.keep(2 + 4) // error code, session ID
	}
	s.array(func() {
		if s.version >= firstFetchByID {
			s.keep(16)
		} else {
			s.keep(s.length(2))
		}
		s.array(s.partition)
	})
	s.keep(s.unread)
}

func (s *splitter) partition() {
	s.keep(4 + 2 + 8 + 8) // index, error code, high watermark, last stable offset
	if s.version >= 5 {
		s.keep(8) // log start offset
	}
	s.array(func() { s.keep(8 + 8) }) // aborted transactions
	if s.version >= 11 {
		s.keep(4) // preferred read replica
	}
	lengthAt := len(s.rest)
	size := s.length(4)
	var part splitPart
	if size > s.budget {
		s.discard(size)
		part.oversized, size = size, 0
	}
	part.batches, size, part.cut = s.batches(size)
	s.parts = append(s.parts, part)
	if s.flexible() {
		s.rest = binary.AppendUvarint(s.rest[:lengthAt], uint64(size)+1)
	} else {
		s.rest = binary.BigEndian.AppendUint32(s.rest[:lengthAt], uint32(size))
	}
	s.keep(size)
}

// batches reads the uncompressed batches at the start of size bytes of records. It returns them, the
// number of bytes left, and the whole size of a batch that was cut short.
func (s *splitter) batches(size int) (batches [][]byte, left, cut int) {
	for size >= records.PeekSize && s.err == nil {
		var head []byte
		if head, s.err = s.in.Peek(records.PeekSize); s.err != nil {
			break
		}
		n, ok := records.UncompressedSize(head)
		if !ok {
			break
		}
		if n > size { // the broker cut the last batch short
			s.discard(size)
			return batches, 0, n
		}
		b := make([]byte, n)
		s.read(b)
		batches, size = append(batches, b), size-n
	}
	return batches, size, 0
}

func (s *splitter) flexible() bool { return s.version >= 12 }

// array keeps an array of structures, calling element for the untagged fields of each.
func (s *splitter) array(element func()) {
	for n := s.length(4); n > 0 && s.err == nil; n-- {
		element()
		s.tags()
	}
}

func (s *splitter) tags() {
	if !s.flexible() {
		return
	}
	for n := s.uvarint(); n > 0 && s.err == nil; n-- {
		s.uvarint()
		s.keep(s.uvarint())
	}
}

// length keeps and returns a length that has width bytes in non-flexible versions. Null counts as 0.
func (s *splitter) length(width int) (n int) {
	if s.flexible() {
		n = max(s.uvarint()-1, 0)
	} else if b := s.keep(width); s.err == nil && b[0] < 0x80 {
		for _, digit := range b {
			n = n<<8 | int(digit)
		}
	}
	if !s.check(n, s.unread) {
		return 0
	}
	return n
}

func (s *splitter) uvarint() (n int) {
	for i := range binary.MaxVarintLen32 {
		b := s.keep(1)
		if s.err != nil {
			return 0
		}
		if n |= int(b[0]&0x7f) << (7 * i); b[0] < 0x80 {
			return n
		}
	}
	s.err = fmt.Errorf("%w: overlong varint in a Fetch response", ErrCorrupt)
	return 0
}

// keep appends the next n bytes to rest and returns them.
func (s *splitter) keep(n int) []byte {
	limit, at := min(s.unread, s.budget), len(s.rest)
	if !s.check(n, limit) {
		return nil
	}
	if at+n > max(cap(s.rest), splitBufferSize) { // grow once, not for each compressed partition
		s.rest = append(make([]byte, 0, at+limit), s.rest...)
	}
	s.rest = slices.Grow(s.rest, n)[:at+n]
	s.read(s.rest[at:])
	return s.rest[at:]
}

// check reports whether reading can continue with a field of n bytes.
func (s *splitter) check(n, limit int) bool {
	if s.err == nil && (n < 0 || n > limit) {
		s.err = fmt.Errorf("%w: a field of %d bytes in a Fetch response with room for %d", ErrCorrupt, n, limit)
	}
	return s.err == nil
}

func (s *splitter) read(b []byte) {
	_, s.err = io.ReadFull(s.in, b)
	s.unread -= len(b)
	s.budget -= len(b)
}

func (s *splitter) discard(n int) {
	_, s.err = s.in.Discard(n)
	s.unread -= n
}
