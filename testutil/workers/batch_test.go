package workers

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/hooklog"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunBatchWorkerDetectsKeyOrderViolations(t *testing.T) {
	for name, c := range map[string]struct { // each case follows a batch with offsets 0, 1 and 8, in which offset 1 failed
		offsets         []int64
		running, replay bool
		valid           bool
	}{
		"the rest and more":          {offsets: []int64{1, 8, 9}, valid: true},
		"the failed message alone":   {offsets: []int64{1}, valid: true},
		"a replay":                   {offsets: []int64{0}, replay: true, valid: true},
		"a replay beside a batch":    {offsets: []int64{0}, replay: true, running: true},
		"beside another batch":       {offsets: []int64{1}, running: true},
		"a finished message":         {offsets: []int64{0, 1}},
		"without the failed message": {offsets: []int64{8, 9}},
		"without its successor":      {offsets: []int64{1, 9}},
		"out of order":               {offsets: []int64{1, 8, 16, 9}},
	} {
		var k batchKey
		require.NoError(t, k.start([]int64{0, 1, 8}, false))
		k.end(1)
		k.running = c.running
		assert.Equal(t, c.valid, k.start(c.offsets, c.replay) == nil, name)
	}
}

func TestRunBatchWorkerWithHooksFinishesEachMessageOnce(t *testing.T) {
	t.Parallel()
	const n = 100
	for _, read := range []Reading{runBatch, runBatchByPartition} {
		t.Run(string(read), func(t *testing.T) {
			t.Parallel()
			c := testutil.NewCluster(t, testutil.WithTopic("t", 2))
			produced := map[testutil.Place][]testutil.Span{}
			for p := range int32(2) {
				_, err := c.Fill("t", p, n, 10)
				require.NoError(t, err)
				produced[testutil.Place{Topic: "t", Partition: p}] = []testutil.Span{{To: n}}
			}
			w := Worker{Brokers: c.Addrs(), Process: "w", Group: "g", Topics: []string{"t"}, Dir: t.TempDir(), Read: read}
			w.Options.Hooks = &marshal.ClaimHooks{}
			p, err := Start(w)
			require.NoError(t, err)
			t.Cleanup(p.Kill)
			require.Eventually(t, func() bool { return !p.Alive() || finished(t, w.Dir) >= 2*n }, patience, 10*time.Millisecond)
			require.NoError(t, p.Failed())
			require.NoError(t, p.Signal(syscall.SIGTERM))
			require.NoError(t, p.Wait(within(t)))

			logs, err := testutil.ReadHandoutLogs(w.Dir)
			require.NoError(t, err)
			assert.NoError(t, testutil.Judge(testutil.Evidence{Logs: logs, Produced: produced}).Err())
			assert.Equal(t, 2*n, finished(t, w.Dir))
			hooks, err := hooklog.Read(w.Dir)
			require.NoError(t, err)
			revoked := 0
			for _, e := range hooks["w"] {
				if e.Hook == hooklog.Revoked && !e.Returned {
					revoked++
				}
			}
			assert.Equal(t, 2, revoked)
		})
	}
}
