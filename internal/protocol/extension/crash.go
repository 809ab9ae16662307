package extension

import (
	"maps"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/window"
)

const (
	maxCrashEntries = 4096 // partitions with a history
	maxBlames       = 4096 // of all partitions together
	maxCrashCount   = 1 << 20

	// crashMemory is how long a history lasts that nobody acts on, as on an idle partition.
	crashMemory = time.Hour
)

// Crashes is the history of a partition whose owners were evicted. An eviction is all that the group
// sees of a crash.
type Crashes struct {
	TopicID  lease.TopicID
	Next     int64        // the committed offset, or lease.NoProgress
	At       int64        // the broker's timestamp of the last crash or report, in Unix ms
	Count    int          // crashes in a row that no message was blamed for
	Suspects window.Range // the offsets that may have been running at such a crash
	Blames   []Blame      // oldest first; shared, so never changed in place
	Reach    Reach        // zero unless a restoring Seek has kept the history

	Author lease.InstanceID // of Report; zero if the current owner has written none
	Report CrashReport
}

// Blame says that the owner with this epoch was evicted while the message at Offset ran alone.
type Blame struct{ Offset, Epoch int64 }

// CrashReport is an owner's announcement of what it may run in a partition with a history. Any report
// also retracts the Blame of its epoch, because it shows that the owner has survived.
type CrashReport struct {
	Partition int32
	Epoch     int64
	Serial    int64        // tells the reports of one epoch apart
	Running   window.Range // no handler runs for an offset outside it
	Alone     bool         // the owner runs the message at Offset and no other, in any partition
	Offset    int64
	Done      bool // the owner has got past the crashes
}

// Crashes returns the history of a partition, if it has one.
func (s *State) Crashes(k lease.Key) (Crashes, bool) {
	c, ok := s.crashes.entries[k]
	return c, ok
}

// CrashesFull reports whether there is no room for the history of another partition.
func (s *State) CrashesFull() bool { return len(s.crashes.entries) >= maxCrashEntries }

// crashTable holds the histories. Its maps are nil while they are empty.
type crashTable struct {
	entries map[lease.Key]Crashes
	parked  map[lease.InstanceID]bool // their eviction is no crash; Restore takes them from the world state
	passed  []passedBlame             // oldest first; never modified
}

func (t *crashTable) clone() crashTable {
	return crashTable{entries: maps.Clone(t.entries), parked: maps.Clone(t.parked), passed: t.passed}
}

// set stores a history if it fits, or removes it if nothing is left of it.
func (t *crashTable) set(k lease.Key, c Crashes) {
	if len(c.Blames) == 0 {
		c.Blames = nil
	}
	switch _, known := t.entries[k]; {
	case c.Count == 0 && c.Blames == nil && c.Author.IsZero():
		delete(t.entries, k)
		if len(t.entries) == 0 {
			t.entries = nil
		}
	case t.entries == nil:
		t.entries = map[lease.Key]Crashes{k: c}
	case known || len(t.entries) < maxCrashEntries:
		t.entries[k] = c
	}
}

// get returns the history of a partition, or an empty one.
func (t *crashTable) get(w *lease.World, k lease.Key) Crashes {
	if c, ok := t.entries[k]; ok {
		return c
	}
	if p, ok := w.Progress(k.Topic, k.Partition); ok {
		return Crashes{TopicID: p.TopicID, Next: p.Next}
	}
	return Crashes{Next: lease.NoProgress}
}

func (t *crashTable) park(id lease.InstanceID) {
	if t.parked == nil {
		t.parked = map[lease.InstanceID]bool{}
	}
	t.parked[id] = true
}

