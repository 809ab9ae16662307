package extension

import (
	"math"
	"math/bits"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

// Finished ranges are encoded as positive numbers in Elias gamma code, most significant bit first,
// padded with zeros. The first number is 1 + the leader epoch. Each range adds two: its distance
// from the end of the previous range (from -1 for the first), and its length.
//
// Every prefix of an encoding is valid and holds the lowest ranges, so a writer that is short of
// space just cuts it.

// MaxRangeBytes limits the encoded ranges of one partition.
const MaxRangeBytes = progress.MaxRangeBytes

// EncodeRanges encodes the lowest ranges that fit in MaxRangeBytes. leaderEpoch is an epoch in
// which the partition held all their records. If it is unknown, the result is empty, because the
// next owner could not detect truncation.
func EncodeRanges(leaderEpoch int32, ranges window.Ranges) string {
	if leaderEpoch < 0 || len(ranges) == 0 {
		return ""
	}
	var w bitWriter
	w.write(uint64(leaderEpoch) + 1)
	end := int64(-1)
	for _, r := range ranges {
		w.write(uint64(r.From - end))
		w.write(uint64(r.To - r.From))
		if end = r.To; len(w.bytes) > MaxRangeBytes {
			return string(w.bytes[:MaxRangeBytes])
		}
	}
	return string(w.bytes)
}

// DecodeRanges reverses EncodeRanges. It returns no ranges if a number is out of range.
func DecodeRanges(encoded string) (leaderEpoch int32, ranges window.Ranges) {
	r := bitReader{bytes: encoded}
	epoch := r.read() - 1
	if epoch < 0 || epoch > math.MaxInt32 {
		return -1, nil
	}
	for end := int64(-1); ; {
		distance, length := r.read(), r.read()
		if length == 0 {
			return int32(epoch), ranges
		}
		from := end + distance
		if end = from + length; distance < 0 || length < 0 || from < 0 || end < 0 {
			return -1, nil
		}
		ranges = append(ranges, window.Range{From: from, To: end})
	}
}

// Covers reports whether a position and its encoded ranges include all of want, apart from what
// MaxRangeBytes has cut off.
func Covers(position int64, encoded string, want window.Ranges) bool {
	_, have := DecodeRanges(encoded)
	for _, r := range want {
		if missing := have.Next(max(r.From, position)); missing < r.To {
			return len(encoded) == MaxRangeBytes && missing > have.End()
		}
	}
	return true
}

type bitWriter struct {
	bytes []byte
	at    int // in bits
}

// write appends the n bits of v, after n-1 zeros.
func (w *bitWriter) write(v uint64) {
	if v == 0 {
		return
	}
	w.at += 2*bits.Len64(v) - 1
	for 8*len(w.bytes) < w.at {
		w.bytes = append(w.bytes, 0)
	}
	i, unused := len(w.bytes)-1, 8*len(w.bytes)-w.at
	w.bytes[i] |= byte(v << unused)
	for v >>= 8 - unused; v > 0; v >>= 8 {
		i--
		w.bytes[i] |= byte(v)
	}
}

type bitReader struct {
	bytes string
	at    int // in bits
}

// read returns the next number, 0 if it is incomplete, or -1 if it overflows.
func (r *bitReader) read() int64 {
	var v int64
	for zeros := 0; r.at < 8*len(r.bytes); {
		v = v<<1 | int64(r.bytes[r.at/8]>>(7-r.at%8)&1)
		r.at++
		switch {
		case v < 0:
			return -1
		case v == 0:
			zeros++
		case zeros == 0:
			return v
		default:
			zeros--
		}
	}
	return 0
}
