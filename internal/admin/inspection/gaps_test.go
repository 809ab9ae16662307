package inspection

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestGapsSkipOnlyWhatIsKnownToBeEmpty(t *testing.T) {
	key, now := gapKey{group: "g"}, time.Now()
	for name, c := range map[string]struct {
		key               gapKey
		offset, end, want int64
		after             time.Duration
	}{
		"merged":            {key, 0, 9000, 6000, 0},
		"a record between":  {key, 6000, 9000, 6000, 0},
		"after that record": {key, 6001, 9000, 8000, 0},
		"another group":     {gapKey{group: "h"}, 0, 9000, 0, 0},
		"another topic ID":  {gapKey{lease.TopicID{1}, "g"}, 0, 9000, 0, 0},
		"the log shrank":    {key, 0, 7000, 0, 0},
		"expired":           {key, 0, 9000, 0, 2 * keepUnused},
	} {
		var g gaps
		for _, r := range [][2]int64{{0, 2000}, {4000, 6000}, {6001, 8000}, {2000, 4000}} {
			g.add(gap{key, r[0], r[1], now})
		}
		assert.Equal(t, c.want, g.skip(c.key, c.offset, c.end, now.Add(c.after)), name)
	}
}
