package lease

// EventKind says what a record did to the world state.
type EventKind uint8

// The kinds of events. Event.Instance is the affected instance, unless stated otherwise.
const (
	Renewed    EventKind = iota + 1 // the record (Instance, Seq) was accepted and renewed its author
	Joined                          // a new instance joined
	Interested                      // a later Join replaced its subscriptions
	Left                            // it ended by its own Leave
	Parked                          // it wrote a Leave with keep, so its keys are reserved
	Evicted                         // By evicted Instance
	Granted                         // Instance now holds Key with Epoch; By is the parked holder of Key or of the first conflicting key, or zero
	Held                            // Instance claimed a key that it already holds; Epoch is unchanged
	Refused                         // a Claim of Key was refused for Reason; By is the holder
	Released                        // Key (Epoch) is free: Instance released it, ended, or lost it to a conflicting Claim of By
	HandedOver                      // a Release of By moved Key to Instance, with Epoch
	TakenOver                       // a takeover moved Key from By to Instance, with Epoch
	Progressed                      // Instance reported Next as the progress of Key, which is always a partition
	Marked                          // Instance is marked unfit for Key
	Unmarked                        // that mark was removed
	Sought                          // a Seek set the progress of Key to Next; see Event
	Rebased                         // a valid Base emptied the world state
	Announced                       // Instance announced a Snapshot of the world state as of this record
	Ignored                         // the record, or one entry (Key; for an Evict, the target Instance), had no effect, for Reason
	Newer                           // an alive author wrote in a newer wire version, so the reader must be upgraded
)

// Reason says why something was refused or ignored.
type Reason uint8

// The reasons.
const (
	NoReason      Reason = iota
	AuthorUnknown        // the author has not joined, and the record is not a Join with seq 1
	AuthorEnded          // the author had ended
	AuthorParked         // the author is parked
	OtherTopic           // the Join names a different ID for the coordination topic
	Echo                 // the seq is not above the author's last
	Malformed            // the record is foreign or unreadable, or has invalid values
	NotHeld              // the author does not hold the key
	OldEpoch             // the author holds the key with a different epoch
	Behind               // the progress is below the stored one
	OldTopic             // the entry's topic ID has been replaced
	HeldByOther          // the key, or a conflicting key, is held
	AtomicPartner        // another key of the same atomic Claim was refused
	NotSuccessor         // the named successor is not alive, or is the author
	TargetUnknown        // the Evict's target is unknown
	TargetEnded          // the Evict's target has already ended
	TargetSelf           // the Evict's target is its author
	RenewedSince         // the renewal that the Evict names is not the target's latest
	NoTakeover           // a condition for a takeover is not met
	BaseNotEmpty         // the Base's seen is below World.Last, or not below its own offset
	TooMany              // a limit in limits.go would be exceeded
	OldOffset            // the record's offset is not above the last one applied, so the log has changed
)

// Event is one effect of a record. Kind determines which fields are set.
//
// In a Sought event, Instance and Epoch are the owner and the new epoch of the lease that covers
// Key, or zero and NoEpoch if there is none. A Seek of a whole topic produces one event for the
// topic's key, which stands for all partitions, and one for each partition that has its own lease.
type Event struct {
	Kind     EventKind
	Reason   Reason
	Offset   int64 // of the record
	Seq      uint64
	Instance InstanceID
	By       InstanceID
	Author   InstanceID // of the record
	Record   Kind       // kind of the record
	Key      Key
	Epoch    int64
	Next     int64
}
