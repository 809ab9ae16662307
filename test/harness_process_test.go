package test

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// child is a worker in a process of its own, which a test can stop and kill.
type child struct {
	*workers.Process
	t testing.TB
}

// child starts a worker with client ID "p" that reads topic "t". It is killed when the test ends.
func (b *testEnv) child(w workers.Worker) child {
	b.t.Helper()
	w.Brokers, w.Process, w.Group, w.Topics, w.Dir = b.Addrs(), "p", testGroup, []string{"t"}, b.t.TempDir()
	p, err := workers.Start(w)
	require.NoError(b.t, err)
	x := child{p, b.t}
	b.t.Cleanup(func() {
		assert.NoError(b.t, p.Failed())
		p.Kill()
		b.t.Log(x.log())
	})
	return x
}

func (x child) signal(s syscall.Signal) {
	x.t.Helper()
	require.NoError(x.t, x.Signal(s))
}

// recorded returns the deliveries and claims that the worker has recorded so far.
func (x child) recorded() testutil.ProcessLog {
	logs, err := testutil.ReadHandoutLogs(x.Dir)
	if err != nil || len(logs) == 0 { // the worker has not written the header of its delivery log yet
		return testutil.ProcessLog{}
	}
	return logs[0]
}

// log returns the worker's application log so far.
func (x child) log() string {
	text, _ := os.ReadFile(workers.LogFile(x.Dir, "p")) // empty until the worker has started
	return string(text)
}
