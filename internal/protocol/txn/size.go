package txn

import "time"

const (
	// LongTimeout is the timeout of a transaction for one message whose outputs do not fit in Timeout.
	LongTimeout = 2 * time.Minute
	// MinSlowBytes is the size below which a message is never the reason why a transaction runs out of time.
	MinSlowBytes = 16 << 10
	// MaxSilentBytes is the size up to which a missing response says more about the leader than about the
	// request.
	MaxSilentBytes = 1 << 20
	// ExtendFor is how long a transaction looks for messages that have been handled since it began. Its first
	// outputs are invisible meanwhile.
	ExtendFor = 500 * time.Millisecond

	// fillFor is how long a transaction takes on more messages.
	fillFor = 3 * time.Second
	// endReserve is the part of the timeout that is kept for the steps after WriteOutputs.
	endReserve = 3 * time.Second
	// judgeLongAfter is how long a long transaction writes before its speed counts. Kafka measures quotas
	// over 11 s, and is stricter for that long after a burst.
	judgeLongAfter = 15 * time.Second

	// A chunk should take about chunkTime to write, beyond the latency of a request.
	chunkTime                          = time.Second
	minChunk, firstChunk, largestChunk = MinSlowBytes, 256 << 10, 8 << 20
	// holdChunk is how long chunks stay small after a slow one, because a quota allows a burst now and then.
	holdChunk = 30 * time.Second
)

// Sizer sizes transactions by the time that they take. A transaction writes its outputs in chunks, and stops
// taking on messages when its time is used up. So it needs no forecast beyond the next chunk.
//
// A transaction's time includes what remains of a broker's throttle. The zero value is ready to use.
type Sizer struct {
	chunk     int
	holdUntil time.Duration
	last      Chunk
	latency   time.Duration // the part of a chunk's time that a smaller one would not save
}

// Chunk returns how many bytes to write at once.
func (s *Sizer) Chunk() int {
	if s.chunk == 0 {
		return firstChunk
	}
	return s.chunk
}

// Chunk describes an attempt to write a chunk.
type Chunk struct {
	Written bool // or it has run out of time
	Bytes   int
	Took    time.Duration // without the coordinator and the throttles around it, which a smaller chunk would not avoid
	Rounds  int           // of requests, one after the other
	// Capacity is how many bytes the leaders may get at once. A larger chunk is no faster, and a quota that is
	// reached in its middle cannot stop it.
	Capacity int
}

// Wrote adjusts the size of chunks. now is a monotonic time.
//
// A chunk that is far from full says little: if it was slow, a smaller one would be no faster.
func (s *Sizer) Wrote(c Chunk, now time.Duration) {
	size := s.Chunk()
	if c.Bytes < size/4 {
		return
	}
	mayGrow := c.Bytes > size/2 && now >= s.holdUntil && (c.Rounds <= 1 || c.Took < fillFor)
	c.Took /= time.Duration(max(c.Rounds, 1))
	shrinkingIsNoUse := size == minChunk || s.last.Written && c.Bytes <= s.last.Bytes*3/4 && c.Took >= s.last.Took*9/10
	if c.Written && c.Took > chunkTime/2 && shrinkingIsNoUse {
		s.latency, s.holdUntil = c.Took, 0
	}
	s.last, s.latency = c, min(s.latency, c.Took)
	switch upload := c.Took - s.latency; {
	case !c.Written:
		size, s.holdUntil = min(size, c.Bytes)/8, now+holdChunk
	case upload > chunkTime:
		size = min(size/2, int(float64(c.Bytes)*chunkTime.Seconds()/upload.Seconds()))
		s.holdUntil = now + holdChunk
	case upload < chunkTime*3/4 && mayGrow:
		size *= 2
	}
	s.chunk = max(min(size, c.Capacity, largestChunk), minChunk)
}

// MayAdd reports whether a transaction that has been writing for this long may take on a message of this
// size. It is asked between chunks. A message that needs several cannot be left half written, so it must
// begin early.
func (s *Sizer) MayAdd(bytes int, elapsed time.Duration) bool {
	return elapsed < chunkTime || elapsed < fillFor && bytes <= s.Chunk()
}

// MayExtend reports whether a transaction that has been writing for this long may look for more messages.
func MayExtend(elapsed time.Duration) bool { return elapsed < ExtendFor }

// WriteLimit returns how long the step WriteOutputs may take in a transaction with this timeout.
func WriteLimit(timeout time.Duration) time.Duration { return timeout - endReserve }

// Progress is how far the writing of one message has come.
type Progress struct {
	Written, Total int           // bytes
	Began, Elapsed time.Duration // since the transaction began
}

// TooSlow reports whether the message will not be written within WriteLimit at its speed so far.
func (p Progress) TooSlow(timeout time.Duration) bool {
	judgeAfter := fillFor
	if timeout > Timeout {
		judgeAfter = judgeLongAfter
	}
	needed := (p.Elapsed - p.Began).Seconds() * float64(p.Total) / float64(p.Written)
	return p.Elapsed >= judgeAfter && p.Began.Seconds()+needed > WriteLimit(timeout).Seconds()
}

// LongPause returns how long to wait before a long transaction is tried again, after one has failed in
// this time. A worker commits nothing else meanwhile, so such attempts must be the smaller part of its time.
func LongPause(took time.Duration) time.Duration { return min(4*took, 5*time.Minute) }
