// Package rule names the protocol rules that can be broken on purpose, to show that the checkers
// notice: the simulator, the explorer, the fuzz test of Apply, or a unit test. Package mutants says
// which checker covers each rule. Read rule.go first.
//
// The code that implements a rule passes its [Rule] to [Broken], and misbehaves if the result is
// true. In a normal build Broken always returns false, so the compiler removes those branches. With
// -tags marshalbreak, [Break] selects one rule at a time (see broken.go).
package rule

// Rule is one rule of docs/contributing/protocol.md that can be broken on purpose.
type Rule uint8

// The rules. Each comment says what happens when the rule is broken.
const (
	None Rule = iota

	// Rules of the world state (package lease).

	FirstJoin      // any record, or a Join with any seq, creates an instance (§5.1)
	JoinAfterEnd   // a Join with seq 1 is accepted although its author has ended (§5.1)
	Seq            // a record whose seq is not above the last is applied (§5.2)
	TTLOnce        // a later Join changes the instance's TTL, and its author states a shorter one (§5 Join)
	TokenOnce      // each first Join sets the token base again (§3)
	Epoch          // progress is accepted whatever the entry's epoch (§5 Heartbeat)
	Holder         // progress is accepted from an instance that does not hold the key (§5 Heartbeat)
	ParkedClient   // a parked key is granted to any client ID (§5 Claim)
	LiveNamesake   // a key is granted although an alive instance with the same client ID holds it (§5 Claim)
	AtomicBefore   // each key of an atomic Claim is checked against the state before the record (§5 Claim)
	TopicConflict  // a whole topic and its partitions can be held at the same time (§1 key, §5 Claim)
	Successor      // a Release hands over to any known instance, even an ended one (§5 Release)
	ReleaseEpoch   // a Release or Leave applies whatever the epoch of its keys (§5 Release)
	ReleaseLowers  // a Release or Leave sets progress, even to a lower offset (§5 Release)
	CAS            // Evict does not compare the target's renewal (§5 Evict)
	TakeoverClient // a takeover ignores the target's client ID, and members challenge instances with any client ID (§5 Evict, §6)
	TakeoverOrder  // a takeover is attempted and accepted although the target renewed after the author's Join (§5 Evict, §6)
	EndedMemory    // a snapshot omits the ended instances (§5.6, §7)
	BaseSeen       // a Base is valid whatever its seen (§7)
	BaseForgets    // a Base keeps the ended instances (§7)

	// Rules of the extension state.

	SeekRanges // finished ranges survive a Seek (§8)
	SeekSkips  // a skip survives a Seek (§8)
	Checkpoint // a checkpoint leaves out the standing controls (§8)
	Drain      // a drained member acknowledges the drain and keeps its subscriptions (§8)

	// Rules of exactly-once output (packages txn and extension).

	TxnHeartbeat // a transaction ends without a new heartbeat, on the strength of the local lease (§8)
	TxnCheck     // a transaction ends although the claim of one of its inputs has ended (§8)
	Stable       // a load does not wait for pending offsets (§8)
	Reload       // a transaction whose EndTxn has failed counts as aborted (§8)
	SeekMark     // a Seek leaves no mark (§8)
	LostMark     // a lost seek mark counts as "never sought" (§8)

	// Rules of a joining process (packages history and search).

	BaseWait   // a process that finds no base writes one immediately (§7 a, b)
	SkipRecent // a joining process skips records of the last minute on an index's word (§7)
	ObeyGap    // a process that has applied the records in a valid gap carries on (§7)

	// Rules of one instance (package member).

	LogLive     // a peer's silence is measured by the reader's clock, not in log-live time (§6)
	Timestamps  // a peer's silence is measured by broker timestamps, not in log-live time (§6)
	OpenGap     // log-live time includes the time since the latest read-back (§6)
	EvictEarly  // a silent instance is evicted after 0.6 of its TTL (§6)
	OwnTTL      // silence is compared with the watcher's TTL, not the silent instance's (§1 TTL)
	Started     // the lease deadline counts from reading a renewal, not from starting to write it (§6)
	Attempt     // the lease deadline counts from the last attempt to write a renewal, not the first (§6)
	NoMargin    // the lease deadline is a whole TTL, with no margin for clock drift (§6)
	Margin      // the margin is added to the lease deadline instead of subtracted (§6)
	Trust       // delivery ignores the lease deadline (§6)
	Gate        // delivery ignores the lease in the world state (§6)
	ReleaseGate // delivery continues while a Release is being written (§6)
	Reconcile   // a started claim is not compared with the world state and the subscriptions again (§6)
	CompleteSet // a member delivers from a co-partitioned set that it holds in part (§8)

	// Rules of the reader of the coordination topic.

	EmptyFetch // an empty fetch response below the high watermark ends a replay of the coordination topic (§7)

	count
)

var names = [...]string{
	None:           "none",
	FirstJoin:      "firstjoin",
	JoinAfterEnd:   "joinafterend",
	Seq:            "seq",
	TTLOnce:        "ttlonce",
	TokenOnce:      "tokenonce",
	Epoch:          "epoch",
	Holder:         "holder",
	ParkedClient:   "parkedclient",
	LiveNamesake:   "livenamesake",
	AtomicBefore:   "atomicbefore",
	TopicConflict:  "topicconflict",
	Successor:      "successor",
	ReleaseEpoch:   "releaseepoch",
	ReleaseLowers:  "releaselowers",
	CAS:            "cas",
	TakeoverClient: "takeoverclient",
	TakeoverOrder:  "takeover",
	EndedMemory:    "endedmemory",
	BaseSeen:       "baseseen",
	BaseForgets:    "baseforgets",
	SeekRanges:     "seekranges",
	SeekSkips:      "seekskips",
	Checkpoint:     "checkpoint",
	Drain:          "drain",
	TxnHeartbeat:   "txnheartbeat",
	TxnCheck:       "txncheck",
	Stable:         "stable",
	Reload:         "reload",
	SeekMark:       "seekmark",
	LostMark:       "lostmark",
	BaseWait:       "basewait",
	SkipRecent:     "skiprecent",
	ObeyGap:        "obeygap",
	LogLive:        "loglive",
	Timestamps:     "timestamps",
	OpenGap:        "opengap",
	EvictEarly:     "evictearly",
	OwnTTL:         "ownttl",
	Started:        "started",
	Attempt:        "attempt",
	NoMargin:       "nomargin",
	Margin:         "margin",
	Trust:          "trust",
	Gate:           "gate",
	ReleaseGate:    "releasegate",
	Reconcile:      "reconcile",
	CompleteSet:    "completeset",
	EmptyFetch:     "emptyfetch",
}

func (r Rule) String() string { return names[r] }

// All returns every rule that can be broken.
func All() []Rule {
	all := make([]Rule, 0, count-1)
	for r := None + 1; r < count; r++ {
		all = append(all, r)
	}
	return all
}

// Parse returns the rule with the given name.
func Parse(name string) (Rule, bool) {
	for r, n := range names {
		if n == name {
			return Rule(r), true
		}
	}
	return None, false
}
