package window

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestWindowOmitsOffsetsFinishedBeforeDeliveryOrByAnEarlierOwner(t *testing.T) {
	w := New(0, 10)
	w.Inherit(Ranges{{3, 6}, {7, 8}})
	w.Add(0)
	for _, offset := range []int64{9, 6, 4, 0, 2, 9} {
		w.Exclude(offset)
	}
	assert.EqualValues(t, 1, w.Position())
	assert.Equal(t, Ranges{{2, 8}, {9, 10}}, w.Omitted())
	assert.Equal(t, Ranges{{3, 6}, {7, 8}}, w.Finished())
	w.Inherit(nil)
	w.Skip(5)
	assert.Equal(t, Ranges{{6, 7}, {9, 10}}, w.Omitted())
	w.Skip(10)
	assert.Nil(t, w.Omitted())
}

func TestWindowRemembersAnOffsetFinishedBeforeDeliveryUntilItIsPassed(t *testing.T) {
	w := New(5, 10)
	w.Inherit(Ranges{{8, 9}})
	w.Exclude(5)
	assert.True(t, w.Excludes(5))
	assert.False(t, w.Excludes(6))
	assert.Equal(t, Ranges{{5, 6}, {8, 9}}, w.Omitted())
	w.Skip(6)
	assert.False(t, w.Excludes(5))
	assert.Equal(t, Ranges{{8, 9}}, w.Omitted())
}
