package extension

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// loadHistory writes a random but plausible series of records for a group at feature level 4 that reports load.
type loadHistory struct {
	*group
	random  *rand.Rand
	keys    []lease.Key
	figures map[lease.Key]*LoadFigure // each Cost is the handler time on a member of normal speed
	workers []*reportingWorker
	lastID  byte
	copies  []*State // further states to which each record is applied
}

type reportingWorker struct {
	id          byte
	client      string
	slowness    int64 // in percent
	silentUntil int
}

func newLoadHistory(seed uint64) *loadHistory {
	h := &loadHistory{
		group:  &group{world: lease.NewWorld(lease.TopicID{}), seq: map[byte]uint64{}},
		random: rand.New(rand.NewPCG(seed, 0)), figures: map[lease.Key]*LoadFigure{},
	}
	for _, topic := range []string{"t", "u"} {
		for p := range 1 + h.random.Int32N(8) {
			k := lease.Key{Topic: topic, Partition: p}
			h.keys, h.figures[k] = append(h.keys, k), h.randomFigure()
		}
	}
	for i := range 2 + h.random.IntN(3) {
		w := &reportingWorker{client: fmt.Sprint("w", i), slowness: oneOf(h.random, 100, 100, 130, 300)}
		h.workers = append(h.workers, w)
		h.start(w, 1)
	}
	return h
}

func oneOf(r *rand.Rand, values ...int64) int64 { return values[r.IntN(len(values))] }

func (h *loadHistory) randomFigure() *LoadFigure {
	r := h.random
	return &LoadFigure{
		Rate: oneOf(r, 0, 0, 500, 999, 1000, 40_000, 40_000, 900_000), Cost: oneOf(r, 0, 0, 100, 1e6, 1e6, 2e6, 1e8),
		Deviation: r.Int64N(1000), Samples: uint8(r.IntN(60)), Settling: r.IntN(4) == 0, Paused: r.IntN(8) == 0,
	}
}

func (h *loadHistory) write(author byte, rec lease.Record) {
	h.seq[author]++
	rec.Instance, rec.Seq, rec.Offset = lease.InstanceID{author}, h.seq[author], h.world.Last()+1
	events := h.world.Apply(&rec, nil)
	h.Apply(h.world, &rec, events)
	for _, s := range h.copies {
		s.Apply(h.world, &rec, events)
	}
}

// start begins a new instance of a worker.
func (h *loadHistory) start(w *reportingWorker, interests int) {
	h.lastID++
	w.id = h.lastID
	h.subscribe(w, interests)
}

func (h *loadHistory) subscribe(w *reportingWorker, interests int) {
	interest := lease.Interest{Topics: []lease.TopicInterest{{Topic: "t", Partitions: 8 + h.random.Int32N(3)}, {Topic: "u", Partitions: 8}}}
	h.write(w.id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
		Client: w.client, MaxVersion: levelFleet, Interests: slices.Repeat([]lease.Interest{interest}, interests),
	}})
}

func (h *loadHistory) report(w *reportingWorker) {
	var loads []PartitionLoad
	for _, k := range h.keys {
		if held, _ := h.world.Lease(k); held.Instance == (lease.InstanceID{w.id}) || h.random.IntN(20) == 0 {
			f := *h.figures[k]
			f.Cost = f.Cost * w.slowness / 100 * oneOf(h.random, 100, 100, 100, 100, 100, 95, 110, 0) / 100
			loads = append(loads, PartitionLoad{k, f})
		}
	}
	h.write(w.id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: EncodeLoad(loads)}})
}

// step writes one random record or event, usually a load report. On average once in every calm steps,
// it changes an owner, a member or a partition's load instead.
func (h *loadHistory) step(now, calm int) {
	r := h.random
	w, k := h.workers[r.IntN(len(h.workers))], h.keys[r.IntN(len(h.keys))]
	held, owned := h.world.Lease(k)
	release := lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: held.Epoch}}}
	switch n := r.IntN(40); {
	case !owned:
		h.write(w.id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{k}}})
	case r.IntN(calm) > 0:
		if now >= w.silentUntil {
			h.report(w)
		}
	case n < 14:
		release.Successor = lease.InstanceID{w.id}
		fallthrough
	case n < 16:
		release.Unfit = n%8 == 0
		h.write(held.Instance[0], lease.Record{Kind: lease.KindRelease, Release: release})
	case n < 22:
		h.figures[k] = h.randomFigure()
	case n < 31:
		w.slowness = oneOf(r, 1, 80, 100, 100, 125, 140, 150, 200, 1000, 20_000)
	case n < 32:
		w.silentUntil = now + int(oneOf(r, 100, 700, 5000))
	case n < 33:
		h.subscribe(w, 1)
	case n < 35:
		h.write(w.id, lease.Record{Kind: lease.KindLeave})
		h.start(w, r.IntN(2))
	case n < 37: // a restart that keeps the partitions
		old := lease.InstanceID{w.id}
		keys := slices.DeleteFunc(slices.Clone(h.keys), func(k lease.Key) bool { l, _ := h.world.Lease(k); return l.Instance != old })
		h.write(w.id, lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: true, Grace: lease.MinTTL}})
		h.start(w, 1)
		h.write(w.id, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{
			Targets: []lease.Target{{Instance: old, Renewed: h.world.Instance(old).Renewed}}, Takeover: true,
		}})
		h.write(w.id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	case n < 39: // a tool that joins for one command
		var tool reportingWorker
		h.start(&tool, 0)
		h.write(tool.id, lease.Record{Kind: lease.KindLeave})
	default:
		h.write(w.id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}})
	}
}

