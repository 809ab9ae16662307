package records

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	fast "github.com/klauspost/compress/flate"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// stdlibInflate decompresses src with the standard library, up to limit bytes. It also returns the
// number of input bytes that were consumed.
func stdlibInflate(src []byte, limit int) (out []byte, took int, err error) {
	r := bytes.NewReader(src)
	out, err = io.ReadAll(io.LimitReader(flate.NewReader(r), int64(limit)))
	return out, len(src) - r.Len(), err
}

func deflated(content []byte, level int) []byte {
	var out bytes.Buffer
	w, err := flate.NewWriter(&out, level)
	if err != nil {
		panic(err)
	}
	write(w, content)
	return out.Bytes()
}

func deflatedFast(content []byte, level int) []byte {
	var out bytes.Buffer
	w, err := fast.NewWriter(&out, level)
	if err != nil {
		panic(err)
	}
	write(w, content)
	return out.Bytes()
}

// sampleContents returns inputs of every kind: random bytes, few distinct bytes, long repetitions at
// every short distance, text, and data that needs long Huffman codes.
func sampleContents(r *rand.Rand) [][]byte {
	out := [][]byte{{}, {7}, make([]byte, 70_000), bytes.Repeat([]byte("ab"), 300)}
	for _, n := range []int{1, 10, 258, 300, 5_000, 70_000, 300_000} {
		out = append(out, sample(r, n))
	}
	for distance := 1; distance < 20; distance++ {
		out = append(out, bytes.Repeat(sample(r, distance), 1000/distance))
	}
	var text []byte
	for _, r := range jsonRecords(3000) {
		text = append(text, r.Value...)
	}
	var skew []byte // each letter is half as frequent as the previous one, which gives codes of every length
	for i := range 200_000 {
		letter := 0
		for n := i; n&1 == 1; n >>= 1 {
			letter++
		}
		skew = append(skew, byte(letter)*13)
		if i%100 == 0 {
			skew = append(skew, byte(r.IntN(256)))
		}
	}
	return append(out, text, skew)
}

func TestInflateDecodesEveryWriterAndLevel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var f inflater
	for i, want := range sampleContents(r) {
		for _, level := range []int{flate.HuffmanOnly, flate.DefaultCompression, flate.NoCompression, 1, 5, 9} {
			for writer, packed := range map[string][]byte{"standard": deflated(want, level), "fast": deflatedFast(want, level)} {
				name := fmt.Sprintf("%s, level %d, content %d of %d bytes", writer, level, i, len(want))
				for _, trailing := range []int{0, 1, 40} { // trailing bytes are not part of the stream
					dst := make([]byte, len(want))
					took, made, err := f.inflate(dst, append(slices.Clip(packed), bytes.Repeat([]byte{0xff}, trailing)...))
					require.NoError(t, err, name)
					require.Equal(t, len(packed), took, name)
					require.Equal(t, len(want), made, name)
					require.True(t, bytes.Equal(want, dst), name)
				}
				if len(want) > 0 {
					_, _, err := f.inflate(make([]byte, len(want)-1), packed)
					require.ErrorIs(t, err, errOutputFull, name)
				}
				for range 5 {
					truncated := packed[:r.IntN(len(packed))]
					_, _, err := f.inflate(make([]byte, len(want)), truncated)
					require.ErrorIs(t, err, io.ErrUnexpectedEOF, "%s: truncated at %d of %d", name, len(truncated), len(packed))
				}
			}
		}
	}
}

// compareWithStdlib decodes src with f and with the standard library, and compares the output, the
// consumed length and whether they fail.
func compareWithStdlib(t *testing.T, f *inflater, src []byte) {
	t.Helper()
	const limit = 1 << 17
	want, wantTook, wantErr := stdlibInflate(src, limit)
	dst := make([]byte, len(want))
	if len(want) == limit {
		dst = make([]byte, limit)
	}
	took, made, err := f.inflate(dst, src)
	if len(want) == limit { // more output, or an error, may follow the limit
		require.GreaterOrEqual(t, made, limit-258)
		require.True(t, bytes.Equal(want[:made], dst[:made]))
		return
	}
	if wantErr != nil {
		require.Error(t, err)
		return
	}
	require.NoError(t, err)
	require.Equal(t, wantTook, took)
	require.True(t, bytes.Equal(want, dst[:made]))
}

func TestInflateMatchesTheStandardLibraryOnDamagedInput(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 2))
	var f inflater
	for _, content := range sampleContents(r) {
		content = content[:min(len(content), 20_000)]
		for level := flate.HuffmanOnly; level <= flate.BestCompression; level += 2 {
			packed := deflated(content, level)
			for range rounds.Count(30, 6) {
				src := slices.Clone(packed)
				for range 1 + r.IntN(3) { // mostly near the start, where the Huffman tables are
					at := r.IntN(1 + r.IntN(len(src)))
					src[at] ^= 1 << r.IntN(8)
				}
				compareWithStdlib(t, &f, src)
			}
		}
	}
}

// packBits packs zeros and ones in the order in which DEFLATE reads them. It ignores spaces.
func packBits(bits string) []byte {
	bits = strings.ReplaceAll(bits, " ", "")
	out := make([]byte, (len(bits)+7)/8)
	for i := range len(bits) {
		out[i/8] |= (bits[i] - '0') << (i % 8)
	}
	return out
}

