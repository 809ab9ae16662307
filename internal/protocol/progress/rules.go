package progress

import (
	"math"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Kind is a place where a group stores what it has done with a partition's messages.
//
// One rule holds for all kinds. Work is kept for as long as its offsets name the same records and no seek has
// asked for them again. The kinds differ in what they do without proof, which depends on what a mistake costs.
// Outputs that wait to be written are no kind: they end with the claim, as every seek and re-creation does.
type Kind uint8

// The kinds.
const (
	// Ranges are the finished ranges in the coordination topic. They are kept only with proof, because a wrong
	// range loses messages, and a missing one only repeats them.
	Ranges Kind = iota
	// Checkpoint is what transactions have committed. After an election it is kept unless disproved, because
	// a missing range repeats outputs.
	Checkpoint
	// Obstacles are the crash history and the operator's skips. They name messages that must not run as usual.
	Obstacles
)

// Applies reports whether work that was recorded for one topic ID holds for the topic as it is now.
func (k Kind) Applies(recorded, current lease.TopicID) bool {
	switch k {
	case Ranges:
		return recorded == current && !current.IsZero()
	case Obstacles: // they must also work with brokers that have no topic IDs
		return recorded.Same(current)
	}
	return recorded == current
}

// SurvivesSeek reports whether a Seek leaves the kind in place. Whoever seeks expects every message again. A
// restoring Seek only returns to the application's stored offset, so the same obstacles still lie ahead.
func (k Kind) SurvivesSeek(restoring bool) bool { return k == Obstacles && restoring }

// EpochEnd is a leader's response to OffsetForLeaderEpoch.
type EpochEnd struct {
	Asked  int32 // the leader's own epoch
	Epoch  int32 // the latest one that it knows, up to the one in question; -1 if it cannot tell
	Offset int64 // where that epoch ends, and records may have been replaced; math.MaxInt64 if it cannot tell
}

// noEnd is the EpochEnd that confirms and disproves nothing.
func noEnd(asked int32) EpochEnd { return EpochEnd{Asked: asked, Epoch: -1, Offset: math.MaxInt64} }

// Confirm returns what is left of s after an election, given where the leader epoch of s ends.
func (k Kind) Confirm(s Set, end EpochEnd) Set {
	if k == Ranges && end.Epoch != s.LeaderEpoch { // an earlier epoch may have other records at the same offsets
		s.Ranges = nil
	}
	s = s.Below(end.Offset)
	s.LeaderEpoch = end.Asked
	return s
}

// Mark is a place in the coordination topic. A checkpoint's author had read up to its mark, and so had
// obeyed every Seek up to there.
type Mark struct {
	TokenBase int64 // identifies the group's history
	Offset    int64
}

// MarkOf returns the place up to which w has been read.
func MarkOf(w *lease.World) Mark { return Mark{TokenBase: w.TokenBase(), Offset: w.Last()} }

// SeekMark says when a partition was last sought. The zero value means never.
type SeekMark struct {
	Offset int64 // no Seek of the partition is at a higher offset of the coordination topic
	Exact  bool  // there is one at Offset; otherwise the mark was lost, and there may be none
}

// Verdict says what a new owner does with the checkpoint that it has loaded.
type Verdict uint8

// The verdicts.
const (
	Use      Verdict = iota + 1 // start at its union with the usual start
	Obsolete                    // ignore it: a Seek came later, or the topic was re-created
	Unproven                    // ignore it and warn: a Seek may have come later
)

// Facts is what a new owner knows about a partition apart from its checkpoint.
type Facts struct {
	TopicID   lease.TopicID
	TokenBase int64 // of the group's present history
	Seek      SeekMark
	// Token is the highest fencing token that a Seek before Marshal's last ordinary commit to Kafka can have
	// had, or 0. Judge needs it only for a checkpoint of an earlier history, whose Seeks have left no other trace.
	Token int64
}

// Judge decides whether a checkpoint with this topic ID and mark applies. A Seek cannot remove a checkpoint,
// which is stored elsewhere. Ignoring it repeats outputs, but using it after a Seek would skip messages, so
// it is ignored when in doubt.
func Judge(topicID lease.TopicID, mark Mark, f Facts) Verdict {
	sameHistory := mark.TokenBase == f.TokenBase
	switch {
	case !Checkpoint.Applies(topicID, f.TopicID):
		return Obsolete
	case sameHistory && f.Seek.Offset <= mark.Offset:
		return Use
	case f.Seek.Exact:
		return Obsolete
	case !sameHistory && f.Seek.Offset == 0 && f.Token-mark.TokenBase <= mark.Offset:
		return Use
	}
	return Unproven
}
