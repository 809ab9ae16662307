package records

import (
	"encoding/binary"
	"errors"
	"io"
)

// inflater decodes deflate (RFC 1951) from one slice into another. It takes about half the time of
// a streaming reader, which must keep a window and be able to pause anywhere.
type inflater struct {
	src []byte
	pos int    // the number of bytes loaded from src; reading past its end loads zeros
	in  uint64 // the bit buffer, with the next bit at the low end
	n   uint   // the number of bits in the buffer; any bits above them are zero or are the next input bits

	dst []byte
	out int

	lit     [litSize]uint32
	dist    [distSize]uint32
	pre     [preSize]uint32
	lengths [litCodes + distCodes]uint8
}

var (
	errOutputFull = errors.New("deflate: output buffer is too small") // the caller can retry with a larger one
	errBlock      = errors.New("deflate: invalid block type")
	errStored     = errors.New("deflate: invalid stored block length")
	errLengths    = errors.New("deflate: invalid code lengths")
	errSymbol     = errors.New("deflate: invalid symbol")
	errDistance   = errors.New("deflate: distance exceeds the output so far")
)

// inflate decodes the deflate stream at the start of src into dst. It returns the number of bytes
// read and written.
func (f *inflater) inflate(dst, src []byte) (read, written int, err error) {
	f.src, f.pos, f.in, f.n = src, 0, 0, 0
	f.dst, f.out = dst, 0
	defer func() { f.src, f.dst = nil, nil }()
	for last := false; !last; {
		f.fill()
		last = f.take(1) == 1
		switch f.take(2) {
		case 0:
			err = f.stored()
		case 1:
			if err = f.fixed(); err == nil {
				err = f.block()
			}
		case 2:
			if err = f.dynamic(); err == nil {
				err = f.block()
			}
		default:
			err = errBlock
		}
		if f.consumed() > len(src) { // any other error was caused by the zeros past the end
			return 0, f.out, io.ErrUnexpectedEOF
		}
		if err != nil {
			return 0, f.out, err
		}
	}
	return f.consumed(), f.out, nil
}

// consumed returns the number of bytes of src that are fully or partly decoded.
func (f *inflater) consumed() int { return f.pos - int(f.n>>3) }

// fill loads input until the bit buffer holds at least 56 bits.
func (f *inflater) fill() {
	if f.pos+8 <= len(f.src) {
		f.in |= binary.LittleEndian.Uint64(f.src[f.pos:]) << (f.n & 63)
		f.pos += int(63-f.n) >> 3
		f.n |= 56
		return
	}
	for ; f.n < 56; f.n += 8 {
		if f.pos < len(f.src) {
			f.in |= uint64(f.src[f.pos]) << (f.n & 63)
		}
		f.pos++
	}
}

// take removes and returns the next n bits, at most 32. The buffer must hold them; see fill.
func (f *inflater) take(n uint) uint32 {
	v := uint32(f.in & (1<<n - 1))
	f.in >>= n
	f.n -= n
	return v
}

// stored copies a block that is not compressed.
func (f *inflater) stored() error {
	f.take(f.n & 7)
	f.fill()
	n := int(f.take(16))
	if int(f.take(16)) != n^0xffff {
		return errStored
	}
	at := f.consumed()
	f.in, f.n = 0, 0
	f.pos = at + n
	if f.pos > len(f.src) {
		return io.ErrUnexpectedEOF
	}
	if n > len(f.dst)-f.out {
		return errOutputFull
	}
	f.out += copy(f.dst[f.out:], f.src[at:f.pos])
	return nil
}

// fixed builds the tables for a block that uses the fixed Huffman codes.
func (f *inflater) fixed() error {
	for i := range litCodes {
		switch {
		case i < 144, i >= 280:
			f.lengths[i] = 8
		case i < 256:
			f.lengths[i] = 9
		default:
			f.lengths[i] = 7
		}
	}
	for i := range distCodes {
		f.lengths[litCodes+i] = 5
	}
	return f.tables(litCodes, distCodes)
}

func (f *inflater) tables(lits, dists int) error {
	if err := buildTable(f.lit[:], litBits, f.lengths[:lits], litSymbols[:]); err != nil {
		return err
	}
	return buildTable(f.dist[:], distBits, f.lengths[lits:lits+dists], distSymbols[:])
}

// lengthsOrder is the order in which a block header lists the lengths of the code length alphabet.
var lengthsOrder = [preCodes]uint8{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}

// dynamic reads the Huffman codes from a block's header and builds their tables.
func (f *inflater) dynamic() error {
	f.fill()
	lits, dists, pres := int(f.take(5))+257, int(f.take(5))+1, int(f.take(4))+4
	if lits > 286 || dists > 30 {
		return errLengths
	}
	var lengths [preCodes]uint8
	for _, code := range lengthsOrder[:pres] {
		f.fill()
		lengths[code] = uint8(f.take(3))
	}
	if err := buildTable(f.pre[:], preBits, lengths[:], preSymbols[:]); err != nil {
		return err
	}
	for i := 0; i < lits+dists; {
		f.fill()
		e := f.pre[f.in&(preSize-1)]
		f.take(uint(e & 0xff))
		value, repeat := uint8(e>>entryValue), 1
		switch {
		case e&entryBad != 0:
			return errSymbol
		case value == 16 && i == 0:
			return errLengths
		case value == 16:
			value, repeat = f.lengths[i-1], 3+int(f.take(2))
		case value == 17:
			value, repeat = 0, 3+int(f.take(3))
		case value == 18:
			value, repeat = 0, 11+int(f.take(7))
		}
		if repeat > lits+dists-i {
			return errLengths
		}
		for ; repeat > 0; repeat-- {
			f.lengths[i] = value
			i++
		}
	}
	return f.tables(lits, dists)
}

