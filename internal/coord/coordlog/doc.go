// Package coordlog reads and queues the messages of the coordination topic. It does not interpret
// them, and knows nothing of groups.
//
// A [Reader] follows one shard, that is, one partition of the topic. All members must apply the
// same records in the same order, so it delivers every record or returns an error. A [Pacer] lets
// it poll less often while only heartbeats arrive, and a [Backlog] holds the records that arrive
// while a group's earlier records are being read. An [Outbox] holds a member's records until the
// broker acknowledges them. A [Decoder] turns an [Entry] into a record.
package coordlog
