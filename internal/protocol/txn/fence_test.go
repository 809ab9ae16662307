package txn

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// An eviction does not count if a Base record has since restarted the group's history.
func TestNewOwnerFencesThePreviousOwnerOnlyAfterAnEviction(t *testing.T) {
	former, newOwner, key := lease.InstanceID{1}, lease.InstanceID{2}, lease.Key{Topic: "t"}
	released := lease.Event{Kind: lease.Released, Record: lease.KindRelease, Instance: former, Key: key}
	evicted := lease.Event{Kind: lease.Released, Record: lease.KindEvict, Instance: former, Key: key}
	granted := lease.Event{Kind: lease.Granted, Instance: newOwner, Key: key}
	observe := func(events ...lease.Event) []lease.InstanceID { return new(Fences).Observe(events, newOwner) }

	assert.Equal(t, []lease.InstanceID{former}, observe(evicted, lease.Event{Kind: lease.Renewed}, granted))
	assert.Empty(t, observe(released, granted))
	assert.Empty(t, observe(evicted, lease.Event{Kind: lease.Rebased}, granted))
}
