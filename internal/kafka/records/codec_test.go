package records

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// allocated runs f and returns the number of bytes allocated meanwhile.
func allocated(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func sample(r *rand.Rand, n int) []byte {
	b := make([]byte, n)
	spread := 1 + r.IntN(255)
	for i := range b {
		b[i] = byte(r.IntN(spread))
	}
	return b
}

func TestDecompressRoundTripsEveryCodec(t *testing.T) {
	for name, p := range packers {
		if p.codec == uncompressed {
			continue
		}
		var d decompressor
		r := rand.New(rand.NewPCG(1, 1))
		for _, n := range []int{0, 1, 100, 65_535, 65_536, 65_537, 300_000, 1_000_000, 10, 200_000} {
			want := sample(r, n)
			packed := p.pack(want)
			got, err := d.decompress(p.codec, packed, n+1)
			require.NoError(t, err, "%s: %d bytes", name, n)
			require.True(t, bytes.Equal(want, got), "%s: %d bytes", name, n)
			require.LessOrEqual(t, cap(got), 2*n+1024, "%s: %d bytes", name, n)

			got, err = d.decompress(p.codec, packed, n)
			require.NoError(t, err, "%s: exactly the limit of %d bytes", name, n)
			require.True(t, bytes.Equal(want, got))
			if n > 0 {
				_, err = d.decompress(p.codec, packed, n-1)
				require.ErrorIs(t, err, ErrTooLarge, "%s: one byte over the limit of %d", name, n-1)
			}
		}
	}
}

// A few KiB of compressed data can expand to a GiB. The limit must bound the allocation, whatever the
// data expands to.
func TestDecompressionBombAllocationIsBoundedByTheLimit(t *testing.T) {
	const limit = 1 << 20
	const lz4Block = 4 << 20  // the largest lz4 block, which is decoded to check whether it is valid
	const scratch = 256 << 10 // zstd's tables, which its pools may have released
	content := make([]byte, 64<<20)
	for name, p := range packers {
		if p.codec == uncompressed {
			continue
		}
		bomb := p.pack(content)
		var d decompressor
		_, err := d.decompress(p.codec, p.pack(make([]byte, 1000)), limit) // makes the codec allocate its own state before the measurement
		require.NoError(t, err)
		n := allocated(func() { _, err = d.decompress(p.codec, bomb, limit) })
		require.ErrorIs(t, err, ErrTooLarge, name)
		assert.LessOrEqual(t, n, 4*limit+lz4Block, name)

		innocent := p.pack(sample(rand.New(rand.NewPCG(1, 1)), 10_000))
		n = allocated(func() { _, err = d.decompress(p.codec, innocent, 64<<20) })
		require.NoError(t, err)
		assert.LessOrEqual(t, n, limit+scratch, "%s: after a bomb", name)
	}
}

func TestDecompressionBombInABatchIsErrTooLarge(t *testing.T) {
	for name, p := range packers {
		if p.codec == uncompressed {
			continue
		}
		b := batchSpec{records: numbered(1), packer: p}
		b.records[0].Value = make([]byte, 3<<20)
		o := opts
		o.MaxBatchBytes = 1 << 20
		var r Reader
		require.Empty(t, readAllMessages(t, &r, b.build(), o))
		require.ErrorIs(t, r.Err(), ErrTooLarge, name)
		require.ErrorContains(t, r.Err(), fmt.Sprintf("%v: larger than the limit when decompressed (1048576 bytes)", p.codec))
		o.MaxBatchBytes = 4 << 20
		require.Len(t, readAllMessages(t, &r, b.build(), o), 1)
	}
}

// A size that the input declares but does not contain must not be allocated.
func TestDeclaredSizesAreNotAllocated(t *testing.T) {
	snappyClaim := binary.AppendUvarint(nil, 1<<30)
	xerial := append(append([]byte(nil), xerialMagic...), 0, 0, 0, 1, 0, 0, 0, 1)
	for name, c := range map[string]struct {
		codec codec
		src   []byte
	}{
		"snappy block":        {snappyCodec, append(snappyClaim, "no such thing"...)},
		"xerial block":        {snappyCodec, append(binary.BigEndian.AppendUint32(xerial, uint32(len(snappyClaim))), snappyClaim...)},
		"xerial block length": {snappyCodec, append(binary.BigEndian.AppendUint32(xerial, math.MaxUint32), snappyClaim...)},
		"gzip size":           {gzipCodec, append(packGzip([]byte("x"))[:19], 0xff, 0xff, 0xff, 0x3f)},
		"zstd frame":          {zstdCodec, []byte{0x28, 0xb5, 0x2f, 0xfd, 0xe0, 0, 0, 0, 0x40, 0, 0, 0, 0, 1, 0, 0}},
	} {
		var d decompressor
		_, err := d.decompress(packers["zstd"].codec, packZstd([]byte("warm")), 1000)
		require.NoError(t, err)
		n := allocated(func() { _, err = d.decompress(c.codec, c.src, math.MaxInt32) })
		require.ErrorIs(t, err, ErrMalformed, name)
		assert.LessOrEqual(t, n, 200<<10, name)
	}

	b := batchSpec{records: numbered(3)}
	b.NumRecords = math.MaxInt32
	raw := b.build()
	headers := batchSpec{records: numbered(1)}
	rec := encodeRecord(headers.records[0])
	many := binary.AppendVarint(rec[1:len(rec)-1], math.MaxInt32) // the record's header count
	headers.records, headers.NumRecords = nil, 1
	headers.trail = append(binary.AppendVarint(nil, int64(len(many))), many...)
	rawHeaders := headers.build()
	var r Reader
	n := allocated(func() {
		r.Reset(raw, opts)
		_, ok := r.NextBatch()
		assert.False(t, ok)
		assert.ErrorIs(t, r.Err(), ErrMalformed)
	})
	assert.LessOrEqual(t, n, 16<<10)
	assert.Empty(t, readAllMessages(t, &r, rawHeaders, opts))
	require.ErrorIs(t, r.Err(), ErrMalformed)
	require.ErrorContains(t, r.Err(), "headers of record")
}

func TestBrokenCompressionIsAnError(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 3))
	for name, p := range packers {
		if p.codec == uncompressed {
			continue
		}
		var d decompressor
		want := sample(r, 5000)
		packed := p.pack(want)
		for range 200 {
			truncated := packed[:r.IntN(len(packed))]
			got, err := d.decompress(p.codec, truncated, 1<<20)
			require.False(t, err == nil && bytes.Equal(got, want), "%s: %d of %d bytes decompressed to the whole content", name, len(truncated), len(packed))
			got, err = d.decompress(p.codec, packed, 1<<20)
			require.NoError(t, err, "%s: an error must not affect the next call", name)
			require.Equal(t, want, got)
		}
	}
}

