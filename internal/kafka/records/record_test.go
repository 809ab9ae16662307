package records

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/assert"
)

// recordHead reads a record's length, timestamp delta and offset delta in one step if each varint has
// one or two bytes. Otherwise it reads them one by one.
func TestRecordDecoderReadsVarintsOfEveryLength(t *testing.T) {
	numbers := []int64{0, -1, 1, 63, 64, -64, -65, 8191, 8192, -8192, -8193, 1 << 20, 1 << 40, -1 << 62}
	for _, time := range numbers {
		for _, offset := range numbers {
			for _, size := range []int{0, 40, 8191, 9000} {
				for _, trailing := range []int{0, 1, 7, 100} {
					body := binary.AppendVarint([]byte{0}, time)
					body = binary.AppendVarint(body, offset)
					key := len(body)
					body = append(body, make([]byte, max(size, minRecord-1-key))...)
					rec := binary.AppendVarint([]byte("before"), int64(len(body)))
					key += len(rec)
					rec = append(rec, body...)
					gotTime, gotOffset, at, end, ok := recordHead(append(rec, make([]byte, trailing)...), len("before"))
					if !assert.True(t, ok) || !assert.Equal(t, []int64{time, offset}, []int64{gotTime, gotOffset}) || !assert.Equal(t, []int{key, len(rec)}, []int{at, end}) {
						t.Fatalf("timestamp delta %d, offset delta %d, %d bytes of body, %d trailing bytes", time, offset, size, trailing)
					}
					_, _, _, _, ok = recordHead(rec[:len(rec)-1], len("before"))
					assert.False(t, ok, "a truncated record must be rejected")
				}
			}
		}
	}
}

func TestRecordDecoderRejectsATooShortRecord(t *testing.T) {
	for _, rec := range [][]byte{{}, {0}, {10, 0, 0, 0, 0, 0, 0, 0, 0, 0}, {0x80}, {1}, {12, 0, 0x80, 0x80, 0x80, 0x80, 0x80}, {12, 0, 0, 0x80, 0x80, 0x80, 0x80, 1, 1, 1}} {
		_, _, _, _, ok := recordHead(rec, 0)
		assert.False(t, ok, "%v", rec)
	}
}

func TestHeadersMustEndWithTheirRecord(t *testing.T) {
	for name, c := range map[string]struct {
		encoded []byte // a varint encodes a positive number as twice its value
		valid   bool
	}{
		"no header":               {[]byte{0}, true},
		"one header":              {[]byte{2, 2, 'k', 2, 'v'}, true},
		"a byte after no header":  {[]byte{0, 0}, false},
		"a key that is cut off":   {[]byte{2, 6, 'k', 'e'}, false},
		"a value that is cut off": {[]byte{2, 2, 'k', 4, 'v'}, false},
	} {
		_, ok := new(headerSlab).read(c.encoded, 0, 1)
		assert.Equal(t, c.valid, ok, name)
	}
}
