package sim

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Table is the coverage table that "make sim" prints. It counts how often each fault, protocol branch,
// event and reason for rejecting a record has occurred. A row that stays at zero in a long run shows a
// hole in the simulation.
type Table struct {
	Count [rows]int64
}

// Add adds another table's counts.
func (t *Table) Add(o *Table) {
	for i := range t.Count {
		t.Count[i] += o.Count[i]
	}
}

// Zeros returns the names of the rows whose count is zero.
func (t *Table) Zeros() []string {
	var zeros []string
	for i, n := range t.Count {
		if n == 0 {
			zeros = append(zeros, rowName(i))
		}
	}
	return zeros
}

// Print writes the table with one row per line, and marks the zeros.
func (t *Table) Print(w io.Writer) error {
	for i, n := range t.Count {
		mark := ""
		if n == 0 {
			mark = "   <-- zero"
		}
		if _, err := fmt.Fprintf(w, "%-44s %12d%s\n", rowName(i), n, mark); err != nil {
			return err
		}
	}
	return nil
}

// branch is a case in the logic of packages member, policy and history. The simulator infers it from
// records, actions and notices.
type branch int

// These are the branches that the Table counts. branchNames describes them.
const (
	evictBranch branch = iota
	evictManyBranch
	takeoverBranch
	takeoverRefusedBranch
	clientInUseBranch
	claimFirstTurnBranch
	claimLaterTurnBranch
	claimGreedyBranch
	claimManyBranch
	balanceMoveBranch
	forcedMoveBranch
	wholeMoveBranch
	drainingMoveBranch
	releaseWithoutSuccessorBranch
	releaseRepeatedBranch
	resumeBranch
	parkBranch
	parkExpiredBranch
	reclaimParkedBranch
	unfitBranch
	unfitRetakenBranch
	overflowBranch
	pinnedBranch
	keptBranch
	seekHeldBranch
	seekFreeBranch
	seekWholeBranch
	foreignCommitBranch
	rangesBranch
	pausedBranch
	drainedBranch
	skippedBranch
	replayedBranch
	setsBranch
	reuniteBranch
	loadMoveBranch
	lostClaimBranch
	expiredBySuspensionBranch
	leaseExpiredBranch
	leaseResumedBranch
	wakeRefusedBranch
	readerReopenedBranch
	rejoinBranch
	rejoinByBaseBranch
	upgradeBranch
	splitBranch
	rejectedBranch
	abandonBranch
	flushBranch
	drainTimeoutBranch
	drainEndlessBranch
	rollingRestartBranch
	twoAnnouncedBranch
	twoWrittenBranch
	forgottenBranch
	resurrectedBranch
	resurrectedEvictedBranch
	snapshotStartBranch
	snapshotCheckedBranch
	originStartBranch
	baseStartBranch
	baseAfterHourBranch
	baseAfterSilenceBranch
	probeAnsweredBranch
	gapConfirmedBranch
	gapOvertakenBranch
	staleIndexBranch
	wrongIndexBranch
	voidedBranch
	hashDiffersBranch
	recheckSameBranch
	recheckOtherBranch
	rewoundBranch
	belowLogStartBranch
	worldDroppedBranch
	fastReclaimOverlapBranch
	branches
)

// branchNames holds the labels that "make sim" prints. Some of them use short terms, beside those
// explained at faultNames:
//   - "trust" is the validity of a lease, which ends at the lease deadline. A "hand-out" is a delivery.
//   - A "void record written anew" is a Release that had no effect and is repeated.
//   - A drain that "came to nothing" was cancelled.
//   - "the marked" is a member that has released the partition as unfit before.
//   - A "kept" key was left by a consumer that called Terminate(false).
//   - A "foreign commit" is an offset that another Kafka client committed.
//   - A "deaf" member cannot read its own records back, and reconnects its reader.
//   - "a" and "b" are the two rules that let a process write a Base (docs/contributing/protocol.md §7).
//   - A "second reading" rereads the coordination topic after a hash mismatch.
var branchNames = [branches]string{
	evictBranch: "evict", evictManyBranch: "evict of several at once", takeoverBranch: "takeover by a namesake",
	takeoverRefusedBranch: "takeover refused", clientInUseBranch: "client id in use reported",
	claimFirstTurnBranch: "claim by the first in turn", claimLaterTurnBranch: "claim by a later turn", claimGreedyBranch: "greedy claim",
	claimManyBranch: "claim of several keys", balanceMoveBranch: "balance move", forcedMoveBranch: "forced move", wholeMoveBranch: "move of a whole topic",
	drainingMoveBranch: "hand-over by a leaver", releaseWithoutSuccessorBranch: "release without successor", releaseRepeatedBranch: "void record written anew",
	resumeBranch: "drain came to nothing, resumed", parkBranch: "parked", parkExpiredBranch: "parked until evicted", reclaimParkedBranch: "parked keys reclaimed",
	unfitBranch: "unfit: given up", unfitRetakenBranch: "unfit: taken again by the marked", overflowBranch: "over the maximum", pinnedBranch: "pinned key held", keptBranch: "kept key held unread",
	seekHeldBranch: "seek of a held key", seekFreeBranch: "seek of a free key", seekWholeBranch: "seek under a whole topic", foreignCommitBranch: "seek to a foreign commit",
	rangesBranch: "finished range inherited",
	pausedBranch: "delivery held by a pause", drainedBranch: "drain acknowledged", skippedBranch: "message skipped", replayedBranch: "dead letter replayed",
	setsBranch: "co-partitioned delivery checked", reuniteBranch: "part of a set released", loadMoveBranch: "move by load",
	lostClaimBranch: "claim lost", expiredBySuspensionBranch: "suspension ends trust", leaseExpiredBranch: "trust ended under a claim", leaseResumedBranch: "trust came back, claim kept",
	wakeRefusedBranch: "hand-out refused at wake-up", readerReopenedBranch: "deaf: reopened", rejoinBranch: "rejoined after eviction", rejoinByBaseBranch: "rejoined after a base", upgradeBranch: "upgrade needed",
	splitBranch: "record split", rejectedBranch: "heartbeat too large", abandonBranch: "leave abandoned", flushBranch: "flush", drainTimeoutBranch: "drain timed out", drainEndlessBranch: "drain without end cut off", rollingRestartBranch: "rolling restart of all",
	twoAnnouncedBranch: "two snapshots announced at once", twoWrittenBranch: "two snapshots written at once", forgottenBranch: "record of a forgotten instance",
	resurrectedBranch: "forgotten instance there by its old join", resurrectedEvictedBranch: "and evicted again",
	snapshotStartBranch: "start from a snapshot", snapshotCheckedBranch: "snapshot checked by others", originStartBranch: "start from offset 0", baseStartBranch: "start from a base",
	baseAfterHourBranch: "base by a (an hour old log)", baseAfterSilenceBranch: "base by b (silence)", probeAnsweredBranch: "probe answered by a snapshot",
	gapConfirmedBranch: "gap confirmed", gapOvertakenBranch: "gap overtaken by another record", staleIndexBranch: "stale index hides records",
	wrongIndexBranch: "wrong index hides records", voidedBranch: "process has applied what a gap leaves out",
	hashDiffersBranch: "another hash met", recheckSameBranch: "second reading: the same", recheckOtherBranch: "second reading: another", rewoundBranch: "offset went back", belowLogStartBranch: "fell off the log's start",
	worldDroppedBranch: "world dropped", fastReclaimOverlapBranch: "overlap: exception 1 (namesake)",
}

