// Package audit decides whether a group's records are consistent with the protocol
// (docs/contributing/protocol.md §5, §7). It is the analysis behind `marshal log` and `marshal verify`. Read
// audit.go first.
//
// The input of an [Audit] is a base and the group's messages, in order. For each message it returns
// an [Entry] that says what the record is, what it did and what is wrong with it. [TakeMoves]
// derives the changes of ownership from a record, with their causes.
//
// A record that has no effect is rarely wrong: a retry appends a duplicate, an evicted owner has a
// heartbeat in flight, or a Seek overtakes a commit. A finding is something that Marshal cannot
// have written, even if records were delayed or never arrived:
//
//   - two owners: an instance acts as the owner of a key with an epoch that it was never granted,
//     or a snapshot gives a key to two instances;
//   - regression: a committed offset, an epoch or a fencing token decreases;
//   - disagreement: a snapshot, or the hash in a heartbeat, belongs to a different history;
//   - foreign: the record cannot be decoded, or no instance that joined wrote it.
//
// If the brokers lose acknowledged records (exception 2 in docs/contributing/protocol.md §9), the log is wrong
// although its writers were correct. That also produces findings, as it should.
package audit
