package history

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	maxRefreshers = 4                      // bounds the snapshots of a fleet that starts at once
	refreshTurn   = 500 * time.Millisecond // how much longer each refresher waits than the one before it
)

// refresh replaces an old base before retention removes it. The snapshot timer restarts in each process,
// so it never fires in a group whose members all run briefly. The first members to join after the base has
// aged therefore write a snapshot. The rendezvous order is of no use here, because it may start with
// members that crashed in an earlier run.
type refresh struct {
	dated     bool  // timestamp is set
	timestamp int64 // of the base, Unix ms
	stale     bool  // the base is older than snapshotAge, or may be

	queue    [maxRefreshers]lease.InstanceID // in the order of their Joins; zero once they have announced
	queued   int
	queuedAt int64 // the timestamp of the first of those Joins
	activeAt stamp // of that Join, or of a later announcement or chunk
}

// date takes the age of the base from the first record after it. If the base is the start of the shard,
// and other groups wrote there first, its age is unknown.
func (r *refresh) date(rec *lease.Record, from int64) {
	if !r.dated {
		*r = refresh{dated: true, timestamp: rec.Timestamp, stale: from == 0 && rec.Offset > 0}
	}
}

// joined applies a first Join.
func (r *refresh) joined(rec *lease.Record) {
	r.stale = r.stale || rec.Timestamp-r.timestamp > snapshotAge.Milliseconds()
	if !r.stale || !rec.Join.KeepsSurplus { // an earlier release would not take its turn
		return
	}
	if r.queued == 0 || rec.Timestamp-r.queuedAt > announcementTimeout.Milliseconds() {
		r.queued, r.queuedAt, r.activeAt = 0, rec.Timestamp, stamp{state: waiting}
	}
	if r.queued < maxRefreshers {
		r.queue[r.queued] = rec.Instance
		r.queued++
	}
}

// writing notes an announcement or a chunk. Its author has had its turn, and the others restart their wait.
func (r *refresh) writing(author lease.InstanceID) {
	if place := r.place(author); place >= 0 {
		r.queue[place] = lease.InstanceID{}
	}
	r.activeAt = stamp{state: waiting}
}

// place returns the index of an instance in the queue, or -1.
func (r *refresh) place(id lease.InstanceID) int { return slices.Index(r.queue[:r.queued], id) }

// RefreshAt reports whether an instance has to announce a snapshot because it joined when the base was
// old, and from when. Both times are on the caller's monotonic clock.
func (l *Log) RefreshAt(id lease.InstanceID, now time.Duration) (at time.Duration, queued bool) {
	r := &l.snapshots.refresh
	place := r.place(id)
	if place < 0 {
		return 0, false
	}
	return now - r.activeAt.read(now) + time.Duration(place)*refreshTurn, true
}
