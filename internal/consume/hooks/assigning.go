package hooks

import (
	"context"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Assigning reports whether a call with ctx is part of a partition's OnAssigned. That includes the hook of
// its whole topic and those of its co-partitioned set. A call from any other hook is not. If the caller is
// unknown, as on a goroutine that the hook has started with another context, it counts while such a hook is
// running. Assigning is false for nil.
func (m *Manager) Assigning(ctx context.Context, partition lease.Key) bool {
	if m == nil {
		return false
	}
	caller := m.registry.claimOf(ctx)
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	if caller != nil {
		return caller.m == m && caller.assigns(partition)
	}
	for c := range m.claims {
		if c.assigns(partition) {
			return true
		}
	}
	return false
}

// AssignedKey returns the partition or topic whose OnAssigned makes a call with ctx. Unlike Assigning, it does
// not count an unknown caller. It is false for nil.
func (m *Manager) AssignedKey(ctx context.Context) (key lease.Key, ok bool) {
	if m == nil {
		return key, false
	}
	caller := m.registry.claimOf(ctx)
	if caller == nil || caller.m != m {
		return key, false
	}
	m.registry.mu.Lock()
	defer m.registry.mu.Unlock()
	return caller.key, caller.assigns(caller.key)
}

// assigns reports whether c's OnAssigned is running and loads the partition's state.
func (c *Claim) assigns(partition lease.Key) bool {
	if c.call == nil || c.call.hook != onAssigned {
		return false
	}
	if c.key.Partition == lease.WholeTopic {
		return c.key.Topic == partition.Topic
	}
	return c.key == partition || c.m.config.CoPartition && c.key.Partition == partition.Partition
}
