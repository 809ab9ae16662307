package coordlog

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReplayBufferCopiesRecordsAndDropsThemAllOnOverflow(t *testing.T) {
	var b Backlog
	e := Entry{Value: []byte("a")}
	b.Add(&e)
	e.Value[0] = 'b'
	assert.Equal(t, []Entry{{Value: []byte("a")}}, b.Entries)

	b.Add(&Entry{Value: make([]byte, MaxBacklog)})
	b.Add(&e)
	assert.True(t, b.Overrun)
	assert.Empty(t, b.Entries)
}
