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

// foreigners are the faults by which somebody writes who is no member, or by which the log loses records: there the audit is
// to find something.
var foreigners = []faultKind{
	truncateFault, truncateBlindFault, foreignFault, unknownAuthorFault, seqJumpFault, absurdJoinFault, endedAuthorFault, otherTopicFault,
	newerUnknownFault, newerJoinedFault, forgedHashFault, junkSnapshotFault, staleBaseFault, toolFault,
}

// written runs a seed and gives the group's messages in its log. honest: by members alone, and none is lost.
func written(t testing.TB, seed uint64, honest bool) (*simulation, []*entry) {
	s := newSimulation(Config{Schedule: Schedule{Seed: seed}, Limits: func(s *scenario) {
		if honest {
			for _, k := range foreigners {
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

// found is a finding of an audit, and the message that it is about.
type found struct {
	audit.Finding
	at *entry
}

// examine audits messages from the log's first record on, as somebody does who reads it much later.
func examine(from int64, es []*entry) (all []found, judged int) {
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
			all = append(all, found{f, e})
		}
	}
	return all, judged
}

// eachSeed runs a function for seeds on two cores.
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

func TestAnAuditOfWhatMembersWroteFindsNothing(t *testing.T) {
	var records, judgedRecords atomic.Int64
	eachSeed(500_000, auditSeeds(), func(seed uint64) {
		s, es := written(t, seed, true)
		all, judged := examine(s.log.first, es)
		records.Add(int64(len(es)))
		judgedRecords.Add(int64(judged))
		for _, f := range all {
			if f.Kind == audit.Regression && f.at.rec.Kind == lease.KindBase && s.ref.tokensFell {
				continue // the exception of S5: the author of a Base had a clock behind
			}
			t.Errorf("seed %d: @%d %s%s: %v", seed, f.at.offset, s.authorOf(f.at), recordString(&f.at.rec), f.Finding)
		}
	})
	t.Logf("%d records, %d judged", records.Load(), judgedRecords.Load())
	assert.Greater(t, judgedRecords.Load(), records.Load()*9/10)
}

// TestAnAuditBlamesNobodyButForeigners: whatever foreigners write, findings are about their records alone.
func TestAnAuditBlamesNobodyButForeigners(t *testing.T) {
	var mu sync.Mutex
	kinds := map[string]int{}
	eachSeed(600_000, max(auditSeeds(), 80), func(seed uint64) { // fewer do not meet every kind of foreign record
		s, es := written(t, seed, false)
		if s.lost {
			return
		}
		all, _ := examine(s.log.first, es)
		mu.Lock()
		defer mu.Unlock()
		for _, f := range all {
			raw := f.at.origin.raw
			kinds[cmp.Or(raw, "members")+": "+f.Kind.String()]++
			if f.Kind == audit.Regression && f.at.rec.Kind == lease.KindBase && s.ref.tokensFell {
				continue
			}
			if raw == "" {
				t.Errorf("seed %d: @%d %s%s: %v", seed, f.at.offset, s.authorOf(f.at), recordString(&f.at.rec), f.Finding)
			}
		}
	})
	t.Log(kinds)
	for _, raw := range []string{rawGarbage, rawUnknown, rawJump, rawAbsurd, rawJunk} {
		assert.Positive(t, kinds[raw+": foreign"], raw)
	}
}

// plant makes a record that nobody can have written in a world; false: there is nothing in it to make one of.
type plant struct {
	kind  audit.FindingKind
	plant func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool
}

// someLease is one of the leases of a world.
func someLease(rng *rand.Rand, w *lease.World) (k lease.Key, l lease.Lease, ok bool) {
	n := 0
	for key, lease := range w.Leases() {
		if n++; rng.IntN(n) == 0 {
			k, l, ok = key, lease, true
		}
	}
	return k, l, ok
}

// someOther is somebody who is alive, other than id.
func someOther(w *lease.World, id lease.InstanceID) *lease.Instance {
	for i := range w.Instances() {
		if i.Status == lease.Alive && i.ID != id {
			return i
		}
	}
	return nil
}

var plants = map[string]plant{
	"a heartbeat under another's epoch": {audit.TwoOwners, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		other := someOther(w, l.Instance)
		if !ok || other == nil || k.Partition == lease.WholeTopic {
			return false
		}
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: other.ID, Seq: other.Seq + 1, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: k.Topic, Partitions: []int32{k.Partition}, Epochs: []int64{l.Epoch}, Next: []int64{1 << 20},
		}}}}
		return true
	}},
	"a release of what another holds": {audit.TwoOwners, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		other := someOther(w, l.Instance)
		if !ok || other == nil {
			return false
		}
		*rec = lease.Record{Kind: lease.KindRelease, Instance: other.ID, Seq: other.Seq + 1, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: l.Epoch}}}}
		return true
	}},
	"a position that goes back": {audit.Regression, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		k, l, ok := someLease(rng, w)
		i := w.Instance(l.Instance)
		p, known := w.Progress(k.Topic, k.Partition)
		if !ok || i.Status != lease.Alive || !known || p.Next < 0 || k.Partition == lease.WholeTopic {
			return false
		}
		// First on, then back: where it stands now may have been reached before its owner began to want it anew.
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: i.ID, Seq: i.Seq + 1, Heartbeat: lease.Heartbeat{P: -1, Topics: []lease.TopicProgress{{
			Topic: k.Topic, TopicID: p.TopicID, Partitions: []int32{k.Partition, k.Partition}, Epochs: []int64{l.Epoch, l.Epoch}, Next: []int64{p.Next + 1, p.Next},
		}}}}
		return true
	}},
	"a wrong hash": {audit.Disagreement, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		i := someOther(w, lease.InstanceID{})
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
	"a jump of seq": {audit.Foreign, func(rng *rand.Rand, w *lease.World, rec *lease.Record) bool {
		i := someOther(w, lease.InstanceID{})
		if i == nil {
			return false
		}
		*rec = lease.Record{Kind: lease.KindHeartbeat, Instance: i.ID, Seq: i.Seq + 1<<21 + rng.Uint64N(1<<40), Heartbeat: lease.Heartbeat{P: -1}}
		return true
	}},
	"what cannot be read": {audit.Foreign, func(_ *rand.Rand, _ *lease.World, rec *lease.Record) bool {
		*rec = lease.Record{Kind: lease.Foreign}
		return true
	}},
}

