package txn

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// Step is a stage of one transaction. Each begins only when those before it have been acknowledged, except that
// WriteCheckpoints may begin beside the end of WriteOutputs. Nobody sees outputs before End, so to other members a
// failure of those is like a timeout after WriteCheckpoints.
//
// If Check passes, the pending offsets precede the heartbeat, which precedes any later claim. The load
// of every later owner therefore waits for this transaction. If Check fails, it never commits.
type Step uint8

// The steps in their order, and then the three ends of a transaction.
const (
	WriteOutputs     Step = iota + 1 // AddPartitionsToTxn and Produce
	WriteCheckpoints                 // AddOffsetsToTxn and TxnOffsetCommit
	Heartbeat                        // begin a new record in the coordination topic, and read it back
	Check                            // every input must pass Holds
	End                              // EndTxn

	Committed
	Aborted // it will never commit; InitProducerId cleans up
	Unknown // InitProducerId settles it, and loading the checkpoints again tells how
)

// Over reports whether s is one of the ends.
func (s Step) Over() bool { return s >= Committed }

// Next returns what follows a step that has succeeded or failed. A step is never repeated.
func (s Step) Next(succeeded bool) Step {
	switch {
	case !succeeded && s == End && !rule.Broken(rule.Reload):
		return Unknown
	case !succeeded:
		return Aborted
	case s == WriteCheckpoints && rule.Broken(rule.TxnHeartbeat):
		return Check
	}
	return s + 1
}

// LoadWaits reports whether a load waits while a transaction has offsets pending for the partition. It
// is true unless that rule is broken on purpose.
func LoadWaits() bool { return !rule.Broken(rule.Stable) }

// Claim is the lease under which an input was loaded.
type Claim struct {
	Partition lease.Key
	Instance  lease.InstanceID
	Epoch     int64
}

// Holds reports whether a transaction may commit an input's checkpoint. running says that the partition
// has not ended in this process. The lease does not prove that, because a partition can restart and
// load again under the same epoch.
func Holds(w *lease.World, c Claim, running bool) bool {
	_, l, held := w.Owner(c.Partition.Topic, c.Partition.Partition)
	return running && held && l == lease.Lease{Instance: c.Instance, Epoch: c.Epoch} || rule.Broken(rule.TxnCheck)
}

const (
	// Timeout is the time after which the brokers abort a transaction.
	Timeout = 10 * time.Second
	// RefreshEvery is how often an idle checkpoint is committed again, so that Kafka does not expire it.
	RefreshEvery = time.Hour

	minInterval       = 100 * time.Millisecond
	intervalPerMember = 2 * time.Millisecond
	crowd             = 200
)

// Pace is how often a member starts a transaction. Each costs a heartbeat that every member reads, so a
// group starts at most 500 a second. That leaves as many again for its other records.
type Pace struct {
	Usual  time.Duration
	Urgent time.Duration // while a drain or a full partition waits
	// Crowded means that offsets should wait for the next heartbeat, and not cause one of their own.
	Crowded bool
}

// PaceOf returns the pace in a group with this many members.
func PaceOf(members int) Pace {
	urgent := time.Duration(max(members, 1)) * intervalPerMember
	return Pace{Usual: max(urgent, minInterval), Urgent: urgent, Crowded: members > crowd}
}
