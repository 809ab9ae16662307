package window

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMessageTimestampsUseBoundedMemoryBehindAStuckMessage(t *testing.T) {
	const day = 86_400
	var times Times
	for second := range int64(day) {
		times.Note(second, 1000*(second+1), 0)
	}
	assert.LessOrEqual(t, len(times.entries), maxTimes)
	assert.EqualValues(t, 1000, times.At(0))
	for _, offset := range []int64{1000, day / 2, day - 1} {
		assert.InDelta(t, 1000*offset, times.At(offset), 1000*day/100)
	}
	for offset := range int64(day) {
		times.Note(day+offset, 1+rand.Int64N(1<<62), 0)
	}
	assert.LessOrEqual(t, len(times.entries), maxTimes)

	times.Note(2*day, 5000, 2*day)
	times.Note(2*day+1, 6000, 2*day)
	assert.EqualValues(t, 6000, times.At(2*day+1), "timestamps should be exact again after catching up")
}

func TestMessageTimestampsAreReplacedWhenMessagesAreRefetched(t *testing.T) {
	var times Times
	assert.Zero(t, times.At(0))
	for _, from := range []int64{10, 20, 30} {
		times.Note(from, 1000*from, 5)
	}
	times.Note(20, 7000, 5)
	assert.Equal(t, []int64{10_000, 10_000, 7000}, []int64{times.At(5), times.At(19), times.At(35)})
}

func TestUnfinishedCountOmitsOffsetsFinishedByThisOrAnEarlierOwner(t *testing.T) {
	w := New(0, 100)
	for _, offset := range []int64{0, 1, 5} {
		w.Add(offset)
	}
	w.Done(1)
	w.Inherit(Ranges{{4, 8}, {18, 30}})
	assert.EqualValues(t, 2+10, w.Unfinished(20))
}
