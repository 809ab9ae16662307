package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// auditableFaults are the faults in which a non-member writes records, or the coordination topic loses
// records. An audit is expected to report those.
var auditableFaults = []faultKind{
	truncateFault, truncateBlindFault, foreignFault, unknownAuthorFault, seqJumpFault, absurdJoinFault, endedAuthorFault, otherTopicFault,
	newerUnknownFault, newerJoinedFault, forgedHashFault, junkSnapshotFault, staleBaseFault, toolFault,
}

// groupRecordsOfRun runs a seed and returns the group's records in the coordination topic. With
// membersOnly, only members write records, and none are lost.
func groupRecordsOfRun(t testing.TB, seed uint64, membersOnly bool) (*simulation, []*entry) {
	s := newSimulation(Config{Seed: seed, Limits: func(s *scenario) {
		if membersOnly {
			for _, k := range auditableFaults {
				s.weights[k] = 0
			}
		}
	}})
	s.run()
	if s.violation != nil {
		t.Errorf("seed %d: %v", seed, s.violation)
	}
	var es []*entry
	for _, e := range s.log.entries {
		if e.group {
			es = append(es, e)
		}
	}
	return s, es
}

// locatedFinding is a finding of an audit, together with the record that it is about.
type locatedFinding struct {
	audit.Finding
	at *entry
}

// auditRecords audits records from offset from on, as a later run of "marshal verify" would. It returns
// the findings, and the number of records that the audit could apply.
func auditRecords(from int64, es []*entry) (all []locatedFinding, judged int) {
	scan := history.NewScan(topicID, from)
	var base *history.Base
	for _, e := range es {
		if b, ok := scan.Base(); ok {
			base = &b
			break
		}
		rec := e.rec
		scan.Add(&rec, e.value)
	}
	a := audit.New(base)
	for _, e := range es {
		rec := e.rec
		got := a.Take(audit.Message{Record: &rec, Value: e.value})
		if got.Judged {
			judged++
		}
		for _, f := range got.Findings {
			all = append(all, locatedFinding{f, e})
		}
	}
	return all, judged
}

// eachSeed calls f for n seeds, starting at first, in two goroutines.
func eachSeed(first, n uint64, f func(seed uint64)) {
	var next atomic.Uint64
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			for i := next.Add(1) - 1; i < n; i = next.Add(1) - 1 {
				f(first + i)
			}
		})
	}
	workers.Wait()
}

func auditSeeds() uint64 {
	if raceEnabled || testing.Short() {
		return 20
	}
	return 120
}

func TestAuditReportsNoViolationIfOnlyMembersWriteRecords(t *testing.T) {
	var records, judgedRecords atomic.Int64
	eachSeed(500_000, auditSeeds(), func(seed uint64) {
		s, es := groupRecordsOfRun(t, seed, true)
		all, judged := auditRecords(s.log.first, es)
		records.Add(int64(len(es)))
		judgedRecords.Add(int64(judged))
		for _, f := range all {
			if f.Kind == audit.Regression && f.at.rec.Kind == lease.KindBase && s.ref.tokensFell {
				continue // fencing tokens may decrease if a process whose clock was behind has restarted the group's history (invariant S5)
			}
			t.Errorf("seed %d: @%d %s%s: %v", seed, f.at.offset, s.authorOf(f.at), recordString(&f.at.rec), f.Finding)
		}
	})
	t.Logf("%d records, %d of them applied by the audit", records.Load(), judgedRecords.Load())
	assert.Greater(t, judgedRecords.Load(), records.Load()*9/10)
}

// With injected records in the coordination topic, every finding must be about an injected record,
// never about a member's.
func TestAuditReportsOnlyRecordsInjectedByNonMembers(t *testing.T) {
	var mu sync.Mutex
	kinds := map[string]int{}
	eachSeed(600_000, max(auditSeeds(), 80), func(seed uint64) { // fewer seeds do not produce every kind of foreign record
		s, es := groupRecordsOfRun(t, seed, false)
		if s.historyLost {
			return
		}
		all, _ := auditRecords(s.log.first, es)
		mu.Lock()
		defer mu.Unlock()
		for _, f := range all {
			injected := f.at.origin.injected
			kinds[cmp.Or(injected, "members")+": "+f.Kind.String()]++
			if f.Kind == audit.Regression && f.at.rec.Kind == lease.KindBase && s.ref.tokensFell {
				continue
			}
			if injected == "" {
				t.Errorf("seed %d: @%d %s%s: %v", seed, f.at.offset, s.authorOf(f.at), recordString(&f.at.rec), f.Finding)
			}
		}
	})
	t.Log(kinds)
	for _, injected := range []string{injectedGarbage, injectedUnknownAuthor, injectedSeqJump, injectedInvalidJoin, injectedJunkSnapshot} {
		assert.Positive(t, kinds[injected+": foreign"], injected)
	}
}

