package txn

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestCommitStepsRunInOrderUntilOneFails(t *testing.T) {
	steps := []Step{WriteOutputs, WriteCheckpoints, Heartbeat, Check, End, Committed}
	afterFailure := []Step{Aborted, Aborted, Aborted, Aborted, Unknown}
	for i, failed := range afterFailure {
		assert.False(t, steps[i].Over())
		assert.Equal(t, steps[i+1], steps[i].Next(true))
		assert.Equal(t, failed, steps[i].Next(false))
		assert.True(t, failed.Over())
	}
	assert.True(t, Committed.Over())
}

func TestOwnershipCheckRequiresARunningClaimWithTheCurrentLease(t *testing.T) {
	g, owner, key := newGroup(), lease.InstanceID{1}, lease.Key{Topic: "t"}
	g.join(owner)
	g.write(owner, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	epoch := g.world.Last()

	assert.True(t, Holds(g.world, Claim{key, owner, epoch}, true))
	assert.False(t, Holds(g.world, Claim{key, owner, epoch}, false), "the claim is no longer running")
	assert.False(t, Holds(g.world, Claim{key, owner, epoch - 1}, true), "an earlier lease")
	assert.False(t, Holds(g.world, Claim{key, lease.InstanceID{2}, epoch}, true), "another instance")
	assert.False(t, Holds(g.world, Claim{lease.Key{Topic: "free"}, owner, epoch}, true), "a free partition")
}

func TestTransactionCommitRateDependsOnGroupSize(t *testing.T) {
	const ms = time.Millisecond
	assert.Equal(t, Pace{Usual: 100 * ms, Urgent: 2 * ms}, PaceOf(1))
	assert.Equal(t, Pace{Usual: 400 * ms, Urgent: 400 * ms}, PaceOf(200))
	assert.Equal(t, Pace{Usual: 402 * ms, Urgent: 402 * ms, Crowded: true}, PaceOf(201))
}
