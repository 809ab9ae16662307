package combine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// Of 20 messages, those at offsets 0 and 10 stay unfinished. While the worker is stopped, retention
// advances the partition's start offset, and 100 more messages arrive.
func TestOnOutOfRangeAppliesOnlyIfAnUnreadMessageIsGone(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		policy                    marshal.OutOfRange
		checkpoint                bool // the finished ranges are only in a transaction's checkpoint
		start, handled, committed int64
	}{
		"inside a range":           {marshal.ResetToLatest, false, 5, 100, 10},
		"at an unfinished message": {marshal.ResetToLatest, false, 10, 100, 10},
		"at the end of the ranges": {marshal.ResetToLatest, false, 20, 100, 120},
		"beyond them":              {marshal.ResetToLatest, false, 21, 0, 120},
		"checkpoint":               {marshal.ResetToLatest, true, 15, 100, 120},
		"FailOutOfRange":           {marshal.FailOutOfRange, false, 20, 100, 120},
		"FailOutOfRange beyond":    {marshal.FailOutOfRange, false, 21, 0, 0},
	}, "at the end of the ranges", "beyond them") {
		t.Run(name, func(t *testing.T) {
			withShortJob(t, 1, func(t *testing.T, j *shortJob) {
				j.co = marshal.ConsumerOptions{OnOutOfRange: c.policy, ExactlyOnce: c.checkpoint}
				j.put(0, 20, func(i int) string { return distinctKey(i % 10) })
				j.run(time.Second, (*process).stop, "a")
				if c.checkpoint {
					j.trim()
					j.trim()
				}
				j.put(0, 100, func(int) string { return "new" })
				must(t, j.k.DeleteRecords("t", 0, c.start))
				j.run(5*time.Second, (*process).stop, "b")
				assert.Equal(t, 18+c.handled, j.handled.Load())
				assert.Equal(t, c.committed, j.committed(0))
				assert.Equal(t, c.handled > 0, j.logged(fmt.Sprintf("offset 0 of t/0 is no longer in the log; skipping to %d, so the unfinished", c.start)))
			})
		})
	}
}
