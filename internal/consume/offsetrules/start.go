// Package offsetrules decides where a partition starts, and defines the metadata that Marshal
// commits to Kafka. It does no I/O.
package offsetrules

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Facts is what a new owner knows about a partition.
type Facts struct {
	// From the coordination topic.
	Progress  int64            // the group's committed offset, or lease.NoProgress
	Sought    bool             // Progress comes from a Seek that is newer than Kafka's offset
	HasRanges bool             // offsets above Progress are recorded as finished
	Incumbent bool             // the Marshal group had the topic before any consumer group did
	Orphaned  bool             // its owner crashed while another worker of the topic ran; see Orphans
	Stray     *extension.Stray // what an earlier owner recorded, if anything

	// From Kafka's group coordinator.
	Origin      Origin
	Committed   int64
	LeaderEpoch int32 // committed with the offset; -1 if none
	Members     Members

	// CheckpointEnd is the offset after the highest one that a transaction's checkpoint covers, or 0.
	CheckpointEnd int64

	AtEnd bool // the start policy would start the partition at its end
}

// Members says whether members of a consumer group with the same group id consume the topic.
type Members uint8

// The values of Members.
const (
	NoMembers   Members = iota
	Rebalancing         // there are members, but Kafka does not reveal their topics at the moment
	Subscribed
)

// Action is what the owner does with a partition that it has claimed.
type Action uint8

// The actions.
const (
	Resume    Action = iota // deliver from Offset
	UsePolicy               // deliver from where ConsumerOptions.StartOffset says
	Adopt                   // the offset was reset: write a Seek to Offset, which restarts the claim
	StandBy                 // deliver nothing until the consumer group has left the topic
)

// Start is the result of Decide.
type Start struct {
	Action      Action
	Offset      int64 // of Resume and Adopt
	LeaderEpoch int32 // in which the partition is known to have reached Offset; -1 if unknown
	Ignored     bool  // Kafka has a stray client's offset, which was not used
}

// Decide says where a partition starts. When in doubt it redelivers rather than skips.
func Decide(f Facts) Start {
	s := Start{Action: Resume, Offset: f.Progress, LeaderEpoch: -1}
	known := f.Progress != lease.NoProgress
	switch {
	case f.StandsBy():
		s.Action = StandBy
	case f.Origin == Own:
		if !known || f.Committed == f.Progress {
			// Only our own epochs are used. Some clients commit a stale one, which looks like truncation.
			s.Offset, s.LeaderEpoch = f.Committed, f.LeaderEpoch
		}
	case f.HasRanges && f.Origin.External() && !f.Sought && f.Committed == f.Progress:
		s.Action = Adopt // the Seek clears the ranges before the evidence of the reset is overwritten
	case f.resetsCheckpoint():
		s.Action, s.Offset = Adopt, f.Committed // only a Seek makes the checkpoint obsolete
	case !f.Origin.External(), known && (f.Sought || f.Committed == f.Progress):
	case !known && f.Stray != nil && f.Committed == f.Stray.Offset:
		s.Offset = f.Committed // an earlier attempt chose this offset and could not overwrite the commit
	case known && f.Incumbent && f.Orphaned, f.isStray() && (known || !f.AtEnd):
		s.Ignored = true
	case known:
		s.Action, s.Offset = Adopt, f.Committed
	default:
		s.Offset = f.Committed
	}
	if s.Action == Resume && s.Offset == lease.NoProgress {
		s.Action = UsePolicy
	}
	return s
}

// StandsBy reports whether the topic is left to a consumer group, whatever Kafka's offset is.
func (f Facts) StandsBy() bool { return f.Members != NoMembers && !f.Incumbent }

// KeepsProgress reports whether the partition starts at Progress whatever another client commits, so that
// there is no need to wait for that client's transaction.
func (f Facts) KeepsProgress() bool {
	return f.Progress != lease.NoProgress && !f.StandsBy() && (f.Sought || f.Incumbent && f.Orphaned || f.Members != NoMembers)
}

// resetsCheckpoint reports whether a reset would otherwise be adopted without a Seek, although the
// checkpoint covers messages after it.
func (f Facts) resetsCheckpoint() bool {
	known := f.Progress != lease.NoProgress
	return f.Origin.External() && f.Committed < f.CheckpointEnd && !f.isStray() &&
		(!known || f.Committed == f.Progress && !f.Sought && !(f.Incumbent && f.Orphaned))
}

// isStray reports whether an external commit may be a stray client's and not a deliberate reset.
func (f Facts) isStray() bool {
	switch {
	case f.Members == Subscribed, f.Members == Rebalancing && f.Progress != lease.NoProgress:
		return true
	case f.Stray == nil:
		return false
	case f.Committed == f.Stray.Offset:
		return true
	case !f.Stray.Member:
		return false
	}
	// The stray member outlived the last owner, and may have committed again. It would not have moved
	// back. Kafka's reset tool commits no leader epoch, and going back skips nothing.
	reset := f.Committed < f.Stray.Offset || f.LeaderEpoch < 0 && f.Committed < f.Progress
	return !reset
}

// InitialPartitions infers how many partitions a topic had when the group first ran, from the
// origins of their committed offsets. StartLatest applies only to those. Marshal commits every
// partition that it starts; other clients commit only what they have read, which proves nothing.
func InitialPartitions(origins []Origin) int32 {
	switch {
	case slices.Contains(origins, DeletedTopic):
		return 0
	case slices.Contains(origins, Own), slices.Contains(origins, Mirrored):
		for origins[len(origins)-1] == None {
			origins = origins[:len(origins)-1]
		}
	}
	return int32(len(origins))
}
