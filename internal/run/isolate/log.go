package isolate

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Log is the group's state, as far as it has been read.
type Log struct {
	World *lease.World
	*extension.State
}

// current reports whether the claim's lease is the partition's current one.
func (l Log) current(c Claim) bool {
	_, held, owned := l.World.Owner(c.Key.Topic, c.Key.Partition)
	return owned && held.Epoch == c.Epoch
}
