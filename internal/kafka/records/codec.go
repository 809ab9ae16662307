package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
)

// codec is a compression type, numbered as in a batch's attributes.
type codec uint8

const (
	uncompressed codec = iota
	gzipCodec
	snappyCodec
	lz4Codec
	zstdCodec
	codecs
)

func (c codec) String() string {
	if c >= codecs {
		return fmt.Sprintf("codec %d", uint8(c))
	}
	return [codecs]string{"uncompressed", "gzip", "snappy", "lz4", "zstd"}[c]
}

// The highest compression ratio that each format can reach. A declared size above it must be wrong,
// and is rejected before anything is allocated.
const (
	gzipMaxRatio   = 1032          // deflate: 258 bytes from two bits
	snappyMaxRatio = 22            // 64 bytes from three
	zstdMaxRatio   = zstdBlock / 4 // a block from four bytes
	zstdBlock      = 128 << 10     // the largest decompressed size of a block
)

// decompressor holds the state that is reused from one batch to the next. Its output is always
// newly allocated, because messages point into it.
type decompressor struct {
	gzip  *inflater
	zstd  *zstd.Decoder
	ratio [codecs]float64 // each codec's compression ratio in its last batch
}

const (
	initialRatio      = 4  // assumed for a codec's first batch
	maxEstimatedRatio = 64 // caps the remembered ratio, so that one extreme batch does not inflate later buffers
)

// decompress returns the content of src, or ErrTooLarge if that is more than limit bytes.
func (d *decompressor) decompress(c codec, src []byte, limit int) ([]byte, error) {
	var out []byte
	var err error
	switch c {
	case gzipCodec:
		out, err = d.gunzip(src, limit)
	case snappyCodec:
		out, err = unsnappy(src, limit)
	case lz4Codec:
		out, err = d.unlz4(src, limit)
	case zstdCodec:
		out, err = d.unzstd(src, limit)
	default:
		return nil, ErrCodec
	}
	switch {
	case errors.Is(err, ErrTooLarge):
		return nil, fmt.Errorf("%w (%d bytes)", err, limit)
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	d.ratio[c] = min(float64(len(out))/float64(max(len(src), 1)), maxEstimatedRatio)
	if cap(out) > len(out)+len(out)/4+128 { // the unused capacity would stay in memory as long as the messages
		out = bytes.Clone(out)
	}
	return out, nil
}

// estimateSize returns a buffer size for src when its format declares none. It applies the ratio of
// the codec's last batch and adds an eighth.
func (d *decompressor) estimateSize(c codec, src []byte, limit int) int {
	ratio := d.ratio[c]
	if ratio == 0 {
		ratio = initialRatio
	}
	return int(min(float64(limit), ratio*1.125*float64(len(src))+64))
}

// unzstd decompresses zstd. The decoder never grows its buffer; unzstd retries with a larger one,
// up to limit, which bounds the memory that a decompression bomb can take. A frame that declares
// its size needs only one attempt.
//
// The frame's checksum is not verified, because the batch's checksum covers the same bytes.
func (d *decompressor) unzstd(src []byte, limit int) (_ []byte, err error) {
	if d.zstd == nil {
		d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true), zstd.IgnoreChecksum(true))
		if err != nil {
			return nil, err
		}
	}
	size := d.estimateSize(zstdCodec, src, limit)
	var h zstd.Header
	if err := h.Decode(src); err != nil {
		return nil, err
	}
	if h.HasFCS {
		if h.FrameContentSize > uint64(len(src))*zstdMaxRatio {
			return nil, fmt.Errorf("%d compressed bytes cannot hold the declared size of %d", len(src), h.FrameContentSize)
		}
		if h.FrameContentSize > uint64(limit) {
			return nil, ErrTooLarge
		}
		const slack = 16 // lets the decoder use its faster copies, which may overrun
		size = min(int(h.FrameContentSize)+slack, limit)
	}
	for {
		out, err := d.zstd.DecodeAll(src, make([]byte, 0, size))
		if err == nil {
			return out, nil
		}
		// The decoder has no distinct error for a block that does not fit into the buffer.
		full := out != nil && !h.HasFCS && cap(out)-len(out) < zstdBlock
		if !full && !errors.Is(err, zstd.ErrDecoderSizeExceeded) {
			return nil, err
		}
		if size == limit {
			return nil, ErrTooLarge
		}
		size = min(2*size, limit)
	}
}

var xerialMagic = []byte{0x82, 'S', 'N', 'A', 'P', 'P', 'Y', 0}

// xerialHeader is the size of the magic and the two version fields.
const xerialHeader = 16

// unsnappy decompresses both forms of snappy: the xerial framing of the Java client, which is a
// header followed by length-prefixed blocks, and the single raw block that librdkafka writes.
func unsnappy(src []byte, limit int) ([]byte, error) {
	if !bytes.HasPrefix(src, xerialMagic) || len(src) < xerialHeader {
		n, err := snappyLen(src)
		if err != nil {
			return nil, err
		}
		if n > limit {
			return nil, ErrTooLarge
		}
		return s2.Decode(make([]byte, 0, n), src)
	}
	total := 0
	for rest := src[xerialHeader:]; len(rest) > 0; {
		block, after, err := xerialBlock(rest)
		if err != nil {
			return nil, err
		}
		n, err := snappyLen(block)
		if err != nil {
			return nil, err
		}
		if n > limit-total {
			return nil, ErrTooLarge
		}
		total, rest = total+n, after
	}
	out := make([]byte, 0, total)
	for rest := src[xerialHeader:]; len(rest) > 0; {
		block, after, _ := xerialBlock(rest)
		part, err := s2.Decode(out[len(out):], block)
		if err != nil {
			return nil, err
		}
		out, rest = out[:len(out)+len(part)], after
	}
	return out, nil
}

func xerialBlock(b []byte) (block, rest []byte, err error) {
	if len(b) < 4 || int64(binary.BigEndian.Uint32(b)) > int64(len(b)-4) {
		return nil, nil, io.ErrUnexpectedEOF
	}
	n := 4 + int(binary.BigEndian.Uint32(b))
	return b[4:n], b[n:], nil
}

// snappyLen returns the decompressed size that a block declares, or an error if that is impossible.
func snappyLen(block []byte) (int, error) {
	n, err := s2.DecodedLen(block)
	if err != nil {
		return 0, err
	}
	if n > len(block)*snappyMaxRatio {
		return 0, fmt.Errorf("%d compressed bytes cannot hold the declared size of %d", len(block), n)
	}
	return n, nil
}
