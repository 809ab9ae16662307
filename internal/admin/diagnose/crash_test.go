package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

func TestCrashLoopIsDiagnosedOnlyAfterRepeatedRecentCrashes(t *testing.T) {
	now := time.Unix(1e9, 0)
	at := now.UnixMilli()
	for name, c := range map[string]struct {
		history extension.Crashes
		end     int64
		want    string
	}{
		"one crash":     {extension.Crashes{Count: 1, At: at}, 100, "^ +$"},
		"caught up":     {extension.Crashes{Count: 3, At: at}, 5, "^ +$"},
		"long ago":      {extension.Crashes{Count: 3, At: at - time.Hour.Milliseconds()}, 100, "^ +$"},
		"no MaxCrashes": {extension.Crashes{Count: 3, At: at}, 100, "^error its last 3 owners .*RunOptions.MaxCrashes"},
		"a loop":        {extension.Crashes{Count: 3, At: at}, 100, "In a loop .*log its offset .*marshal skip.* Only with Run, set"},
		"suspects":      {extension.Crashes{Count: 2, At: at, Suspects: window.Range{From: 8, To: 16}}, 100, "^warning .*offsets 8 to 15"},
		"blamed":        {extension.Crashes{Count: 2, At: at, Blames: []extension.Blame{{Offset: 9}}}, 100, "^warning .*offset 9 ran alone"},
	} {
		g := Group{now: now, reports: Reports{Crashes: func(lease.Key) (extension.Crashes, bool) { return c.history, true }}}
		p := g.crashLoop(Partition{Key: first, Next: 5, End: c.end})
		assert.Regexp(t, c.want, p.Severity+" "+p.Text+" "+p.Advice, name)
	}
}
