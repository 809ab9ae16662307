package lease

// tokenShift leaves room between two token bases for the epochs of a log.
const tokenShift = 20

// ProposeTokenBase returns the token base for a Join or Base to propose (docs/contributing/protocol.md §3). wall
// is the author's wall clock and seen is the largest timestamp it has seen in the shard, both in
// Unix ms. The result is below MaxTokenBase whatever the shard contains. Otherwise one bad
// timestamp would make every Join malformed, and no process could join.
func ProposeTokenBase(wall, seen int64) int64 {
	return min(max(wall, min(seen, MaxTokenBase>>tokenShift)+1, 0), MaxTokenBase>>tokenShift-1) << tokenShift
}

// TokenBaseTime returns the time (Unix ms) at which a token base was proposed, which is when the group's history began.
func TokenBaseTime(base int64) int64 { return base >> tokenShift }