// apply updates the table with a record and its events.
func (t *crashTable) apply(w *lease.World, rec *lease.Record, events []lease.Event) {
	leasesChanged := false
	for i := range events {
		switch e := &events[i]; e.Kind {
		case lease.Renewed:
			if rec.Kind == lease.KindDirective && rec.Directive.Kind == ReportCrashes {
				for _, r := range DecodeCrashReports(rec.Directive.Body) {
					t.report(w, rec, r)
				}
			}
		case lease.Progressed:
			if t.entries != nil {
				t.progress(w, e)
			}
		case lease.Evicted:
			if !t.parked[e.Instance] {
				t.crash(w, e.Instance, events[i+1:], rec.Timestamp)
			} else {
				delete(t.parked, e.Instance)
				if len(t.parked) == 0 {
					t.parked = nil
				}
			}
		case lease.Parked:
			t.park(e.Instance)
			leasesChanged = true
		case lease.Released, lease.HandedOver, lease.TakenOver:
			leasesChanged = true
		case lease.Sought:
			t.forget(e.Key)
			leasesChanged = true
		case lease.Announced:
			t.expire(w, rec)
		}
	}
	if leasesChanged {
		t.dropStaleReports(w)
	}
}

// report applies one entry of a ReportCrashes directive.
func (t *crashTable) report(w *lease.World, rec *lease.Record, r CrashReport) {
	k, topicID := lease.Key{Topic: rec.Directive.Key.Topic, Partition: r.Partition}, rec.Directive.TopicID
	c := t.get(w, k)
	c.dropBlames(func(b Blame) bool { return b.Epoch == r.Epoch })
	if holdsLease(w, k, rec.Instance, r.Epoch) {
		if !progress.Obstacles.Applies(c.TopicID, topicID) {
			c = Crashes{Next: lease.NoProgress}
		}
		if !topicID.IsZero() {
			c.TopicID = topicID
		}
		if c.Author, c.Report, c.At, c.Count = rec.Instance, r, crashTime(rec.Timestamp), max(c.Count, 1); r.Done {
			c.acquit()
			c.dropBlames(func(b Blame) bool { return b.Offset < c.Next })
		}
	}
	t.set(k, c)
}

func holdsLease(w *lease.World, k lease.Key, id lease.InstanceID, epoch int64) bool {
	_, l, owned := w.Owner(k.Topic, k.Partition)
	return owned && l == lease.Lease{Instance: id, Epoch: epoch} && w.Instance(id).Status == lease.Alive
}

// acquit ends the series of crashes. Blames remain, because their messages may be unfinished.
func (c *Crashes) acquit() {
	c.Count, c.Suspects, c.Author, c.Report = 0, window.Range{}, lease.InstanceID{}, CrashReport{}
	c.Reach = Reach{}
}

func (c *Crashes) dropBlames(drop func(Blame) bool) {
	if slices.ContainsFunc(c.Blames, drop) {
		c.Blames = slices.DeleteFunc(slices.Clone(c.Blames), drop)
	}
}

// progress applies a committed offset. One that is higher than any before ends the series of crashes, unless
// the owner writes reports: it then says itself when it is done.
func (t *crashTable) progress(w *lease.World, e *lease.Event) {
	c, ok := t.entries[e.Key]
	if !ok {
		return
	}
	p, _ := w.Progress(e.Key.Topic, e.Key.Partition)
	if !progress.Obstacles.Applies(c.TopicID, p.TopicID) {
		t.set(e.Key, Crashes{})
		return
	}
	if c.Next != lease.NoProgress && e.Next > max(c.Next, c.Reach.Committed) && c.Author.IsZero() {
		c.acquit()
	}
	t.pass(e.Key, &c, e.Next)
	if !p.TopicID.IsZero() {
		c.TopicID = p.TopicID
	}
	t.set(e.Key, c)
}

// replayed applies a change to the dead-letter replay requests of a partition. Progress has usually
// passed their offsets, so a message loses its blames when a new request names it and when its
// replay is done.
func (t *crashTable) replayed(k lease.Key, before, after []*ReplayRequest) {
	c := t.entries[k]
	if c.Blames == nil {
		return
	}
	for _, q := range after {
		if q.Key != k || !progress.Obstacles.Applies(c.TopicID, q.TopicID) {
			continue
		}
		old := slices.IndexFunc(before, func(b *ReplayRequest) bool { return b.ID == q.ID })
		for i, outcome := range q.Outcomes {
			if old < 0 && outcome == ReplayPending || old >= 0 && outcome.Done() && before[old].Outcomes[i] == ReplayPending {
				c.dropBlames(func(b Blame) bool { return b.Offset == q.Entries[i].Offset })
			}
		}
	}
	t.set(k, c)
}

