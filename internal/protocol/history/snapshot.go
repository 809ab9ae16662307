package history

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// These constants decide when a snapshot is due (docs/contributing/protocol.md §7) and how it is split.
const (
	snapshotRecords = 20_000           // one is due after this many records of the group,
	snapshotPerKey  = 4                // or this many per held key if that is more,
	snapshotReach   = 5                // or this many times as many records of the whole shard,
	snapshotAge     = 10 * time.Minute // or after this time
	// announcementTimeout is how long to wait for the next chunk of an announced snapshot before
	// another may be announced.
	announcementTimeout = 3 * time.Second
	chunkSize           = 480 << 10 // of the payload
	pieceSize           = 448 << 10 // of the checkpoint; with a chunk it stays below the 1 MiB record limit
	maxAnnouncements    = 16        // announcements that are remembered for comparison
)

// snapshots tracks which snapshots were announced, what they must contain, and when the next is
// due. Only snapshots with a checkpoint reset the timers.
type snapshots struct {
	chunks        assembler
	announcements []announcement // oldest first
	own           []lease.InstanceID
	ready         []lease.Record

	records int64 // number of the group's records since the base
	since   int64 // value of records when the latest complete snapshot was announced
	asked   bool  // a Probe requested a snapshot, or the base is partial
	doneAt  stamp // when the latest complete snapshot was read
	dueAt   stamp // when the next snapshot became due
	waitAt  stamp // when the snapshot that we are waiting for was announced, or last got a chunk

	from     int64 // the first offset that a reader of the newest base needs
	logStart int64
	refresh  refresh
}

// stamp is the local time of an event. Take is not given the time, so a stamp waits until the next
// call that is.
type stamp struct {
	state stampState
	at    time.Duration
}

type stampState uint8

const (
	unset stampState = iota
	waiting
	set
)

// read sets the stamp to now if it is waiting, and returns its age.
func (s *stamp) read(now time.Duration) time.Duration {
	if s.state == waiting {
		s.state, s.at = set, now
	}
	return now - s.at
}

// announcement describes what the snapshot announced at an offset must contain.
type announcement struct {
	offset  int64
	author  lease.InstanceID
	digest  uint64
	hash    uint64
	records int64
}

// Own registers id as an instance of this process. When it announces a snapshot, the Log builds
// that snapshot for TakeSnapshot.
func (l *Log) Own(id lease.InstanceID) {
	if !slices.Contains(l.snapshots.own, id) {
		l.snapshots.own = append(l.snapshots.own, id)
	}
}

// Disown reverses Own.
func (l *Log) Disown(id lease.InstanceID) {
	l.snapshots.own = slices.DeleteFunc(l.snapshots.own, func(o lease.InstanceID) bool { return o == id })
}

func (s *snapshots) probe(rec *lease.Record) { s.asked = s.asked || rec.Probe.WantsBase }

// announced records what a snapshot must contain, and builds it if its author is in this process.
func (s *snapshots) announced(rec *lease.Record, hash uint64, w *lease.World, ext *extension.State) {
	if len(s.announcements) == maxAnnouncements {
		s.announcements = slices.Delete(s.announcements, 0, 1)
	}
	s.announcements = append(s.announcements, announcement{rec.Offset, rec.Instance, w.Digest(), hash, s.records})
	s.writing(rec.Instance)
	if slices.Contains(s.own, rec.Instance) {
		s.ready = splitSnapshot(rec, w.TopicID(), appendPayload(nil, hash, w), ext.Checkpoint())
	}
}

// writing notes a sign that a snapshot is on its way, so that no other is announced for now.
func (s *snapshots) writing(author lease.InstanceID) {
	s.waitAt = stamp{state: waiting}
	s.refresh.writing(author)
}

// splitSnapshot returns the records of a snapshot. Old readers reject an empty chunk, so each
// record that the checkpoint needs gets at least a byte of the payload. The smallest payload allows
// for 20 MiB.
func splitSnapshot(rec *lease.Record, topicID lease.TopicID, payload []byte, checkpoint string) []lease.Record {
	count := max((len(payload)+chunkSize-1)/chunkSize, (len(checkpoint)+pieceSize-1)/pieceSize)
	records := make([]lease.Record, min(count, len(payload)))
	for i := range records {
		later := len(records) - 1 - i
		chunk, piece := min(chunkSize, len(payload)-later), max(len(checkpoint)-later*pieceSize, 0)
		records[i] = lease.Record{Kind: lease.KindSnapshot, Version: lease.WireVersion, Snapshot: lease.Snapshot{
			Upto: rec.Offset, Author: rec.Instance, TopicID: topicID,
			Index: uint32(i), Count: uint32(len(records)), Chunk: payload[:chunk:chunk], Extension: checkpoint[:piece],
		}}
		payload, checkpoint = payload[chunk:], checkpoint[piece:]
	}
	return records
}

func (s *snapshots) clone() snapshots {
	c := *s
	c.announcements, c.own, c.ready = slices.Clone(s.announcements), nil, nil
	c.chunks = s.chunks.clone()
	return c
}