// forgery describes a record that no correct member could write, and the kind of finding that it must
// cause. build creates the record for a world state, and returns false if that state offers nothing to
// base it on.
type forgery struct {
	kind  audit.FindingKind
	build func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool
}

// someLease returns a random lease of the world state.
func someLease(rng *rand.Rand, w *lease.World) (k lease.Key, l lease.Lease, ok bool) {
	n := 0
	for key, lease := range w.Leases() {
		if n++; rng.IntN(n) == 0 {
			k, l, ok = key, lease, true
		}
	}
	return k, l, ok
}

// otherAliveInstance returns an alive instance other than id, or nil.
func otherAliveInstance(w *lease.World, id lease.InstanceID) *lease.Instance {
	for i := range w.Instances() {
		if i.Status == lease.Alive && i.ID != id {
			return i
		}
	}
	return nil
}

var forgeries = map[string]forgery{
	"a heartbeat with another member's epoch": {audit.TwoOwners, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		other := otherAliveInstance(w, l.Instance)
		if !ok || other == nil || k.Partition == lease.WholeTopic {
			return false
		}
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: other.ID, Seq: other.Seq + 1, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: k.Topic, Partitions: []int32{k.Partition}, Epochs: []int64{l.Epoch}, Next: []int64{1 << 20},
		}}}}
		return true
	}},
	"a Release of another member's partition": {audit.TwoOwners, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		other := otherAliveInstance(w, l.Instance)
		if !ok || other == nil {
			return false
		}
		*rec = lease.Record{Kind: lease.KindRelease, Instance: other.ID, Seq: other.Seq + 1, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: l.Epoch}}}}
		return true
	}},
	"a committed offset that goes back": {audit.Regression, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		i := w.Instance(l.Instance)
		p, known := w.Progress(k.Topic, k.Partition)
		if !ok || i.Status != lease.Alive || !known || p.Next < 0 || k.Partition == lease.WholeTopic {
			return false
		}
		// The offset first advances and then goes back. A lower offset alone might be legal, because
		// the owner may have subscribed again since the current offset was reached.
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: i.ID, Seq: i.Seq + 1, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: k.Topic, TopicID: p.TopicID, Partitions: []int32{k.Partition, k.Partition}, Epochs: []int64{l.Epoch, l.Epoch}, Next: []int64{p.Next + 1, p.Next},
		}}}}
		return true
	}},
	"a wrong hash": {audit.Disagreement, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		i := otherAliveInstance(w, lease.InstanceID{})
		if i == nil {
			return false
		}
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: i.ID, Seq: i.Seq + 1, Heartbeat: lease.Heartbeat{P: w.Last(), Hash: rng.Uint64()}}
		return true
	}},
	"a member that never joined": {audit.Foreign, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: lease.InstanceID{0xff, byte(rng.Uint32())}, Seq: 7, Heartbeat: lease.Heartbeat{P: -1}}
		return true
	}},
	"a jump in the sequence number": {audit.Foreign, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		i := otherAliveInstance(w, lease.InstanceID{})
		if i == nil {
			return false
		}
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: i.ID, Seq: i.Seq + 1<<21 + rng.Uint64N(1<<40), Heartbeat: lease.Heartbeat{P: -1}}
		return true
	}},
	"a record that cannot be decoded": {audit.Foreign, func(_ *rand.Rand, _ *lease.World, rec *lease.Record) bool {
		*rec = lease.Record{Kind: lease.Foreign}
		return true
	}},
}

// The test appends one forged record to records that members wrote. The audit must report exactly that record.
func TestAuditFindsForgedRecord(t *testing.T) {
	tried := map[string]*atomic.Int64{}
	for name := range forgeries {
		tried[name] = &atomic.Int64{}
	}
	eachSeed(700_000, auditSeeds()/4, func(seed uint64) {
		s, es := groupRecordsOfRun(t, seed, true)
		if s.log.first > 0 || s.ref.tokensFell {
			return
		}
		rng := rand.New(rand.NewPCG(seed, 1))
		for name, p := range forgeries {
			cut := es[:1+rng.IntN(len(es))]
			w := lease.NewWorld(topicID)
			for _, e := range cut {
				rec := e.rec
				w.Apply(&rec, nil)
			}
			var rec lease.Record
			if !p.build(rng, w, &rec) {
				continue
			}
			rec.Offset = cut[len(cut)-1].offset + 1
			all, _ := auditRecords(0, append(cut[:len(cut):len(cut)], &entry{offset: rec.Offset, group: true, rec: rec}))
			what := fmt.Sprintf("seed %d, %s after offset %d: %v", seed, name, w.Last(), all)
			if assert.Len(t, all, 1, what) {
				assert.Equal(t, p.kind, all[0].Kind, what)
				assert.Equal(t, rec.Offset, all[0].at.offset, what)
			}
			tried[name].Add(1)
		}
	})
	for name, n := range tried {
		t.Logf("%s: %d times", name, n.Load())
		require.Positive(t, n.Load(), name)
	}
}
