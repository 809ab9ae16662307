package inspection

import (
	"bytes"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

const (
	maxExcerptBytes = 1 << 20
	entryOverhead   = 80 // the size of a coordlog.Entry
)

// An excerpt holds all of a group's records in a range of a shard. A replay applies the records that the
// search for its base has just read, and the excerpt saves the round trips for reading them again.
type excerpt struct {
	group    string
	from, to int64
	entries  []coordlog.Entry
	bytes    int
}

// add copies an entry, unless the excerpt has grown too large to be of use.
func (x *excerpt) add(e *coordlog.Entry) {
	if x.bytes += entryOverhead + len(e.Key) + len(e.Value); x.bytes > maxExcerptBytes {
		x.entries = nil
		return
	}
	own := *e
	own.Key, own.Value = bytes.Clone(e.Key), bytes.Clone(e.Value)
	x.entries = append(x.entries, own)
}

// covers reports whether the excerpt has a group's records from an offset on, as far as x.to.
func (x *excerpt) covers(group string, offset int64) bool {
	return x.group == group && x.from <= offset && offset < x.to && x.bytes <= maxExcerptBytes
}
