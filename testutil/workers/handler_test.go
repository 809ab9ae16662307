package workers

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunWorkerDetectsKeyOrderViolations(t *testing.T) {
	live := t.Context()
	ended, cancel := context.WithCancel(live)
	cancel()
	for name, c := range map[string]struct {
		previous keyState
		valid    bool
	}{
		"first message":    {keyState{}, true},
		"in order":         {keyState{live, 4, true}, true},
		"concurrent":       {keyState{live, 4, false}, false},
		"repeated":         {keyState{live, 5, true}, false},
		"reversed":         {keyState{live, 6, true}, false},
		"re-created topic": {keyState{ended, 6, false}, true},
	} {
		assert.Equal(t, c.valid, c.previous.start(live, 5, false) == nil, name)
	}
}

func TestRunWorkerAcceptsARecreatedTopic(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		c := testutil.NewCluster(t, testutil.WithTopic("t", 1))
		w := Worker{Brokers: c.Addrs(), Config: memnet.Configure(t, nil), Process: "w", Group: "g", Topics: []string{"t"}, Dir: t.TempDir(), Read: Run}
		w.Options.WatchInterval = time.Second
		m, err := Open(w)
		require.NoError(t, err)
		m.Go()
		defer func() { assert.NoError(t, m.End()) }()
		fill := func(total int) {
			_, err := c.Fill("t", 0, 20, 10)
			require.NoError(t, err)
			require.Eventually(t, func() bool { return finished(t, w.Dir) == total }, patience, 10*time.Millisecond)
		}
		fill(20)
		require.NoError(t, c.DeleteTopic("t"))
		require.NoError(t, c.CreateTopic("t", 1, nil))
		fill(40)
	})
}

func TestKeyOrderCheckAllowsAReplayOnlyWhenTheKeyIsIdle(t *testing.T) {
	k := keyState{ctx: t.Context(), offset: 5}
	assert.Error(t, k.start(t.Context(), 1, true))
	k.finished = true
	assert.NoError(t, k.start(t.Context(), 1, true))
	k.finished = true
	assert.Error(t, k.start(t.Context(), 4, false))
}
