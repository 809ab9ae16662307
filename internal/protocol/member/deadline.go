package member

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// maxSent limits how many unresolved records we remember. Forgetting one is safe: its read-back
// then does not extend the lease deadline.
const maxSent = 128

// sentRecord is a record of ours that has not been read back.
type sentRecord struct {
	seq     uint64
	kind    lease.Kind
	started Now           // when it was created, which is no later than the first attempt to write it
	acked   time.Duration // Mono of the broker's acknowledgement; negative if there is none yet

	substitute bool // it is an empty heartbeat in place of a rejected one
}

// ownRecords tracks the records that we have written.
type ownRecords struct {
	seq       uint64
	sent      []sentRecord  // by ascending seq
	deadline  Now           // the lease deadline; zero before the first read-back
	roundTrip time.Duration // smoothed time from writing a record to reading it back
	readAt    time.Duration // Mono of the latest read-back
	anyRead   bool
	overdue   uint64        // the seq of an acknowledged record whose read-back is overdue, or 0
	reopenAt  time.Duration // Mono of the next Reopen while a read-back is overdue
	reopens   int           // how many Reopens this overdue record has caused
	maxSize   int           // records are split at this size
}

// write assigns a record its seq and start time in one step, adds it to the output, and returns the
// seq.
func (m *Member) write(rec lease.Record, now Now) uint64 {
	m.own.seq++
	rec.Instance = m.cfg.Instance
	rec.Seq = m.own.seq
	rec.Version = lease.WireVersion
	if rec.Seq > 1 {
		rec.Version = min(rec.Version, m.world().WireVersion())
	}
	if len(m.own.sent) == maxSent {
		m.own.sent = slices.Delete(m.own.sent, 0, 1)
	}
	m.own.sent = append(m.own.sent, sentRecord{seq: rec.Seq, kind: rec.Kind, started: m.withBootTime(now), acked: -1})
	m.out.Appends = append(m.out.Appends, Append{Record: rec})
	return rec.Seq
}

// withBootTime fills in the boot clock if it was not read, by extrapolating from the latest tick.
// If the machine has been suspended since that tick, the estimate is too early. A lease deadline
// derived from it is then too early as well, which is safe.
func (m *Member) withBootTime(now Now) Now {
	if now.Boot == 0 && m.lastTick.Boot != 0 {
		now.Boot = m.lastTick.Boot + now.Mono - m.lastTick.Mono
	}
	return now
}

// readBack handles a record of ours that the world state has accepted. It extends the lease
// deadline. Earlier records that have not been read back can no longer take effect.
func (m *Member) readBack(seq uint64, now Now) {
	known := false
	var rec sentRecord
	for len(m.own.sent) > 0 && m.own.sent[0].seq <= seq {
		if rec = m.own.sent[0]; rec.seq == seq {
			known = true
		}
		m.own.sent = m.own.sent[1:]
	}
	if known {
		m.extendDeadline(rec.started, now)
		m.measureRoundTrip(now.Mono - rec.started.Mono)
	}
	if m.own.overdue != 0 && seq >= m.own.overdue {
		m.own.overdue = 0
		m.claims.stale = true // write what was held back
	}
	m.addSilence(now.Mono)
	m.own.readAt, m.own.anyRead = now.Mono, true
	m.resolve(resolution{seq: seq})
}

// resolution says that one of our records was read back, or was rejected for good.
type resolution struct {
	seq     uint64
	refused bool
}

// outcome is what a resolution means for one record.
type outcome uint8

const (
	unresolved outcome = iota // not known yet, or there is no such record
	accepted                  // the world state accepted it
	noEffect                  // it will never be accepted
)

// of returns the outcome of the record with this seq, where 0 means no record. A record that was
// not read back before a later one will never be accepted, because the world state accepts only
// ascending seqs.
func (r resolution) of(seq uint64) outcome {
	switch {
	case seq == 0:
		return unresolved
	case seq == r.seq && !r.refused:
		return accepted
	case seq == r.seq, seq < r.seq && !r.refused:
		return noEffect
	}
	return unresolved
}

// resolve passes a resolution to each activity that may be waiting for a record.
func (m *Member) resolve(r resolution) {
	// Most activities visit all that they wait for. A Seek only shows them that earlier records had no effect, and
	// the last of a run of Seeks shows that too.
	if w := m.seeks.written; len(w) > 1 && w[0].seq == r.seq {
		m.resolveSeeks(r)
		return
	}
	m.resolveJoin(r)
	m.resolveProgress(r)
	m.resolveClaims(r)
	m.resolveReleases(r)
	m.resolveSeeks(r)
	m.resolveInterruptions(r)
	m.resolveLeave(r)
	m.resolveEvictions(r)
	m.resolveTakeOver(r)
}

// extendDeadline moves the lease deadline to one TTL, less a margin, after we began writing a
// renewal.
//
// It does nothing while the log may have changed. A process that was frozen while the brokers lost
// records could otherwise read its own heartbeat back from a log in which its keys belong to
// others.
func (m *Member) extendDeadline(started, now Now) {
	if m.shared.Log.Doubted() {
		return
	}
	if rule.Broken(rule.Started) {
		started = m.withBootTime(now)
	}
	if t := deadlineFrom(started, m.ttl()); t.Mono > m.own.deadline.Mono {
		m.own.deadline = t
	}
}

