package records

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// lostOffsets reads raw from offset 40, and returns the range of offsets that the error reports as lost.
func lostOffsets(t *testing.T, raw []byte, maxBatchBytes int) (from, to int64) {
	var r Reader
	readAllMessages(t, &r, raw, Options{From: 40, MaxBatchBytes: maxBatchBytes})
	if bad, ok := errors.AsType[*Error](r.Err()); ok {
		return bad.LostFrom, bad.LostTo
	}
	return 0, 0
}

func batchAt(base int64, records []kmsg.Record) batchSpec {
	return batchSpec{FirstOffset: base, records: records}
}

// The damaged batch has the offsets 40 to 79, and two good batches follow it. The size of the first
// good batch is a power of two, so one wrong bit in the damaged batch's length leads to the start of
// the second good batch.
func TestSkippingACorruptBatchLosesNoGoodMessageWhicheverBitFlips(t *testing.T) {
	following := func(base int64) []byte {
		one := []kmsg.Record{{Value: make([]byte, 442)}}
		b := batchAt(base, one).build()
		require.Len(t, b, 512)
		return slices.Concat(b, batchAt(base+1, one).build())
	}
	compacted := slices.DeleteFunc(numbered(40), func(r kmsg.Record) bool { return r.OffsetDelta%3 == 1 })
	for name, tt := range map[string]struct {
		records  []kmsg.Record
		rest     []byte
		nextGood int64
		exactFor func(at int) bool // whether damage to this byte must be reported as the loss of exactly offsets 40 to 79
	}{
		"in the middle": {numbered(40), following(80), 80, func(at int) bool { return at >= atMagic }},
		"at the end": {numbered(40), nil, 80, func(at int) bool {
			return at >= atMagic && (at < atLastDelta || at >= atFirstTime) && (at < atCount || at >= headerSize)
		}},
		"compacted":            {compacted, following(100), 100, func(at int) bool { return at >= headerSize }},
		"compacted at the end": {compacted, nil, 80, func(at int) bool { return at == atMagic }},
	} {
		t.Run(name, func(t *testing.T) {
			batch := batchAt(40, tt.records).build()
			for bit := range 8 * len(batch) {
				raw := slices.Concat(batch, tt.rest)
				raw[bit/8] ^= 1 << (bit % 8)
				from, to := lostOffsets(t, raw, 0)
				require.LessOrEqual(t, to, tt.nextGood, "bit %d", bit)
				if tt.exactFor(bit / 8) {
					require.Equal(t, []int64{40, 80}, []int64{from, to}, "bit %d", bit)
				}
			}
		})
	}
}

func TestCorruptBatchReportsItsOffsetRangeOnlyIfItIsCertain(t *testing.T) {
	next := batchAt(80, numbered(40)).build()

	garbled := batchAt(40, numbered(40)).build()
	binary.BigEndian.PutUint32(garbled[atLastDelta:], 5000)
	binary.BigEndian.PutUint32(garbled[atCount:], 70)

	moved := batchAt(1040, numbered(40)).build() // no checksum covers the base offset
	moved[len(moved)-1] ^= 1

	large := batchAt(40, numbered(40))
	large.packer = packers["gzip"]

	oneBadRecord := batchAt(40, numbered(40))
	oneBadRecord.records[5].OffsetDelta = 0

	for name, raw := range map[string][]byte{"garbled": garbled, "moved": moved, "too large": large.build(), "one bad record": oneBadRecord.build()} {
		_, to := lostOffsets(t, slices.Concat(raw, next), 100)
		assert.Zero(t, to, name)
	}
}

// The header of a compressed batch in an older format holds the batch's last offset, which does not
// show where the previous batch ends.
func TestSkippingACorruptBatchLosesNoGoodMessageInAnOlderFormat(t *testing.T) {
	wrapper := func(magic int8, first int64) []byte {
		var inner []byte
		for offset := first; offset < first+40; offset++ {
			inner = append(inner, encodeLegacy(magic, 0, offset-int64(magic)*first, []byte("order"))...)
		}
		return encodeLegacy(magic, int8(snappyCodec), first+39, packXerial(inner))
	}
	for name, batch := range map[string][]byte{"v0": wrapper(0, 40), "v1": wrapper(1, 40), "v2": batchAt(40, numbered(40)).build()} {
		rest := slices.Concat(wrapper(1, 80), wrapper(1, 120))
		for bit := range 8 * len(batch) {
			raw := slices.Concat(batch, rest)
			raw[bit/8] ^= 1 << (bit % 8)
			_, to := lostOffsets(t, raw, 0)
			require.LessOrEqual(t, to, int64(80), "%s, bit %d", name, bit)
		}
	}
}