func TestSnappyAcceptsXerialAndRawFormats(t *testing.T) {
	want := bytes.Repeat([]byte("abc"), 40_000)
	for _, src := range [][]byte{s2.EncodeSnappy(nil, want), packXerial(want), s2.EncodeSnappyBest(nil, want)} {
		got, err := unsnappy(src, len(want))
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.Equal(t, len(want), cap(got), "the size is known in advance")
	}
}

func TestDecompressDoesNotReturnAnOverestimatedBuffer(t *testing.T) {
	for _, name := range []string{"lz4", "zstdStream"} {
		p := packers[name]
		var d decompressor
		_, err := d.decompress(p.codec, p.pack(make([]byte, 1<<20)), 1<<24)
		require.NoError(t, err)
		got, err := d.decompress(p.codec, p.pack(sample(rand.New(rand.NewPCG(1, 1)), 20_000)), 1<<24)
		require.NoError(t, err)
		assert.LessOrEqual(t, cap(got), 2*len(got)+1024, name)
	}
}

// The buffer that decompress returns must be the first one that it allocated, which shows that the
// estimate was large enough.
func TestDecompressEstimatesBufferSizeFromTheLastBatch(t *testing.T) {
	for name, exact := range map[string]bool{"lz4": false, "lz4Large": false, "zstdStream": false, "gzip": true, "zstd": true, "snappy": true, "snappyXerial": true} {
		p := packers[name]
		var content []byte
		for _, r := range jsonRecords(2000) {
			content = append(content, r.Value...)
		}
		packed := p.pack(content)
		var d decompressor
		_, err := d.decompress(p.codec, packed, 1<<24)
		require.NoError(t, err)
		want := d.estimateSize(p.codec, packed, 1<<24)
		require.GreaterOrEqual(t, want, len(content), name)
		require.LessOrEqual(t, want, len(content)*5/4, name)
		got, err := d.decompress(p.codec, packed, 1<<24)
		require.NoError(t, err)
		if exact {
			assert.LessOrEqual(t, cap(got), len(content)+16, "%s: the size is known", name)
		} else {
			assert.Equal(t, want, cap(got), name)
		}
	}
}

// jsonRecords returns records like those that applications write: similar JSON values of about 100 bytes.
func jsonRecords(n int) []kmsg.Record {
	r := rand.New(rand.NewPCG(1, 1))
	out := make([]kmsg.Record, n)
	for i := range out {
		value := fmt.Sprintf(`{"id":%08d,"user":%06d,"action":"page.view","ms":%05d,"url":"https://example.com/p/%06d"}`,
			i, r.IntN(1e6), r.IntN(1e5), r.IntN(1e6))
		out[i] = kmsg.Record{OffsetDelta: int32(i), TimestampDelta64: int64(i / 10), Key: fmt.Appendf(nil, "%08d", r.IntN(1e8)), Value: []byte(value)}
	}
	return out
}