func TestInflateRejectsInvalidCodesInFastAndSlowLoops(t *testing.T) {
	const fixed, dynamic, matchOfThree = "1 10 ", "1 01 ", "0000001 "
	for name, c := range map[string]struct {
		bits string
		want error
	}{
		"length code 286":            {fixed + "11000110", errSymbol},
		"distance code 30":           {fixed + matchOfThree + "11110", errSymbol},
		"a match before any output":  {fixed + matchOfThree + "00000", errDistance},
		"a repeat before any length": {dynamic + "00000 00000 0000 100 100 000 000 0", errLengths},
	} {
		for _, trailing := range []int{1, 100} { // the fast loop needs 16 bytes of input
			src := append(packBits(c.bits), make([]byte, trailing)...)
			_, _, err := stdlibInflate(src, 1000)
			require.ErrorAs(t, err, new(flate.CorruptInputError), name)
			_, _, err = new(inflater).inflate(make([]byte, 1000), src)
			assert.ErrorIs(t, err, c.want, "%s, with %d more bytes", name, trailing)
		}
	}
}

func TestTruncatedGzipHeaderIsRejected(t *testing.T) {
	src := gzipMember(nil, gzipHasExtra|gzipHasName|gzipHasComment|gzipHasSum)
	body, err := skipGzipHeader(src)
	require.NoError(t, err)
	for end := range len(src) - len(body) {
		_, err := skipGzipHeader(src[:end])
		assert.ErrorIs(t, err, io.ErrUnexpectedEOF, "truncated at %d", end)
	}
}

func FuzzInflate(f *testing.F) {
	r := rand.New(rand.NewPCG(3, 3))
	for _, content := range sampleContents(r) {
		for _, level := range []int{flate.HuffmanOnly, flate.NoCompression, 1, 9} {
			f.Add(deflated(content[:min(len(content), 3000)], level))
		}
	}
	var in inflater
	f.Fuzz(func(t *testing.T, src []byte) { compareWithStdlib(t, &in, src) })
}

// gzipMember returns one gzip member whose header has the given flags.
func gzipMember(content []byte, flags byte) []byte {
	out := []byte{0x1f, 0x8b, 8, flags, 1, 2, 3, 4, 0, 255}
	if flags&gzipHasExtra != 0 {
		out = append(out, 3, 0, 0, 0, 0)
	}
	if flags&gzipHasName != 0 {
		out = append(out, "name\x00"...)
	}
	if flags&gzipHasComment != 0 {
		out = append(out, "comment\x00"...)
	}
	if flags&gzipHasSum != 0 {
		out = binary.LittleEndian.AppendUint16(out, uint16(crc32.ChecksumIEEE(out)))
	}
	out = append(out, deflated(content, 6)...)
	out = binary.LittleEndian.AppendUint32(out, crc32.ChecksumIEEE(content))
	return binary.LittleEndian.AppendUint32(out, uint32(len(content)))
}

func TestGunzipHandlesEveryHeaderFlag(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 4))
	var d decompressor
	for flags := range byte(32) {
		want := sample(r, 1+r.IntN(5000))
		src := gzipMember(want, flags)
		std, err := gzip.NewReader(bytes.NewReader(src))
		require.NoError(t, err)
		got, err := io.ReadAll(std)
		require.NoError(t, err)
		require.Equal(t, want, got, "the standard library must accept the test's input")
		for range rounds.Count(100, 10) {
			end := r.IntN(len(src))
			_, err := d.gunzip(src[:end], 1<<20)
			require.Error(t, err, "flags %b, %d of %d bytes", flags, end, len(src))
		}
		got, err = d.gunzip(src, 1<<20)
		require.NoError(t, err, "flags %b", flags)
		require.True(t, bytes.Equal(want, got))
		if flags&gzipHasSum != 0 {
			src[4]++
			_, err := d.gunzip(src, 1<<20)
			require.ErrorIs(t, err, errGzipSum)
		}
	}
}

// The size in the gzip trailer covers only the last member, and it may be wrong.
func TestGzipLongerThanItsTrailerSizeIsReadInFull(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 5))
	var d decompressor
	a, b, c := sample(r, 100_000), sample(r, 1), sample(r, 3)
	got, err := d.decompress(gzipCodec, slices.Concat(gzipMember(a, 0), gzipMember(nil, 0), gzipMember(b, 0), gzipMember(c, 0)), len(a)+4)
	require.NoError(t, err)
	require.True(t, bytes.Equal(slices.Concat(a, b, c), got))
	assert.LessOrEqual(t, cap(got), 2*len(got)+1024)
	_, err = d.decompress(gzipCodec, slices.Concat(gzipMember(a, 0), gzipMember(b, 0)), len(a))
	require.ErrorIs(t, err, ErrTooLarge)

	for name, change := range map[string]func([]byte){
		"size":     func(b []byte) { b[len(b)-4]++ },
		"size 0":   func(b []byte) { clear(b[len(b)-4:]) },
		"checksum": func(b []byte) { b[len(b)-8]++ },
		"magic":    func(b []byte) { b[0]++ },
		"method":   func(b []byte) { b[2]++ },
	} {
		src := gzipMember(a, 0)
		change(src)
		_, err := d.decompress(gzipCodec, src, 1<<20)
		require.ErrorIs(t, err, ErrMalformed, name)
	}
}
