package diagnose

import (
	"cmp"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Values of Finding.Severity.
const (
	Error   = "error"   // lasts until an operator acts
	Warning = "warning" // may resolve itself
	Info    = "info"    // intended or harmless
)

// CompareSeverity returns a negative number if a is more severe than b.
func CompareSeverity(a, b string) int {
	order := []string{Error, Warning, Info}
	return cmp.Compare(slices.Index(order, a), slices.Index(order, b))
}

// Finding is something that keeps a partition or a member from making progress. A rule sets the facts that
// have led to it, and returns nil if it finds nothing.
type Finding struct {
	Code     Code
	Severity string
	Case     Case
	Action   Action

	Key    lease.Key // without a topic for a member or the group
	Offset int64     // where the partition is blocked, or lease.NoProgress
	Member *Member   // the member, or the partition's owner
	Peer   *Member   // another member that is involved

	Conditions Conditions // those that have led to it
	Example    *Condition // the one of them that stands for all
	Affected   Conditions // Conditions, and others that it accounts for
	Remarking  []*Member  // the owners whose remarks on their applications apply
	Forwarders bool       // it concerns only "marshal forward"

	Partition   Partition
	Backlog     *Backlog
	Topic       Topic
	Control     extension.Control // the pause or the drain
	Crashes     extension.Crashes
	Notice      string
	LetterTopic bool // the group has a dead-letter topic
}

// Case tells findings with one code apart, where their facts do not.
type Case uint8

// The cases.
const (
	Plain Case = iota

	// One message.
	Unwritten // its outputs are not written
	InDoubt   // it may only be waiting for a flush
	OneOfMany // see Condition.Common
	Unproven  // an outage may be the cause
	InBatch   // any message of its batch may be at fault

	// Several messages.
	PartlyDown    // others succeed
	Recovering    // nearly all have failed, and now some succeed
	Unavailable   // the handler has returned Unavailable
	AllHang       // none fails, and none is finished
	Misconfigured // a forwarder's requests are postponed until its flags or its service change

	// An idle member.
	AwaitsHandover // from Peer
	AboutToClaim
	NoTopic
	Reserved // for Peer
	Balanced // BalanceByLoad would gain nothing by a move
	TooSlow  // for BalanceByLoad
	NoMove
	Restarted // Peer is the member's previous process

	// A backlog.
	Queued        // some messages are postponed, and others wait for a free handler
	AtCapacity    // of a forwarder's service
	OnlyPartition // its owner has no other
	WholeTopics   // also leaves a member idle
	GreedyPeers   // does so too
)

// Action is the command that an operator should run next.
type Action struct {
	Verb   Verb
	Key    lease.Key
	Offset int64
}

// Verb says what an Action does.
type Verb uint8

// The verbs.
const (
	Peek Verb = iota + 1
	Skip
	SkipToDeadLetter
	Why
	Resume
	Undrain // the client ID of the finding's Control
	ListDeadLetters
	DeleteOffsets
)
