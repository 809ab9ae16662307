package records

import (
	"errors"
	"math/bits"
)

// These constants describe the Huffman tables for deflate (RFC 1951). A code of up to litBits or
// distBits bits needs one lookup, in the primary table. For a longer code, that lookup yields a
// pointer to a subtable, which is stored after the primary table. From its low end, an entry holds:
//
//	8 bits   the number of input bits to consume: the code and its extra bits
//	4 bits   the length of the code; in a pointer, the number of bits that index the subtable
//	3 bits   flags for a pointer, the end of the block and an invalid code
//	1 bit    unused
//	15 bits  the literal, the base length or distance, or the start of the subtable
//	1 bit    a flag for a literal
const (
	litBits  = 11
	distBits = 8
	preBits  = 7

	// The sizes include the subtables. zlib's enough.c computes at most 2,342 entries for 288
	// codes, and 402 for 32.
	litSize  = 1 << 12
	distSize = 1 << 9
	preSize  = 1 << preBits

	entryCode    = 8 // the position of the code length in an entry
	entryValue   = 16
	entryPointer = 1 << 12
	entryEnd     = 1 << 13 // of the block
	entryBad     = 1 << 14
	entrySpecial = entryPointer | entryEnd | entryBad
	entryLiteral = 1 << 31

	longestCode = 15
	litCodes    = 288
	distCodes   = 32
	preCodes    = 19
)

var errCode = errors.New("deflate: invalid Huffman table")

// The table entry of each symbol, without the code length, which buildTable adds.
var litSymbols, distSymbols, preSymbols = func() (lit [litCodes]uint32, dist [distCodes]uint32, pre [preCodes]uint32) {
	for i := range lit {
		lit[i] = entryBad
	}
	for i := range 256 {
		lit[i] = entryLiteral | uint32(i)<<entryValue
	}
	lit[256] = entryEnd
	length := uint32(3)
	for i := range 28 {
		extra := uint32(max(i/4-1, 0))
		lit[257+i] = length<<entryValue | extra
		length += 1 << extra
	}
	lit[285] = 258 << entryValue
	distance := uint32(1)
	for i := range 30 {
		extra := uint32(max(i/2-1, 0))
		dist[i] = distance<<entryValue | extra
		distance += 1 << extra
	}
	dist[30], dist[31] = entryBad, entryBad
	for i := range pre {
		pre[i] = uint32(i) << entryValue
	}
	return lit, dist, pre
}()

// buildTable fills table for the canonical Huffman code with the given code lengths. A length is at
// most longestCode, and 0 marks an unused symbol. primaryBits is the index width of the primary
// table.
//
// The code must be complete, with two exceptions: it may be empty, or consist of a single one-bit
// code. The unused entries are then marked as invalid.
func buildTable(table []uint32, primaryBits uint, lengths []uint8, symbols []uint32) error {
	var count [longestCode + 1]int
	for _, n := range lengths {
		count[n]++
	}
	used := len(lengths) - count[0]
	count[0] = 0
	left := 1
	for _, n := range count[1:] {
		left = left<<1 - n
		if left < 0 {
			return errCode
		}
	}
	if left > 0 {
		if used > 1 || used == 1 && count[1] == 0 {
			return errCode
		}
		for i := range table[:1<<primaryBits] {
			table[i] = entryBad | 1
		}
	}

	var sorted [litCodes]uint16 // the symbols, ordered by code length and then by value
	var at [longestCode + 2]int
	for n, c := range count {
		at[n+1] = at[n] + c
	}
	for code, n := range lengths {
		if n > 0 {
			sorted[at[n]] = uint16(code)
			at[n]++
		}
	}

	word, length := uint32(0), uint(0) // the next code, most significant bit first
	free := 1 << primaryBits           // the start of the next subtable
	prefix, subtable, width := -1, 0, uint(0)
	for _, code := range sorted[:used] {
		for count[length] == 0 {
			length++
			word <<= 1
		}
		reversed := int(bits.Reverse32(word) >> (32 - length))
		entry := symbols[code] + uint32(length)<<entryCode + uint32(length)
		if length <= primaryBits {
			for i := reversed; i < 1<<primaryBits; i += 1 << length {
				table[i] = entry
			}
		} else {
			if low := reversed & (1<<primaryBits - 1); low != prefix {
				prefix, subtable, width = low, free, length-primaryBits
				for space := count[length]; space < 1<<width; {
					width++
					space = space<<1 + count[primaryBits+width]
				}
				free += 1 << width
				table[low] = entryPointer | uint32(subtable)<<entryValue | uint32(width)<<entryCode
			}
			for i := reversed >> primaryBits; i < 1<<width; i += 1 << (length - primaryBits) {
				table[subtable+i] = entry
			}
		}
		count[length]--
		word++
	}
	return nil
}
