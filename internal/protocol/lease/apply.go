package lease

import "github.com/kafka-marshal/marshal/internal/protocol/rule"

// Apply applies one record and appends its effects to events. It never fails or panics. Records
// must be passed in offset order; one that is out of order is ignored. Apply does not retain rec.
func (w *World) Apply(rec *Record, events []Event) []Event {
	a := applier{w: w, rec: rec, events: events}
	switch {
	case rec.Kind == KindProbe: // a Probe does not count as a record of the group
		return events
	case rec.Offset <= w.last:
		a.ignored(OldOffset)
		return a.events
	}
	switch rec.Kind {
	case KindSnapshot: // only advances w.last
	case KindBase:
		a.base()
	case KindNewer:
		a.newer()
	case KindJoin, KindHeartbeat, KindClaim, KindRelease, KindLeave, KindEvict, KindDirective:
		a.authored()
	default:
		a.ignored(Malformed)
	}
	clear(w.named)
	w.named = w.named[:0]
	w.last = rec.Offset
	w.forget()
	return a.events
}

// applier holds the state for applying one record.
type applier struct {
	w      *World
	rec    *Record
	author *instance
	events []Event
}

// event appends an event with the common fields set; the caller sets the others. The pointer is
// valid until the next event is appended.
func (a *applier) event(kind EventKind, instance InstanceID) *Event {
	a.events = append(a.events, Event{})
	e := &a.events[len(a.events)-1]
	e.Kind, e.Instance = kind, instance
	e.Offset, e.Seq, e.Author, e.Record = a.rec.Offset, a.rec.Seq, a.rec.Instance, a.rec.Kind
	return e
}

func (a *applier) keyEvent(kind EventKind, instance InstanceID, k Key, epoch int64) *Event {
	e := a.event(kind, instance)
	e.Key, e.Epoch = k, epoch
	return e
}

// ignored reports that the whole record had no effect.
func (a *applier) ignored(reason Reason) { a.event(Ignored, a.rec.Instance).Reason = reason }

// skipped reports that one entry of the record had no effect.
func (a *applier) skipped(k Key, reason Reason) {
	e := a.event(Ignored, a.rec.Instance)
	e.Key, e.Reason = k, reason
}

// authored applies a record that carries an instance and a seq, which is every kind except
// Snapshot, Base and Probe (§5).
func (a *applier) authored() {
	in := a.w.instances[a.rec.Instance]
	if rule.Broken(rule.JoinAfterEnd) && a.rec.Kind == KindJoin && a.rec.Seq == 1 && in != nil && in.Status == Ended {
		a.w.forgetEnded(in)
		in = nil
	}
	if reason := a.checkRecord(in); reason != NoReason {
		a.ignored(reason)
		return
	}
	first := in == nil
	if first || a.rec.Kind == KindJoin {
		if in = a.storeJoin(in); in == nil {
			a.ignored(TooMany)
			return
		}
	}
	a.author = in
	a.renew()
	switch a.rec.Kind {
	case KindJoin:
		a.join(first)
	case KindHeartbeat:
		a.heartbeat()
	case KindClaim:
		a.claim()
	case KindRelease:
		a.release()
	case KindLeave:
		a.leave()
	case KindEvict:
		a.evict()
	case KindDirective:
		a.directive()
	}
}

// checkRecord validates the record's author, values and seq, and returns the reason to ignore it,
// or NoReason. in is the author, or nil if the author is unknown.
func (a *applier) checkRecord(in *instance) Reason {
	rec := a.rec
	switch {
	case rec.Instance.IsZero():
		return Malformed
	case in == nil && (rec.Kind != KindJoin || rec.Seq != 1) && !rule.Broken(rule.FirstJoin):
		return AuthorUnknown
	case in == nil && rec.Kind == KindJoin && !rec.Join.TopicID.Same(a.w.topicID):
		return OtherTopic
	case in != nil && in.Status == Ended:
		return AuthorEnded
	case in != nil && in.Status == IsParked:
		return AuthorParked
	case malformed(rec):
		return Malformed
	case in != nil && rec.Seq <= in.Seq && !rule.Broken(rule.Seq):
		return Echo
	case in != nil && rec.Seq > in.Seq && rec.Seq-in.Seq > MaxSeqJump:
		return Malformed
	}
	return NoReason
}

// renew makes the record its author's latest renewal.
func (a *applier) renew() {
	in, w := a.author, a.w
	in.Seq = max(in.Seq, a.rec.Seq)
	in.Renewed = a.rec.Offset
	in.RenewedTime = a.rec.Timestamp
	if a.rec.Kind == KindHeartbeat {
		in.Load = a.rec.Heartbeat.Load
	}
	w.sumRenewal(in)
	if in.silentSum != 0 {
		replaceSum(&w.silentSum, &in.silentSum, 0)
	}
	a.event(Renewed, in.ID)
}

// newer handles a record in a wire version that this code cannot read. It is reported only if its
// author is alive. The record cannot be applied, so it does not renew the author.
func (a *applier) newer() {
	if in := a.w.instances[a.rec.Instance]; in == nil || in.Status != Alive {
		a.ignored(Malformed)
		return
	}
	a.event(Newer, a.rec.Instance)
}

// base restarts the group's history, provided that the Base's author had read every earlier record
// of the group (§7).
func (a *applier) base() {
	w, b := a.w, &a.rec.Base
	switch {
	case !validTokenBase(b.TokenBase):
		a.ignored(Malformed)
	case (b.Seen < w.last || b.Seen >= a.rec.Offset) && !rule.Broken(rule.BaseSeen):
		a.ignored(BaseNotEmpty)
	default:
		ended := w.ended
		w.clear()
		w.tokenBase = b.TokenBase
		if rule.Broken(rule.BaseForgets) {
			w.restoreEnded(ended)
		}
		a.event(Rebased, InstanceID{})
	}
}
