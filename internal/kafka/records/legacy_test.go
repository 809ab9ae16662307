package records

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// encodeLegacy returns a message with a null key. In v1 its timestamp is 1000 + offset.
func encodeLegacy(magic, attrs int8, offset int64, value []byte) []byte {
	b := (&kmsg.MessageV0{Offset: offset, Attributes: attrs, Value: value}).AppendTo(nil)
	if magic == 1 {
		b = (&kmsg.MessageV1{Offset: offset, Magic: 1, Attributes: attrs, Timestamp: 1000 + offset, Value: value}).AppendTo(nil)
	}
	binary.BigEndian.PutUint32(b[atLength:], uint32(len(b)-lengthEnd))
	binary.BigEndian.PutUint32(b[lengthEnd:], crc32.ChecksumIEEE(b[atMagic:]))
	return b
}

func TestLegacyFormatsAreRead(t *testing.T) {
	for c, pack := range map[codec]func([]byte) []byte{
		gzipCodec: packGzip, snappyCodec: packXerial, lz4Codec: func(b []byte) []byte { return packLZ4(b) },
	} {
		for magic, innerBase := range map[int8]int64{0: 10, 1: 0} {
			t.Run(fmt.Sprint(c, " v", magic), func(t *testing.T) {
				var compacted []byte
				for _, delta := range []int64{1, 2, 5} {
					compacted = append(compacted, encodeLegacy(magic, 0, innerBase+delta, fmt.Append(nil, delta))...)
				}
				raw := slices.Concat(encodeLegacy(magic, int8(c), 15, pack(compacted)), transactional(16, 1, 1),
					encodeLegacy(magic, 0, 17, nil), encodeLegacy(magic, 0, 18, nil)[:20])
				var r Reader
				ms := readAllMessages(t, &r, raw, Options{From: 12})
				require.NoError(t, r.Err())
				require.Equal(t, []int64{12, 15, 16, 17}, offsets(ms))
				require.Equal(t, "5", string(ms[1].Value))
				require.Nil(t, ms[3].Value)
				require.Equal(t, []time.Time{{}, time.UnixMilli(1005)}[magic], ms[1].Timestamp)
				next, epoch := End(raw)
				require.Equal(t, []int64{18, 18, -1}, []int64{r.Next(), next, int64(epoch)})
			})
		}
	}
}

func TestLegacyLogAppendTimeOverridesInnerTimestamps(t *testing.T) {
	raw := encodeLegacy(1, int8(gzipCodec)|attrLogAppendTime, 7, packGzip(encodeLegacy(1, 0, 0, nil)))
	require.Equal(t, time.UnixMilli(1007), readAllMessages(t, new(Reader), raw, Options{})[0].Timestamp)
}

func TestInvalidLegacyMessagesAreErrors(t *testing.T) {
	good := encodeLegacy(1, 0, 0, []byte("a"))
	for name, c := range map[string]struct {
		inner []byte
		want  error
	}{
		"empty":           {nil, ErrMalformed},
		"truncated":       {good[:20], ErrMalformed},
		"checksum":        {slices.Concat(good[:len(good)-1], []byte("b")), ErrChecksum},
		"repeated offset": {slices.Concat(good, good), ErrMalformed},
		"negative base":   {slices.Concat(good, encodeLegacy(1, 0, 8, nil)), ErrMalformed},
		"nested":          {encodeLegacy(1, int8(gzipCodec), 0, packGzip(good)), ErrMalformed},
		"too large":       {encodeLegacy(1, 0, 0, make([]byte, 2000)), ErrTooLarge},
	} {
		var r Reader
		raw := encodeLegacy(1, int8(gzipCodec), 7, packGzip(c.inner))
		require.Empty(t, readAllMessages(t, &r, raw, Options{MaxBatchBytes: 1000}), name)
		require.ErrorIs(t, r.Err(), c.want, name)
		require.Zero(t, r.Next(), name)
	}
}
