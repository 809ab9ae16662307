package records

// Times passes the offset and the timestamp (Unix ms, negative for none) of the next record to each.
// It does the same for all later records only if the batch's newest timestamp is more than spread
// after that one. It does not move the cursor, and stops at a malformed record.
func (c *Cursor) Times(spread int64, each func(offset, ms int64)) {
	for at, left, first := c.at, c.left, true; left > 0; left-- {
		timeDelta, delta, _, end, ok := recordHead(c.records, at)
		if !ok {
			return
		}
		if at = end; c.base+delta < c.next {
			continue
		}
		ms := c.firstTime + timeDelta
		if c.appendTime {
			ms = c.maxTime
		}
		each(c.base+delta, ms)
		if first && c.maxTime-ms <= spread {
			return
		}
		first = false
	}
}

// Newest returns the batch's newest timestamp (Unix ms), which is negative if it has none.
func (c *Cursor) Newest() int64 { return c.maxTime }
