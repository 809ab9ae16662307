package txn

import (
	"encoding/base64"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestCheckpointParserAcceptsTheLowestAndHighestValues(t *testing.T) {
	var lowest, highest Checkpoint
	lowest.LeaderEpoch = -1
	highest.Next, highest.Ranges = 5, window.Ranges{{From: 6, To: math.MaxInt64}}
	for _, c := range []Checkpoint{lowest, highest} {
		parsed, err := Parse(c.Next, c.Metadata())
		require.NoError(t, err)
		assert.Equal(t, c, parsed)
	}
}

func TestCheckpointParserRejectsValuesThatNoOwnerWrites(t *testing.T) {
	for name, spoil := range map[string]func(*Checkpoint){
		"negative offset":                             func(c *Checkpoint) { c.Next = -1 },
		"negative leader epoch":                       func(c *Checkpoint) { c.LeaderEpoch = -2 },
		"negative token base":                         func(c *Checkpoint) { c.Mark.TokenBase = -1 },
		"negative mark":                               func(c *Checkpoint) { c.Mark.Offset = -1 },
		"a range that starts at the committed offset": func(c *Checkpoint) { c.Ranges = window.Ranges{{From: 0, To: 3}} },
		"truncated ranges": func(c *Checkpoint) {
			for i := range int64(extension.MaxRangeBytes) {
				c.Ranges = append(c.Ranges, window.Range{From: 1000*i + 1, To: 1000*i + 500})
			}
		},
	} {
		var c Checkpoint
		spoil(&c)
		_, err := Parse(c.Next, c.Metadata())
		assert.ErrorIs(t, err, errMalformed, name)
	}

	noRange := base64.RawURLEncoding.EncodeToString([]byte(strings.Repeat("\x00", headerSize+1)))
	_, err := Parse(0, metadataPrefix+noRange)
	assert.ErrorIs(t, err, errMalformed, "bytes that hold no range")
}
