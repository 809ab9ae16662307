package test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestRunCancelsAHandlerBeforeAnotherWorkerTakesItsKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := runEnv(t, "a")
		first := b.runWorker("a", quickCommits, marshal.RunOptions{CancelOnLeaseExpiry: true, MaxAttempts: 1}, nil)
		call := first.expect(0)[0]
		outage := b.Faults().Add(testutil.Fault{Client: "a", Do: testutil.Cut})
		defer outage.Remove()
		b.runWorker("b", quickCommits, marshal.RunOptions{}, nil).expect(0)
		awaitValue(t, call.ctx.Done(), "cancellation")
		assert.ErrorIs(t, context.Cause(call.ctx), marshal.ErrSuspended)
	})
}
