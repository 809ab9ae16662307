package records

import (
	"slices"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// remainingOffsets reads a cursor to its end and returns the offsets of the records.
func remainingOffsets(c *Cursor) (out []int64) {
	for m := (sarama.ConsumerMessage{}); c.Record(&m); m = (sarama.ConsumerMessage{}) {
		out = append(out, m.Offset)
	}
	return out
}

func TestDetachedBatchStaysReadableWhileTheReaderContinues(t *testing.T) {
	for name, pack := range packers {
		first, second := batchSpec{records: numbered(5), packer: pack}, batchSpec{records: numbered(3), packer: pack}
		first.LastOffsetDelta = 9
		second.FirstOffset = 10
		var r Reader
		o := opts
		o.From = 2
		r.Reset(append(first.build(), second.build()...), o)
		n, ok := r.NextBatch()
		require.True(t, ok, name)
		require.Equal(t, 5, n, "offsets may have gaps, so the number of records below From is unknown")
		c := r.Detach()
		assert.Equal(t, int64(10), r.Next())
		assert.Zero(t, r.Size())
		var m sarama.ConsumerMessage
		assert.False(t, r.Record(&m), "the Reader must not return records of a detached batch")
		_, ok = r.NextBatch()
		require.True(t, ok)
		d := r.Detach()
		_, ok = r.NextBatch()
		require.False(t, ok)
		require.NoError(t, r.Err())
		r.Reset(nil, opts)

		assert.Equal(t, int64(2), c.Next(), name)
		require.True(t, c.Record(&m))
		assert.Equal(t, int64(2), m.Offset)
		assert.Equal(t, []byte{0, 2}, m.Value, name)
		assert.Equal(t, 2, c.Left())
		assert.Equal(t, span(3, 5), remainingOffsets(&c))
		assert.Equal(t, int64(10), c.Next(), "a gap at the end of the batch must count as read")
		assert.Zero(t, c.Left())
		require.NoError(t, c.Err())
		assert.Equal(t, span(10, 13), remainingOffsets(&d))
	}
}

func TestCursorSkipsRecordsBelowAGivenOffset(t *testing.T) {
	b := batchSpec{records: numbered(10)}
	b.FirstOffset, b.LastOffsetDelta = 20, 14
	var r Reader
	r.Reset(b.build(), opts)
	_, ok := r.NextBatch()
	require.True(t, ok)
	begin := r.Detach()
	for next, want := range map[int64]struct {
		offsets []int64
		left    int
	}{0: {span(20, 30), 10}, 20: {span(20, 30), 10}, 25: {span(25, 30), 10}, 29: {span(29, 30), 6}, 30: {nil, 5}, 34: {nil, 1}, 35: {nil, 0}, 99: {nil, 0}} {
		c := begin
		c.SkipTo(next)
		assert.Equal(t, max(next, 0), c.Next())
		assert.Equal(t, want.left, c.Left(), "upper bound on the records left after SkipTo(%d)", next)
		assert.Equal(t, want.offsets, remainingOffsets(&c), next)
		assert.Equal(t, max(next, 35), c.Next())
		c.SkipTo(0)
		assert.Equal(t, max(next, 35), c.Next(), "SkipTo must never move backwards")
	}
}

func TestBatchCheckFindsAMalformedRecordWithoutConsumingAny(t *testing.T) {
	good, bad := batchSpec{records: numbered(4)}, batchSpec{records: numbered(4)}
	bad.FirstOffset = 4
	bad.records[2].OffsetDelta = 1
	var r Reader
	r.Reset(append(good.build(), bad.build()...), opts)
	_, ok := r.NextBatch()
	require.True(t, ok)
	require.True(t, r.Check())
	c := r.Detach()
	assert.Equal(t, span(0, 4), remainingOffsets(&c), "Check must not consume records")

	_, ok = r.NextBatch()
	require.True(t, ok)
	unchecked := r.current
	require.False(t, r.Check())
	assert.ErrorIs(t, r.Err(), ErrMalformed)
	assert.Equal(t, int64(4), r.Next())
	assert.Equal(t, span(4, 6), remainingOffsets(&unchecked), "without Check, a cursor must read up to the malformed record")
	assert.Equal(t, int64(6), unchecked.Next())
	assert.Equal(t, r.Err(), unchecked.Err())
	r.Skip()
	require.NoError(t, r.Err())
	assert.Equal(t, int64(8), r.Next())
}

func TestCursorTrimKeepsOnlyUnreadRecords(t *testing.T) {
	var r Reader
	raw := batchSpec{records: numbered(5)}.build()
	r.Reset(raw, opts)
	_, ok := r.NextBatch()
	require.True(t, ok)
	assert.Equal(t, len(raw), r.WireSize())
	c := r.Detach()
	require.True(t, c.Record(new(sarama.ConsumerMessage)))
	consumed := c.Consumed()
	assert.Equal(t, len(raw)-headerSize-consumed, c.Trim())
	clear(raw)
	assert.Equal(t, span(1, 5), remainingOffsets(&c))
	assert.NoError(t, c.Err())
}

func TestTruncatedBatchIsReportedWithItsFullSize(t *testing.T) {
	small, large := batchSpec{records: numbered(1)}.build(), batchSpec{records: numbered(9)}.build()
	for kept, want := range map[int]int{0: 0, magicEnd - 1: 0, magicEnd: len(large), len(large) - 1: len(large)} {
		smallest, largest, cut := Sizes(slices.Concat(large, small, large[:kept]))
		assert.Equal(t, []int{len(small), len(large), want}, []int{smallest, largest, cut})
	}
}