// describe encodes all the load data in s that the assignment reads at feature level 4, together with
// the load section that a snapshot of s would have.
func (h *loadHistory) describe(s *State) []byte {
	round := s.LoadRound()
	b := appendUints(s.load.section(), round.Start, bitOf(round.Changed), bitOf(round.Moved))
	for _, k := range h.keys {
		figure, known := s.Load(k)
		origin, moved := s.Origin(k)
		b = appendUints(appendFigure(b, figure), bitOf(known), int64(origin[0]), bitOf(moved))
		if d := s.Demand(k); d != nil {
			b = appendUints(appendFigure(b, d.LoadFigure), d.TypicalCost, bitOf(d.WasBusy), int64(d.Left[0]))
		}
	}
	for _, w := range h.workers {
		b = appendUints(b, s.Slowness(lease.InstanceID{w.id}))
	}
	return b
}

// assertLoadTableDigest hashes the load table after each step of several random histories. Members of
// different releases compute the assignment from that table, so they must derive the same table from
// the same records. The expected digests come from commit 291f842, and must not change.
func assertLoadTableDigest(t *testing.T, histories uint64, steps, calm int, want uint64) {
	digest := fnv.New64()
	for seed := range histories {
		h := newLoadHistory(seed)
		for now := range steps {
			h.step(now, calm)
			digest.Write(h.describe(&h.State))
		}
	}
	assert.Equal(t, want, digest.Sum64())
}

func TestLoadTableMatchesEarlierReleaseUnderFrequentChanges(t *testing.T) {
	assertLoadTableDigest(t, 100, 150, 4, 0xf9167b0741b1d290)
}

func TestLoadTableMatchesEarlierReleaseUnderOccasionalChanges(t *testing.T) {
	assertLoadTableDigest(t, 20, 1000, 20, 0x41f5e263ca03806c)
}

func TestLoadTableMatchesEarlierReleaseInAStableGroup(t *testing.T) {
	assertLoadTableDigest(t, 4, 8000, 200, 0x07f3149567f042d4)
}

func TestRestoredOrClonedLoadTableMatchesTheOriginal(t *testing.T) {
	for seed := range uint64(10) {
		h := newLoadHistory(seed)
		for now := 0; now < 500; {
			restored, clone, frozen, before := Restore(h.world, h.Checkpoint()), h.Clone(), h.Clone(), h.Checkpoint()
			h.copies = []*State{&restored, &clone}
			for end := now + 25; now < end; now++ {
				h.step(now, 6)
			}
			require.Equal(t, h.describe(&h.State), h.describe(&restored), "seed %d, step %d", seed, now)
			require.Equal(t, h.Checkpoint(), restored.Checkpoint(), "seed %d, step %d", seed, now)
			require.Equal(t, h.Checkpoint(), clone.Checkpoint(), "seed %d, step %d", seed, now)
			require.Equal(t, before, frozen.Checkpoint(), "a clone must not share memory with the original")
		}
	}
}

func TestLoadTableIsBounded(t *testing.T) {
	var table loadTable
	table.init()
	assert.Nil(t, table.entry(lease.Key{Topic: "t", Partition: 65_536}))
	assert.NotNil(t, table.entry(lease.Key{Topic: "t", Partition: 65_534}))
	assert.Nil(t, table.entry(lease.Key{Topic: "u", Partition: 1}))
	require.NotNil(t, table.entry(lease.Key{Topic: "u"}))
	assert.Nil(t, table.entry(lease.Key{Topic: "v"}))

	table.entry(lease.Key{Topic: "t", Partition: 2}).reportedBy = lease.InstanceID{1}
	table.trim("t")
	table.trim("u")
	assert.Equal(t, 3, table.size)
	assert.Len(t, table.topics, 1)

	for p := range int32(65_540) {
		table.moved(lease.Key{Topic: "t", Partition: p}, lease.InstanceID{1})
	}
	assert.Len(t, table.origins, 65_536)
}

func TestLoadDataBeyondTheSizeLimitsIsDropped(t *testing.T) {
	g, beyond := newGroup(), lease.Key{Topic: "t", Partition: 70_000}
	g.join(3, "c", levelFleet)
	g.claim(1, beyond)
	g.write(1, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: EncodeLoad([]PartitionLoad{{Key: beyond}, {Key: key}})}})
	require.Equal(t, 1, g.load.size)

	oversized := g.Clone()
	oversized.load.topics["u"] = make(loadEntries, 65_536)
	assert.Zero(t, Restore(g.world, oversized.Checkpoint()).load.size)

	padding := 4<<20 - len(g.load.section()) - 5 // a topic also takes its name's length and its count
	for extra, size := range []int{1, 0} {
		topic := strings.Repeat("x", padding+extra)
		g.load.topics[topic] = nil
		g.announceSnapshot(3)
		assert.Equal(t, size, g.load.size, "a section of 4 MiB + %d", extra)
		delete(g.load.topics, topic)
	}
}
