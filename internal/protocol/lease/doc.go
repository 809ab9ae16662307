// Package lease decides who holds each key. It defines the world state that a group agrees on (its
// instances, their leases and each partition's progress) and how one record of the coordination
// topic changes it (docs/contributing/protocol.md §5). Read apply.go first.
//
// The input is a [Record]. The outputs are the updated [World] and the [Event] values that describe
// the change. The package has no clock, goroutine or broker connection: the offset of a record is
// its only notion of time. Processes that have applied the same records have identical world
// states.
//
//	Record --> World.Apply --> Events        what the record did, in order
//	              |
//	              +-- Instance, Lease, Owner, Progress, ...      the current state
//	              +-- Version                                    changes when the assignment may change
//	              +-- Digest, AppendBinary, ParseWorld, Clone    compare, store and copy the state
//
// Records are applied in join.go, progress.go (Heartbeat), claim.go, release.go (where a handover
// completes), end.go (Leave), evict.go (where an expired lease ends) and seek.go.
//
// # Instances
//
//	status    its own record                new status   other transitions
//	unknown   Join with seq 1               alive
//	alive     Join, Heartbeat, Claim,       alive        ended, by an Evict that names its latest renewal
//	          Release, Evict, Directive
//	alive     Leave                         ended
//	alive     Leave with keep               parked
//	parked    any: ignored                  parked       ended, by such an Evict (never by a takeover)
//	ended     any: ignored                  ended        unknown, after 65,536 offsets
//
// # Keys
//
// For a record at offset o with author a:
//
//	key is                 record                                    key becomes
//	free                   Claim                                     held by a, epoch o
//	held by a              Claim                                     unchanged
//	held by a, epoch e     Release naming e                          free, or held by the successor, epoch o
//	held by a              Leave                                     free; with keep: unchanged, a is parked
//	held by t              Evict of t                                free; takeover: held by a, epoch o
//	held by parked t       Claim, a and t share a client ID          held by a, epoch o
//	held by any instance   Seek (no epoch, or the key's)             held by the same owner, epoch o
//	in any state           a valid Base                              free, with no progress or last owner
//
// A whole topic conflicts with each of its partitions, so "free" and "held" above apply to a key
// together with the keys that conflict with it. No other record changes a key.
//
// # Progress
//
// Progress belongs to the partition, not to a lease, so it remains when the key is free. A
// Heartbeat, Release or Leave advances it if the author holds the partition (or its topic) with the
// epoch that the entry names. A Seek sets it to any value. An entry whose topic ID differs from the
// stored one means that the topic was re-created.
//
// # Limits
//
// Any client with write permission can write arbitrary data to the coordination topic. Apply
// therefore validates every record, allocates in proportion to its size, and keeps the world state
// within the limits in limits.go.
package lease