// crash applies the eviction of a member that was running. The events that follow name its keys.
func (t *crashTable) crash(w *lease.World, id lease.InstanceID, following []lease.Event, at int64) {
	var alone []lease.Key
	blames := 0
	for k, c := range t.entries {
		if blames += len(c.Blames); c.Author == id && c.Report.Alone {
			alone = append(alone, k)
		}
	}
	if len(alone) == 1 { // with more, the member had several consumers, and no message was alone
		c := t.entries[alone[0]]
		c.Blames, c.At = append(slices.Clone(c.Blames), Blame{c.Report.Offset, c.Report.Epoch}), crashTime(at)
		if blames >= maxBlames {
			c.Blames = c.Blames[1:]
		}
		t.set(alone[0], c)
		return
	}
	for _, k := range evictedPartitions(w, following) {
		c := t.get(w, k)
		c.Count, c.At = min(c.Count+1, maxCrashCount), crashTime(at)
		if c.Report.Running != (window.Range{}) {
			c.Suspects = c.Report.Running
		}
		t.set(k, c)
	}
}

// evictedPartitions returns the partitions of an evicted member, given the events that follow its eviction.
func evictedPartitions(w *lease.World, following []lease.Event) (keys []lease.Key) {
	for _, e := range following {
		if e.Kind == lease.Evicted {
			break
		}
		if e.Kind == lease.Released || e.Kind == lease.TakenOver {
			keys = append(keys, coveredPartitions(w, e.Key)...)
		}
	}
	return keys
}

// coveredPartitions returns the known partitions that a lease on k covers, as far as the table could hold them.
func coveredPartitions(w *lease.World, k lease.Key) (keys []lease.Key) {
	if k.Partition != lease.WholeTopic {
		return []lease.Key{k}
	}
	for k.Partition = 0; k.Partition < maxCrashEntries; k.Partition++ {
		if _, known := w.Progress(k.Topic, k.Partition); !known && k.Partition >= w.Partitions(k.Topic) {
			break
		}
		keys = append(keys, k)
	}
	return keys
}

// forget drops the history of a partition or of a whole topic.
func (t *crashTable) forget(scope lease.Key) {
	for k := range t.entries {
		if inScope(k, scope) {
			t.set(k, Crashes{})
		}
	}
	takeMatching(&t.passed, func(b passedBlame) bool { return inScope(b.key, scope) })
}

// dropStaleReports drops the reports whose lease has ended, so that a handover blames no message.
func (t *crashTable) dropStaleReports(w *lease.World) {
	for k, c := range t.entries {
		if !c.Author.IsZero() && !holdsLease(w, k, c.Author, c.Report.Epoch) {
			c.Author, c.Report = lease.InstanceID{}, CrashReport{}
			t.set(k, c)
		}
	}
}

// expire drops old histories when a snapshot is announced. It drops all if the snapshot will lack them,
// to agree with the readers that start from it.
func (t *crashTable) expire(w *lease.World, rec *lease.Record) {
	if w.Instance(rec.Instance).MaxVersion < levelCrashes {
		t.entries = nil
	}
	if rec.Heartbeat.KeepsCrashes {
		return
	}
	for k, c := range t.entries {
		blamed := slices.ContainsFunc(c.Blames, func(b Blame) bool { return b.Offset >= c.Next })
		if crashTime(rec.Timestamp)-c.At > crashMemory.Milliseconds() && c.Author.IsZero() && !blamed {
			t.set(k, Crashes{})
		}
	}
}

func crashTime(ms int64) int64 { return min(max(ms, 0), 1<<47) }