// These constants give the first row of each section of the table: faults, branches, event kinds and reasons.
const (
	faultRows  = 0
	branchRows = faultRows + int(faultKinds)
	eventRows  = branchRows + int(branches)
	reasonRows = eventRows + int(lease.Newer)
	rows       = reasonRows + len(reasonNames)
)

// reasonNames names the reasons for which a record can be rejected or ignored. The name "echo" means a
// duplicate record, or one that a later record overtook. Two reasons are left out. AuthorForgotten is
// reserved and never occurs. TooMany needs thousands of members, so only the tests of package lease
// reach it.
var reasonNames = [...]string{
	"author unknown", "author ended", "author parked", "other topic", "echo", "malformed", "not held", "old epoch", "behind",
	"old topic", "held by other", "atomic partner", "not successor", "target unknown", "target ended", "target self",
	"renewed since", "no takeover", "base not empty",
}

var eventNames = [...]string{
	"renewed", "joined", "interested", "left", "parked", "evicted", "granted", "held", "refused", "released", "handed over", "taken over",
	"progressed", "marked", "unmarked", "sought", "rebased", "announced", "ignored", "newer",
}

func rowName(i int) string {
	switch {
	case i < branchRows:
		return "fault: " + faultNames[i]
	case i < eventRows:
		return "branch: " + branchNames[i-branchRows]
	case i < reasonRows:
		return "event: " + eventNames[i-eventRows]
	default:
		return "reason: " + reasonNames[i-reasonRows]
	}
}

func (t *Table) fault(k faultKind) { t.Count[faultRows+int(k)]++ }
func (t *Table) branch(b branch)   { t.Count[branchRows+int(b)]++ }

func (t *Table) event(e *lease.Event) {
	if k := int(e.Kind) - 1; k >= 0 && k < len(eventNames) {
		t.Count[eventRows+k]++
	}
	if r := int(e.Reason) - 1; r >= 0 && r < len(reasonNames) {
		t.Count[reasonRows+r]++
	}
}

// Downtimes lists the longest time for which each partition of each run could not be delivered. The run
// command also uses the type for the quantiles of other figures.
type Downtimes []int64 // in milliseconds

// Quantile returns the q-th quantile, or 0 if the list is empty.
func (s Downtimes) Quantile(q float64) int64 {
	if len(s) == 0 {
		return 0
	}
	sorted := slices.Clone(s)
	slices.Sort(sorted)
	return sorted[min(len(sorted)-1, int(q*float64(len(sorted))))]
}

// eventString formats an event for the trace.
func eventString(e *lease.Event) string {
	var b strings.Builder
	b.WriteString(eventNames[e.Kind-1])
	if e.Reason != lease.NoReason && int(e.Reason) <= len(reasonNames) {
		fmt.Fprintf(&b, " (%s)", reasonNames[e.Reason-1])
	}
	if e.Key.Topic != "" {
		fmt.Fprintf(&b, " %s", keyString(e.Key))
	}
	switch e.Kind {
	case lease.Granted, lease.HandedOver, lease.TakenOver, lease.Released, lease.Held:
		fmt.Fprintf(&b, " e%d", e.Epoch)
	case lease.Progressed, lease.Sought:
		fmt.Fprintf(&b, " -> %d", e.Next)
	}
	return b.String()
}

func keyString(k lease.Key) string {
	if k.Partition == lease.WholeTopic {
		return k.Topic + "/*"
	}
	return fmt.Sprintf("%s/%d", k.Topic, k.Partition)
}