// TestAnAuditFindsWhatIsPlanted ends an honest log with one record that nobody can have written.
func TestAnAuditFindsWhatIsPlanted(t *testing.T) {
	planted := map[string]*atomic.Int64{}
	for name := range plants {
		planted[name] = &atomic.Int64{}
	}
	eachSeed(700_000, auditSeeds()/4, func(seed uint64) {
		s, es := written(t, seed, true)
		if s.log.first > 0 || s.ref.tokensFell {
			return
		}
		rng := rand.New(rand.NewPCG(seed, 1))
		for name, p := range plants {
			cut := es[:1+rng.IntN(len(es))]
			w := lease.NewWorld(topicID)
			for _, e := range cut {
				rec := e.rec
				w.Apply(&rec, nil)
			}
			var rec lease.Record
			if !p.plant(rng, w, &rec) {
				continue
			}
			rec.Offset = cut[len(cut)-1].offset + 1
			all, _ := examine(0, append(cut[:len(cut):len(cut)], &entry{offset: rec.Offset, group: true, rec: rec}))
			what := fmt.Sprintf("seed %d, %s behind %d: %v", seed, name, w.Last(), all)
			if assert.Len(t, all, 1, what) {
				assert.Equal(t, p.kind, all[0].Kind, what)
				assert.Equal(t, rec.Offset, all[0].at.offset, what)
			}
			planted[name].Add(1)
		}
	})
	for name, n := range planted {
		t.Logf("%s: %d times", name, n.Load())
		require.Positive(t, n.Load(), name)
	}
}
