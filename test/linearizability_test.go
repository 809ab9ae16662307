//go:build marshalbreak

package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
	"github.com/kafka-marshal/marshal/testutil"
)

// This test turns off the lease's safety margin in the production code. An owner that is cut off then
// keeps delivering after the others consider its lease expired. The linearizability checker (porcupine)
// must find that, and must find nothing while no safety rule is turned off. Turning off the other
// delivery rules would show nothing here: that affects only package member, and the code that delivers
// messages has a check of its own.
//
//	go test -tags marshalbreak -run TestABrokenMarginIsNotLinearizable ./test
func TestABrokenMarginIsNotLinearizable(t *testing.T) {
	simulate(t, func(t *testing.T) {
		require.NoError(t, linearizeWithCutOffOwner(t).Err())
		rule.Break(rule.Margin)
		defer rule.Break(rule.None)
		err := linearizeWithCutOffOwner(t).Err()
		assert.ErrorContains(t, err, "a receives")
		t.Log(err)
	})
}

// linearizeWithCutOffOwner cuts one of two members off from Kafka while it has enough buffered messages
// to outlast its lease. It returns the result of the linearizability check.
func linearizeWithCutOffOwner(t *testing.T) *testutil.Linearity {
	r := newCheckedRun(t, newEnv(t, "t"))
	m1, m2 := r.marshaler("a"), r.marshaler("b")
	o := marshal.ConsumerOptions{CommitInterval: 20 * time.Millisecond}
	w1 := r.watch("a", r.consumer(m1, o, "t"), time.Millisecond)
	r.watch("b", r.consumer(m2, o, "t"), 100*time.Microsecond)
	waitForBalance(t, 4, m1, m2)
	r.produce("t", 4, 2000)
	eventually(t, "messages from both of the first member's partitions", func() bool {
		w1.mu.Lock()
		defer w1.mu.Unlock()
		return len(w1.seen) == 2
	})
	f := r.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Freeze})
	eventually(t, "the second member to own all partitions", func() bool { return claimCount(m2) == 4 })
	eventually(t, "the first member's lease to expire", func() bool { return !leaseValid(m1) })
	f.Remove()
	r.cancel()
	r.wg.Wait()
	logs, err := testutil.ReadHandoutLogs(r.dir)
	require.NoError(t, err)
	l := testutil.Linearize(testutil.Evidence{Logs: logs})
	t.Logf("%d operations, %s", l.Operations, l.Line())
	return l
}
