package hooks

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/sentinel"
)

// The claims of co-partitioned topics are resumed one after the other, in any order.
func TestCancelledDrainOfCoPartitionedClaimsCallsNoOnRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newConsumer(t, new(Registry), true)
		busy, idle := c.open("a", 0), c.open("b", 0)
		busy.Drain()
		idle.handOver()
		assert.True(t, busy.Resume())
		idle.expectNone()
		assert.True(t, idle.Resume())
		assert.Equal(t, []State{Open, Open}, []State{busy.State(), idle.State()})

		busy.Drain()
		idle.handOver()
		busy.Resume()
		assert.False(t, idle.Settled())
		idle.Settle(nil) // only this claim is handed over
		idle.expect(onRevoked)
	})
}

func TestResumedClaimWaitsForOnAssignedOfItsCoPartitionedClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newConsumer(t, new(Registry), true)
		busy, late := c.open("a", 0), c.open("b", 0)
		busy.Drain()
		late.Drain()
		late.Settle(func() bool { return false }) // its drain has timed out
		assert.True(t, busy.Resume())
		assert.False(t, late.Resume())
		assert.Equal(t, Hold, busy.State())
		late.expect(onRevoked).finish(nil)
		late.End(sentinel.ErrClaimLost, nil)
		c.open("b", 0)
		assert.Equal(t, Open, busy.State())
	})
}

// One of the co-partitioned topics may be re-created, or get a seek, while their partitions are being handed over.
func TestOnRevokedWaitsForTheHandlersOfALostCoPartitionedClaim(t *testing.T) {
	for _, returnsAfter := range []time.Duration{handlerGrace / 2, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			c := newConsumer(t, new(Registry), true)
			busy, idle := c.open("a", 0), c.open("b", 0)
			busy.Drain()
			idle.handOver()
			returnsAt := time.Now().Add(returnsAfter)
			busy.End(sentinel.ErrClaimLost, func() bool { return time.Now().Before(returnsAt) })
			time.Sleep(min(returnsAfter, handlerGrace) - time.Millisecond)
			idle.expectNone()
			time.Sleep(2 * pollEvery)
			busy.expect(onLost)
			idle.expect(onRevoked)
		})
	}
}
