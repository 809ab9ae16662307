package audit

import (
	"errors"
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// FindingKind is the type of a finding.
type FindingKind uint8

// The kinds of findings; see the package comment.
const (
	TwoOwners FindingKind = iota + 1
	Regression
	Disagreement
	Foreign
)

func (k FindingKind) String() string {
	return [...]string{"", "two owners", "regression", "disagreement", "foreign"}[k]
}

// Finding is one problem with a record.
type Finding struct {
	Kind FindingKind
	Text string
}

func (f Finding) String() string { return f.Kind.String() + ": " + f.Text }

// Message is one message in the shard whose key is the group's name.
type Message struct {
	Record   *lease.Record // with offset and timestamp; its Kind is Foreign if it could not be decoded
	Value    []byte
	Original bool // it has the form of the original Marshal's text records
}

// Entry says what a message is and what it did.
type Entry struct {
	Kind     string // "join", "heartbeat", "claim" …
	Author   lease.InstanceID
	Client   string // the author's client ID, if known
	Text     string
	Judged   bool // it was applied to the world state; false if it precedes the base or follows a record of a newer version
	Effects  []string
	Changes  []Change // the effects in structured form, for every key
	Findings []Finding
}

// These limits keep memory bounded, whatever the length and contents of the log.
const (
	maxAuthors   = 1 << 16
	maxGrants    = 1 << 16
	maxAnnounced = 1 << 10
	// maxPlausibleSeqJump is the largest step between two seqs that is not reported. Heartbeats
	// that were never written leave gaps, but no instance stays in a group while a million of them
	// fail.
	maxPlausibleSeqJump = 1 << 20
)

// Audit replays one group's records from the coordination topic, and checks them. It is not safe
// for concurrent use.
type Audit struct {
	from     int64 // the first offset that is checked
	log      *history.Log
	outdated bool // a member wrote in a newer version, so the world state is no longer known
	events   []lease.Event
	takeover bool // the current record is a takeover
	entry    Entry

	authors   boundedMap[lease.InstanceID, member] // the instances that have joined
	grants    boundedMap[grant, struct{}]
	announced boundedMap[announcement, struct{}]
	reported  map[lease.Key]report
	snapshots history.Assembler
	token     int64 // the largest fencing token granted
}

// grant is a lease that was granted at some point.
type grant struct {
	key   lease.Key
	epoch int64
	owner lease.InstanceID
}

type announcement struct {
	author lease.InstanceID
	upto   int64
}

// member is an instance that has joined.
type member struct {
	client   string
	lastJoin int64 // offset of its latest Join
}

// report is the latest accepted progress of a partition, with its author.
type report struct {
	author  lease.InstanceID
	epoch   int64
	next    int64
	reached int64 // offset of the record that first reported this value of next
}

// New returns an Audit that starts at b, and takes ownership of b.World. If b is nil, records are
// described but not replayed.
func New(b *history.Base) *Audit {
	a := &Audit{
		authors:   newBoundedMap[lease.InstanceID, member](maxAuthors),
		grants:    newBoundedMap[grant, struct{}](maxGrants),
		announced: newBoundedMap[announcement, struct{}](maxAnnounced),
		reported:  map[lease.Key]report{},
	}
	if b == nil {
		return a
	}
	a.from, a.log = b.From, history.NewLog(*b)
	w := b.World
	for i := range w.Instances() {
		a.authors.add(i.ID, member{client: i.Client})
	}
	for k, l := range w.Leases() {
		a.grant(k, l)
	}
	return a
}

// World returns the world state replayed so far, or nil if there is no base.
func (a *Audit) World() *lease.World {
	if a.log == nil {
		return nil
	}
	return a.log.World()
}

// Take processes the group's next message. The entry is valid until the next call.
func (a *Audit) Take(m Message) *Entry {
	rec := m.Record
	a.entry = Entry{
		Kind: kindNames[rec.Kind], Author: author(rec),
		Judged:  a.log != nil && !a.outdated && rec.Offset >= a.from,
		Effects: a.entry.Effects[:0], Changes: a.entry.Changes[:0], Findings: a.entry.Findings[:0],
	}
	if rec.Kind == lease.KindJoin {
		a.entry.Client = rec.Join.Client
	}
	if m, ok := a.authors.find(a.entry.Author); ok {
		a.entry.Client = m.client
	}
	a.entry.Text = a.describe(m)
	if rec.Kind == lease.Foreign {
		a.addFinding(Foreign, "%s", a.entry.Text)
	}
	if a.entry.Judged {
		a.check(m)
	} else if rec.Kind == lease.KindJoin && rec.Seq == 1 {
		a.authors.add(rec.Instance, member{client: rec.Join.Client})
	}
	return &a.entry
}

// author returns the instance that a record names as its author, or zero.
func author(rec *lease.Record) lease.InstanceID {
	switch rec.Kind {
	case lease.KindSnapshot:
		return rec.Snapshot.Author
	case lease.Foreign, lease.KindBase, lease.KindProbe:
		return lease.InstanceID{}
	}
	return rec.Instance
}

func (a *Audit) addFinding(kind FindingKind, format string, args ...any) {
	a.entry.Findings = append(a.entry.Findings, Finding{kind, fmt.Sprintf(format, args...)})
}

// check applies a message, and adds its effects and findings to the entry.
func (a *Audit) check(m Message) {
	rec, w := m.Record, a.log.World()
	var seq uint64
	if in := w.Instance(rec.Instance); in != nil && in.Status == lease.Alive {
		seq = in.Seq
	}
	var outcome history.Outcome
	a.events, outcome = a.log.Take(rec, m.Value, a.events[:0])
	a.recordEvents()
	a.takeover = rec.Kind == lease.KindEvict && rec.Evict.Takeover
	a.entry.Effects = a.effects(a.entry.Effects)
	a.entry.Changes = a.changes(a.entry.Changes)
	a.addControl(rec)
	a.addDiscard(rec)
	if outcome == history.HashDiffers {
		a.addFinding(Disagreement, "the author has read a different history up to offset %d", rec.Heartbeat.P)
	}
	if outcome == history.Voided {
		a.addFinding(Disagreement, "the group continues without its records from offset %d on, which a wrong index has hidden", rec.Probe.Gap.From)
	}
	if rec.Kind == lease.KindSnapshot {
		a.checkSnapshot(rec, outcome)
	}
	jumps := seq > 0 && rec.Seq > seq && rec.Seq-seq > maxPlausibleSeqJump
	if jumps && rec.Kind != lease.Foreign {
		a.addFinding(Foreign, "seq jumps from %d to %d", seq, rec.Seq)
	}
	for i := range a.events {
		e := &a.events[i]
		switch {
		case e.Kind == lease.Newer:
			a.outdated = true
		case e.Kind == lease.Rebased:
			if first := w.TokenBase() + e.Offset; first < a.token {
				a.addFinding(Regression, "fencing tokens continue at %d, below the earlier token %d", first, a.token)
			}
		case e.Kind != lease.Ignored || jumps || rec.Kind == lease.Foreign:
		case e.Reason == lease.Malformed:
			a.checkMalformed(rec)
		case e.Reason == lease.AuthorUnknown:
			a.checkUnknownAuthor(rec)
		case e.Reason == lease.Behind:
			a.checkRegression(rec, e.Key)
		}
	}
	a.checkOwnership(rec)
}

// recordEvents remembers the facts that later records are checked against.
func (a *Audit) recordEvents() {
	w := a.log.World()
	for i := range a.events {
		e := &a.events[i]
		switch e.Kind {
		case lease.Joined, lease.Interested:
			a.authors.add(e.Instance, member{w.Instance(e.Instance).Client, e.Offset})
		case lease.Granted, lease.HandedOver, lease.TakenOver:
			a.grant(e.Key, lease.Lease{Instance: e.Instance, Epoch: e.Epoch})
		case lease.Sought:
			if e.Instance.IsZero() {
				break
			}
			if k, l, ok := w.Conflict(e.Key); ok { // for a partition, this may be the lease on its whole topic
				a.grant(k, l)
			}
		case lease.Progressed:
			r := report{e.Instance, e.Epoch, e.Next, e.Offset}
			if before, ok := a.reported[e.Key]; ok && before.next == e.Next {
				r.reached = before.reached
			}
			a.reported[e.Key] = r
		case lease.Announced:
			a.announced.add(announcement{e.Instance, e.Offset}, struct{}{})
		}
	}
}

func (a *Audit) grant(k lease.Key, l lease.Lease) {
	a.grants.add(grant{k, l.Epoch, l.Instance}, struct{}{})
	a.token = max(a.token, a.log.World().TokenBase()+l.Epoch)
}

// checkUnknownAuthor checks a record whose author is not in the world state. That is no finding if
// the author may have joined and ended earlier: long ago, before a Base, or before the part of the
// log that remains.
func (a *Audit) checkUnknownAuthor(rec *lease.Record) {
	_, joined := a.authors.find(rec.Instance)
	mayPredateBase := a.from > 0 && rec.Offset-a.from <= lease.EndedMemory
	if !joined && !mayPredateBase {
		a.addFinding(Foreign, "%s has never joined", rec.Instance)
	}
}

func (a *Audit) checkMalformed(rec *lease.Record) {
	if rec.Kind == lease.KindNewer {
		if _, joined := a.authors.find(rec.Instance); !joined {
			a.addFinding(Foreign, "%s, which has never joined, uses protocol version %d", rec.Instance, rec.Version)
		}
		return
	}
	a.addFinding(Foreign, "invalid field values")
}

// checkRegression checks progress that decreases within one epoch. That is no finding if the author
// has written a Join since it reached the stored offset. It may have unsubscribed and subscribed
// again, and restarted from the progress that it had read by then, which can be below what it had
// already written.
func (a *Audit) checkRegression(rec *lease.Record, k lease.Key) {
	m, _ := a.authors.find(rec.Instance)
	if r, ok := a.reported[k]; ok && r.reached < m.lastJoin {
		return
	}
	next, epoch := entryOf(rec, k)
	p, _ := a.log.World().Progress(k.Topic, k.Partition)
	a.addFinding(Regression, "%s goes back to %d under epoch %d, but the committed offset is %d", keyName(k), next, epoch, p.Next)
}

// checkOwnership checks an accepted record that had entries skipped as stale. It reports epochs
// that the author was never granted, and heartbeats that return to an older epoch.
func (a *Audit) checkOwnership(rec *lease.Record) {
	stale := false
	for i := range a.events {
		e := &a.events[i]
		stale = stale || e.Kind == lease.Ignored && (e.Reason == lease.NotHeld || e.Reason == lease.OldEpoch)
	}
	if !stale {
		return
	}
	for k, o := range entries(rec) {
		switch before := a.reported[k]; {
		case !a.granted(rec, k, o.epoch):
			a.addFinding(TwoOwners, "%s acts as the owner of %s under epoch %d, which it was never granted%s",
				a.name(rec.Instance), keyName(k), o.epoch, a.describeHolder(k))
		case rec.Kind == lease.KindHeartbeat && before.author == rec.Instance && o.epoch < before.epoch:
			a.addFinding(Regression, "%s goes back to epoch %d of %s, after reporting under epoch %d", a.name(rec.Instance), o.epoch, keyName(k), before.epoch)
		}
	}
}

// granted reports whether the author was granted k, or its whole topic, with that epoch. It also
// returns true if the epoch is too old to check.
func (a *Audit) granted(rec *lease.Record, k lease.Key, epoch int64) bool {
	if epoch >= rec.Offset {
		return false
	}
	if epoch < a.from || a.grants.full() && epoch <= a.grants.oldest().epoch {
		return true
	}
	_, own := a.grants.find(grant{k, epoch, rec.Instance})
	_, whole := a.grants.find(grant{lease.Key{Topic: k.Topic, Partition: lease.WholeTopic}, epoch, rec.Instance})
	return own || whole
}

// describeHolder says which instance actually holds a key.
func (a *Audit) describeHolder(k lease.Key) string {
	if held, l, ok := a.log.World().Conflict(k); ok {
		return fmt.Sprintf("; %s owns %s under epoch %d", a.name(l.Instance), keyName(held), l.Epoch)
	}
	return "; it has no owner"
}

// checkSnapshot checks one chunk of a snapshot.
func (a *Audit) checkSnapshot(rec *lease.Record, outcome history.Outcome) {
	s := &rec.Snapshot
	_, announced := a.announced.find(announcement{s.Author, s.Upto})
	_, _, complete, err := a.snapshots.Add(rec)
	switch {
	case complete && errors.Is(err, lease.ErrTwoOwners):
		a.addFinding(TwoOwners, "the snapshot of offset %d: %v", s.Upto, err)
	case !announced && s.Upto >= a.from:
		a.addFinding(Foreign, "a snapshot of offset %d that %s has not announced", s.Upto, a.name(s.Author))
	case outcome == history.SnapshotWrong:
		a.addFinding(Disagreement, "the snapshot of offset %d differs from the replayed world state", s.Upto)
	}
}