// subtableIndex returns the table index for a code whose primary entry is pointer. rest holds the
// input bits after those of the primary lookup.
func subtableIndex(pointer uint32, rest uint64) uint32 {
	return pointer>>entryValue + uint32(rest)&(1<<(pointer>>entryCode&15)-1)
}

// block decodes one block with the current tables. decodeFast does most of the work. Near the end
// of src or dst, block decodes one symbol at a time and checks the bounds for each.
func (f *inflater) block() error {
	for {
		if end, err := f.decodeFast(); end || err != nil {
			return err
		}
		if f.consumed() > len(f.src) { // decode at most one symbol from the zeros past the end
			return io.ErrUnexpectedEOF
		}
		f.fill()
		e := f.lit[f.in&(1<<litBits-1)]
		if e&entryPointer != 0 {
			e = f.lit[subtableIndex(e, f.in>>litBits)&(litSize-1)]
		}
		code := uint(e >> entryCode & 15)
		extra := uint(e&0xff) - code
		f.take(code)
		switch {
		case e&entryLiteral != 0:
			if f.out == len(f.dst) {
				return errOutputFull
			}
			f.dst[f.out] = byte(e >> entryValue)
			f.out++
			continue
		case e&entryEnd != 0:
			return nil
		case e&entryBad != 0:
			return errSymbol
		}
		length := int(e>>entryValue + f.take(extra))

		f.fill()
		e = f.dist[f.in&(1<<distBits-1)]
		if e&entryPointer != 0 {
			e = f.dist[subtableIndex(e, f.in>>distBits)&(distSize-1)]
		}
		if e&entryBad != 0 {
			return errSymbol
		}
		code = uint(e >> entryCode & 15)
		extra = uint(e&0xff) - code
		f.take(code)
		distance := int(e>>entryValue + f.take(extra))
		switch {
		case distance > f.out:
			return errDistance
		case length > len(f.dst)-f.out:
			return errOutputFull
		}
		for ; length > 0; length-- {
			f.dst[f.out] = f.dst[f.out-distance]
			f.out++
		}
	}
}

// decodeFast decodes while the next step is certain to fit: src must have 16 bytes left, and dst
// room for three literals and the longest match. It reports whether it reached the end of the
// block.
func (f *inflater) decodeFast() (end bool, err error) {
	const maxStep = 3 + 258 + 8
	src, dst := f.src, f.dst
	pos, in, n, out := f.pos, f.in, f.n, f.out
	le := binary.LittleEndian
loop:
	for pos+16 <= len(src) && out+maxStep <= len(dst) {
		in |= le.Uint64(src[pos:]) << (n & 63)
		pos += int(63-n) >> 3
		n |= 56
		e := f.lit[in&(1<<litBits-1)]
		if e&entryLiteral != 0 { // three literals consume at most 33 bits
			in >>= e & 63
			n -= uint(e & 63)
			dst[out] = byte(e >> entryValue)
			out++
			e = f.lit[in&(1<<litBits-1)]
			if e&entryLiteral != 0 {
				in >>= e & 63
				n -= uint(e & 63)
				dst[out] = byte(e >> entryValue)
				out++
				e = f.lit[in&(1<<litBits-1)]
				if e&entryLiteral != 0 {
					in >>= e & 63
					n -= uint(e & 63)
					dst[out] = byte(e >> entryValue)
					out++
					continue
				}
			}
			in |= le.Uint64(src[pos:]) << (n & 63)
			pos += int(63-n) >> 3
			n |= 56
		}
		if e&entrySpecial != 0 {
			if e&entryPointer != 0 {
				e = f.lit[subtableIndex(e, in>>litBits)&(litSize-1)]
			}
			switch {
			case e&entryLiteral != 0:
				in >>= e & 63
				n -= uint(e & 63)
				dst[out] = byte(e >> entryValue)
				out++
				continue
			case e&entryEnd != 0:
				in >>= e & 63
				n -= uint(e & 63)
				end = true
				break loop
			case e&entryBad != 0:
				err = errSymbol
				break loop
			}
		}
		length := int(e>>entryValue + uint32(in&(1<<(e&63)-1)>>(e>>entryCode&15)))
		in >>= e & 63 // a length takes 20 bits at most, a distance 28
		n -= uint(e & 63)

		e = f.dist[in&(1<<distBits-1)]
		if e&entrySpecial != 0 {
			if e&entryPointer != 0 {
				e = f.dist[subtableIndex(e, in>>distBits)&(distSize-1)]
			}
			if e&entryBad != 0 {
				err = errSymbol
				break loop
			}
		}
		distance := int(e>>entryValue + uint32(in&(1<<(e&63)-1)>>(e>>entryCode&15)))
		in >>= e & 63
		n -= uint(e & 63)
		if distance > out {
			err = errDistance
			break loop
		}
		from, to := out-distance, out
		out += length
		if distance >= 8 { // copy 8 bytes at a time; later output overwrites the up to 7 extra bytes
			for {
				le.PutUint64(dst[to:], le.Uint64(dst[from:]))
				to, from = to+8, from+8
				if to >= out {
					break
				}
			}
			continue
		}
		for ; to < out; to++ {
			dst[to] = dst[from]
			from++
		}
	}
	f.pos, f.in, f.n, f.out = pos, in, n, out
	return end, err
}
