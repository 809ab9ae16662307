package records

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/pierrec/lz4/v4"
)

// An LZ4 frame starts with a magic number, two bytes of flags, an optional content size and a
// header checksum. Blocks follow, each preceded by its size. A size of 0 and an optional checksum
// end the frame.
const (
	lz4Magic     = 0x184d2204
	lz4Skippable = 0x184d2a50 // this magic and the next 15 mark frames of user data, which are skipped
	lz4Header    = 7          // the header's size without the optional content size
	lz4Stored    = 1 << 31    // set in a block's size if the block is not compressed
	lz4History   = 64 << 10   // how far a dependent block can refer back into earlier output
	lz4MaxRatio  = 255        // the highest possible compression ratio
	lz4MinBuffer = 512        // the smallest size to which a buffer grows

	lz4HasDict     = 1 << 0
	lz4HasSum      = 1 << 2
	lz4HasSize     = 1 << 3
	lz4BlockSums   = 1 << 4
	lz4Independent = 1 << 5
)

// lz4Blocks maps the block size code in a frame's flags to the largest decompressed size of a
// block.
var lz4Blocks = [8]int{4: 64 << 10, 5: 256 << 10, 6: 1 << 20, 7: 4 << 20}

// lz4Frame is a frame that is being decoded. rest is the input that has not been read yet.
type lz4Frame struct {
	flags byte
	block int   // the largest decompressed size of a block; 0 for a skippable frame
	size  int64 // the content size, if lz4HasSize is set
	rest  []byte
}

// unlz4 decompresses each block directly into the result, which avoids the intermediate buffers of
// a streaming reader. The frames' checksums are not verified, because the batch's checksum covers
// the same bytes.
func (d *decompressor) unlz4(src []byte, limit int) (out []byte, err error) {
	for first := true; first || len(src) > 0; first = false {
		f, err := openLZ4(src)
		if err != nil {
			return nil, err
		}
		if f.block > 0 {
			if out == nil {
				out, err = f.allocate(d.estimateSize(lz4Codec, src, limit), limit)
			}
			if err == nil {
				out, err = f.decode(out, limit)
			}
			if err != nil {
				return nil, err
			}
		}
		src = f.rest
	}
	return out, nil
}

// openLZ4 reads the header of a frame.
func openLZ4(src []byte) (f lz4Frame, err error) {
	le := binary.LittleEndian
	if len(src) < lz4Header {
		return f, io.ErrUnexpectedEOF
	}
	magic := le.Uint32(src)
	if magic&^15 == lz4Skippable {
		const header = 8
		if len(src) < header || int64(le.Uint32(src[4:])) > int64(len(src)-header) {
			return f, io.ErrUnexpectedEOF
		}
		f.rest = src[header+int(le.Uint32(src[4:])):]
		return f, nil
	}
	f = lz4Frame{flags: src[4], block: lz4Blocks[src[5]>>4&7]}
	switch {
	case magic != lz4Magic:
		return f, fmt.Errorf("invalid frame magic %#x", magic)
	case f.flags>>6 != 1 || f.block == 0:
		return f, fmt.Errorf("invalid frame flags %#x", src[4:6])
	case f.flags&lz4HasDict != 0:
		return f, errors.New("frames with a dictionary are not supported")
	case f.flags&lz4HasSize == 0:
		f.rest = src[lz4Header:]
		return f, nil
	case len(src) < lz4Header+8:
		return f, io.ErrUnexpectedEOF
	}
	f.size = int64(le.Uint64(src[6:]))
	f.rest = src[lz4Header+8:]
	return f, nil
}

// allocate returns an empty buffer for the frame's content. Its capacity is the declared size,
// which must be possible and within limit, or estimate if the frame declares none.
func (f *lz4Frame) allocate(estimate, limit int) ([]byte, error) {
	if f.flags&lz4HasSize != 0 {
		if f.size < 0 || f.size > int64(len(f.rest))*lz4MaxRatio {
			return nil, fmt.Errorf("%d compressed bytes cannot hold the declared size of %d", len(f.rest), uint64(f.size))
		}
		if f.size > int64(limit) {
			return nil, ErrTooLarge
		}
		estimate = int(f.size)
	}
	return make([]byte, 0, estimate), nil
}

// decode appends the frame's content to out. It returns ErrTooLarge rather than grow out beyond
// limit.
func (f *lz4Frame) decode(out []byte, limit int) ([]byte, error) {
	begin := len(out)
	for {
		b, more, err := f.next()
		if err != nil || !more {
			return out, err
		}
		for {
			n, err := b.decode(out[len(out):min(cap(out), len(out)+f.block)], f.history(out[begin:]))
			if err == nil {
				out = out[:len(out)+n]
				break
			}
			// The library returns the same error for a small buffer as for corrupt input.
			maxSize := min(f.block, min(len(b.data), f.block)*lz4MaxRatio)
			if cap(out)-len(out) >= maxSize {
				return nil, err
			}
			if cap(out) == limit {
				if _, err = b.decode(make([]byte, maxSize), f.history(out[begin:])); err == nil {
					err = ErrTooLarge
				}
				return nil, err
			}
			out = append(make([]byte, 0, min(limit, max(2*cap(out), lz4MinBuffer))), out...)
		}
	}
}

// next removes the next block from the input. more is false at the end of the frame.
func (f *lz4Frame) next() (b lz4Block, more bool, err error) {
	size, err := f.readUint32()
	if err != nil {
		return b, false, err
	}
	if size == 0 {
		if f.flags&lz4HasSum != 0 {
			_, err = f.readUint32()
		}
		return b, false, err
	}
	b.stored = size&lz4Stored != 0
	size &^= lz4Stored
	if int64(size) > int64(len(f.rest)) {
		return b, false, io.ErrUnexpectedEOF
	}
	b.data, f.rest = f.rest[:size], f.rest[size:]
	if f.flags&lz4BlockSums != 0 {
		_, err = f.readUint32()
	}
	return b, true, err
}

func (f *lz4Frame) readUint32() (uint32, error) {
	if len(f.rest) < 4 {
		return 0, io.ErrUnexpectedEOF
	}
	w := binary.LittleEndian.Uint32(f.rest)
	f.rest = f.rest[4:]
	return w, nil
}

// history returns the end of done, the frame's output so far, that the next block can refer to.
func (f *lz4Frame) history(done []byte) []byte {
	if f.flags&lz4Independent != 0 {
		return nil
	}
	return done[max(0, len(done)-lz4History):]
}

type lz4Block struct {
	data   []byte
	stored bool
}

// decode writes the block's content to dst and returns its size.
func (b lz4Block) decode(dst, history []byte) (int, error) {
	if !b.stored {
		return lz4.UncompressBlockWithDict(b.data, dst, history)
	}
	if len(b.data) > len(dst) {
		return 0, lz4.ErrInvalidSourceShortBuffer
	}
	return copy(dst, b.data), nil
}
