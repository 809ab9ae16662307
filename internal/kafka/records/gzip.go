package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
)

// A gzip stream (RFC 1952) is a sequence of members. Each has a header, deflate data, and a trailer
// with the checksum and size of its content.
const (
	gzipHeader  = 10
	gzipTrailer = 8

	gzipHasSum     = 1 << 1
	gzipHasExtra   = 1 << 2
	gzipHasName    = 1 << 3
	gzipHasComment = 1 << 4
)

var (
	errGzipHeader = errors.New("gzip: invalid header")
	errGzipSum    = errors.New("gzip: checksum or size mismatch")
)

// gunzip decompresses gzip. It sizes the buffer from the last member's trailer, which is exact for
// the usual stream with one member. If the content is larger, it starts again with at least twice
// the size, up to limit.
func (d *decompressor) gunzip(src []byte, limit int) ([]byte, error) {
	if len(src) < gzipHeader+gzipTrailer {
		return nil, io.ErrUnexpectedEOF
	}
	if d.gzip == nil {
		d.gzip = new(inflater)
	}
	size := int(min(int64(binary.LittleEndian.Uint32(src[len(src)-4:])), int64(len(src))*gzipMaxRatio, int64(limit)))
	for {
		out := make([]byte, size)
		n, err := d.members(out, src)
		if !errors.Is(err, errOutputFull) {
			return out[:n], err
		}
		if size == limit {
			return nil, ErrTooLarge
		}
		size = min(max(2*size, d.estimateSize(gzipCodec, src, limit)), limit)
	}
}

// members decompresses every member of src into dst, and returns the number of bytes written.
func (d *decompressor) members(dst, src []byte) (n int, err error) {
	for len(src) > 0 {
		if src, err = skipGzipHeader(src); err != nil {
			return n, err
		}
		read, written, err := d.gzip.inflate(dst[n:], src)
		if err != nil {
			return n, err
		}
		src = src[read:]
		if len(src) < gzipTrailer {
			return n, io.ErrUnexpectedEOF
		}
		if binary.LittleEndian.Uint32(src) != crc32.ChecksumIEEE(dst[n:n+written]) || binary.LittleEndian.Uint32(src[4:]) != uint32(written) {
			return n, errGzipSum
		}
		src, n = src[gzipTrailer:], n+written
	}
	return n, nil
}

// skipGzipHeader checks the header at the start of src and returns the bytes after it.
func skipGzipHeader(src []byte) ([]byte, error) {
	if len(src) < gzipHeader {
		return nil, io.ErrUnexpectedEOF
	}
	flags, rest := src[3], src[gzipHeader:]
	if src[0] != 0x1f || src[1] != 0x8b || src[2] != 8 {
		return nil, errGzipHeader
	}
	if flags&gzipHasExtra != 0 {
		if len(rest) < 2 || len(rest) < 2+int(binary.LittleEndian.Uint16(rest)) {
			return nil, io.ErrUnexpectedEOF
		}
		rest = rest[2+int(binary.LittleEndian.Uint16(rest)):]
	}
	for _, text := range []byte{gzipHasName, gzipHasComment} {
		if flags&text == 0 {
			continue
		}
		end := bytes.IndexByte(rest, 0)
		if end < 0 {
			return nil, io.ErrUnexpectedEOF
		}
		rest = rest[end+1:]
	}
	if flags&gzipHasSum != 0 {
		size := len(src) - len(rest)
		if len(rest) < 2 {
			return nil, io.ErrUnexpectedEOF
		}
		if binary.LittleEndian.Uint16(rest) != uint16(crc32.ChecksumIEEE(src[:size])) {
			return nil, errGzipSum
		}
		rest = rest[2:]
	}
	return rest, nil
}