// AppendTimes appends the snapshot timers, which do not follow from the records, so that the
// explorer can compare states. Times are relative to now, and those more than horizon ago are
// treated as equal.
func (l *Log) AppendTimes(b []byte, now, horizon time.Duration) []byte {
	stamps := []stamp{l.snapshots.doneAt, l.snapshots.dueAt, l.snapshots.waitAt}
	if r := &l.snapshots.refresh; r.queued > 0 {
		stamps = append(stamps, r.activeAt)
	}
	for _, s := range stamps {
		b = append(b, byte(s.state))
		if s.state == set {
			b = binary.LittleEndian.AppendUint64(b, uint64(max(s.at-now, -horizon)))
		}
	}
	return b
}

// TakeSnapshot returns the records of the latest snapshot that an instance of this process
// announced, and forgets them. Each is below the record size limit. Snapshot records have no seq.
func (l *Log) TakeSnapshot() []lease.Record {
	records := l.snapshots.ready
	l.snapshots.ready = nil
	return records
}

// chunk processes one chunk. It returns false if that completes a snapshot that differs from our
// world state at its upto. Such a snapshot still resets the timers: if we are the ones who are
// wrong, announcing another with every heartbeat would not help.
func (s *snapshots) chunk(rec *lease.Record) bool {
	i := slices.IndexFunc(s.announcements, func(n announcement) bool {
		return n.offset == rec.Snapshot.Upto && n.author == rec.Snapshot.Author
	})
	if i < 0 {
		return true // nothing to compare with: never announced, already compared, or announced before our base
	}
	payload, checkpoint, complete := s.chunks.add(rec)
	if !complete {
		s.writing(rec.Snapshot.Author)
		return true
	}
	n := s.announcements[i]
	if extension.HasControls(checkpoint) {
		s.announcements = slices.Delete(s.announcements, 0, i+1)
		s.since, s.asked = n.records, false
		s.doneAt, s.dueAt, s.waitAt = stamp{state: waiting}, stamp{}, stamp{}
		s.from, s.refresh = n.offset+1, refresh{dated: true, timestamp: rec.Timestamp}
	} else if s.announcements = slices.Delete(s.announcements, i, i+1); i == len(s.announcements) {
		s.waitAt = stamp{}
	}
	hash, w, err := parsePayload(payload)
	return err == nil && hash == n.hash && w.Digest() == n.digest
}

// rebase forgets what was announced before a valid Base.
func (s *snapshots) rebase() {
	s.announcements, s.ready, s.asked = s.announcements[:0], nil, false
	s.since, s.chunks, s.refresh = s.records, assembler{}, refresh{}
	s.doneAt, s.dueAt, s.waitAt = stamp{state: waiting}, stamp{}, stamp{}
}

// Truncated notes the offset at which the shard now starts.
func (l *Log) Truncated(start int64) { l.snapshots.logStart = start }

// Checkpointed reports whether the standing operator controls, if any, are in a recent snapshot, and
// the last discard is in a snapshot. If not, they depend on older records that retention may remove,
// and a snapshot is due.
func (l *Log) Checkpointed() bool {
	controls, s := l.extension.Controls(), &l.snapshots
	if discard := l.extension.Replays().LatestDiscard(); discard > 0 && discard >= s.from {
		return false
	}
	return controls.Empty() || controls.Latest() < s.from && s.logStart <= s.from && !s.refresh.stale
}

// SnapshotDue reports whether a member should announce a snapshot now: because of the number of
// records or the time since the last one, because one was requested, or because Checkpointed is
// false. now is the caller's monotonic clock. It returns false for announcementTimeout after the
// announcement or a chunk of a snapshot that is still incomplete.
func (l *Log) SnapshotDue(now time.Duration) bool {
	s := &l.snapshots
	if !l.periodOver(now) && !s.asked && l.Checkpointed() {
		return false
	}
	if s.dueAt.state == unset {
		s.dueAt.state = waiting
	}
	s.dueAt.read(now)
	return s.waitAt.state == unset || s.waitAt.read(now) >= announcementTimeout
}

// periodOver reports whether a snapshot is due because of the time or the records since the last one.
func (l *Log) periodOver(now time.Duration) bool {
	s := &l.snapshots
	if s.doneAt.state == unset {
		s.doneAt.state = waiting // the age of the base is unknown, so count from now
	}
	limit := max(snapshotRecords, snapshotPerKey*l.keys())
	return s.doneAt.read(now) >= snapshotAge || s.records-s.since >= limit || l.taken-s.from >= snapshotReach*limit
}

// SnapshotIsPeriodic reports whether a snapshot that is announced now is the regular one of a running
// group. Any other may come before the owners have started their partitions.
func (l *Log) SnapshotIsPeriodic(now time.Duration) bool {
	return l.periodOver(now) && !l.snapshots.refresh.stale
}

// SnapshotOverdue returns the number of heartbeat intervals for which a snapshot has been due, or
// -1 if none is due. The member at index k in the rendezvous order announces one when the result is
// at least k.
func (l *Log) SnapshotOverdue(now, interval time.Duration) int {
	if !l.SnapshotDue(now) {
		return -1
	}
	return int(l.snapshots.dueAt.read(now) / max(interval, 1))
}

// keys returns the number of keys that are held in the group.
func (l *Log) keys() int64 {
	var n int64
	for in := range l.world.Instances() {
		n += int64(l.world.HeldCount(in.ID))
	}
	return n
}