// deadlineFrom returns the lease deadline that follows from a renewal with this start time. Boot
// stays zero if that clock was not read.
func deadlineFrom(started Now, ttl time.Duration) Now {
	d := ttl - ttl/10
	switch {
	case rule.Broken(rule.NoMargin):
		d = ttl
	case rule.Broken(rule.Margin):
		d = ttl + ttl/10
	}
	t := Now{Mono: started.Mono + d, Wall: started.Wall + d}
	if started.Boot != 0 {
		t.Boot = started.Boot + d
	}
	return t
}

// measureRoundTrip adds a sample to the smoothed round trip. A record that waited out an outage
// says nothing about the usual round trip, so a sample is capped at one interval.
func (m *Member) measureRoundTrip(sample time.Duration) {
	sample = min(max(sample, 0), m.interval)
	if m.own.roundTrip == 0 {
		m.own.roundTrip = sample
	}
	m.own.roundTrip += (sample - m.own.roundTrip) / 8
}

// ttl returns our TTL from the world state, or the configured one before our Join has been read.
func (m *Member) ttl() time.Duration {
	if i := m.self(); i != nil {
		return i.TTL
	}
	return m.cfg.TTL
}

// LeaseDeadline returns the time until which the instance may deliver messages. The deadline has
// passed when any clock has reached it, including Boot if that was read. The zero value allows no
// delivery.
func (m *Member) LeaseDeadline() Now { return m.own.deadline }

// Seq returns the highest seq that we have used. A record in our name with a higher one is forged.
func (m *Member) Seq() uint64 { return max(m.own.seq, 1) } // a rejected first Join resets seq, but has used 1

// Acked reports that the broker has acknowledged our record with this seq.
func (m *Member) Acked(seq uint64, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	for i := range m.own.sent {
		if s := &m.own.sent[i]; s.seq == seq && s.acked < 0 {
			s.acked = m.now
		}
	}
	return m.advance(now)
}

// readBackDue returns when an acknowledged record becomes overdue. If one is overdue already, it
// returns when to reconnect the reader again.
func (m *Member) readBackDue() time.Duration {
	if m.own.overdue != 0 {
		return m.own.reopenAt
	}
	due := Never
	for _, s := range m.own.sent {
		if s.acked >= 0 {
			due = min(due, s.acked+m.ttl()/2)
		}
	}
	return due
}

// maxReopens is how often a member reconnects its reader, once per TTL, for an overdue record
// before it ends.
const maxReopens = 3

// checkReadBack detects a record that was acknowledged half a TTL ago and has not been read back.
// We then reconnect the reader and stop renewing until it is read, because renewals would keep keys
// that we may not deliver.
//
// If reconnecting does not help, the brokers may have lost the record. In a group with no other
// writer nothing would ever reveal that, so the member ends and its process rejoins.
func (m *Member) checkReadBack() {
	if m.now < m.readBackDue() {
		return
	}
	switch {
	case m.own.overdue != 0 && m.own.reopens == maxReopens && m.stage == joined:
		m.end("an acknowledged record could not be read from the coordination topic: the brokers are unreachable or have lost it")
		return
	case m.own.overdue == 0:
		m.own.reopens = 0
		i := slices.IndexFunc(m.own.sent, func(s sentRecord) bool { return s.acked >= 0 && m.now >= s.acked+m.ttl()/2 })
		m.own.overdue = m.own.sent[i].seq
		m.addNotice(Notice{Kind: ReadBackOverdue})
	}
	m.own.reopens = min(m.own.reopens+1, maxReopens)
	m.own.reopenAt = m.now + m.ttl()
	m.out.Reopen = true
}

// Rejected reports that the broker has refused our record with this seq for good, because it is too
// large. Its work is repeated in smaller records. A rejected heartbeat is followed immediately by
// one without positions. If that is rejected too, the next one waits until it is due.
func (m *Member) Rejected(seq uint64, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	rejected := m.dropRecord(seq)
	if rejected.kind != lease.Foreign {
		m.own.maxSize = max(m.own.maxSize/2, minRecordSize)
	}
	if rejected.kind == lease.KindHeartbeat && !rejected.substitute {
		now.Mono = m.now
		m.writeHeartbeat(nil, false, now)
		m.own.sent[len(m.own.sent)-1].substitute = true
	}
	return m.advance(now)
}

// dropRecord resolves a record that was not appended, or that the world state will never accept. It
// returns the record, whose kind is Foreign if we were not waiting for it. Unless it was a heartbeat,
// retries wait for one interval, so that a broker that rejects everything is not asked in a tight
// loop.
func (m *Member) dropRecord(seq uint64) sentRecord {
	i := slices.IndexFunc(m.own.sent, func(s sentRecord) bool { return s.seq == seq })
	if i < 0 {
		return sentRecord{kind: lease.Foreign}
	}
	dropped := m.own.sent[i]
	m.own.sent = slices.Delete(m.own.sent, i, i+1)
	m.resolve(resolution{seq: seq, refused: true})
	if dropped.kind != lease.KindHeartbeat {
		m.pending.retryAt = m.now + m.interval
	}
	return dropped
}

// minRecordSize is the smallest size at which records are split, however many are rejected.
const minRecordSize = 4 << 10
