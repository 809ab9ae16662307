package extension

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// loadGroup has a member of this release (1), which owns t/0, and a member of an old release (2).
type loadGroup struct {
	State
	w   *lease.World
	seq [3]uint64
}

var loadKey = lease.Key{Topic: "t"}

func newLoadGroup() *loadGroup {
	g := &loadGroup{w: lease.NewWorld(lease.TopicID{})}
	g.write(1, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "new", MaxVersion: Level}})
	g.write(2, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "old", MaxVersion: 2}})
	g.write(1, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{loadKey}}})
	return g
}

func (g *loadGroup) write(author byte, rec lease.Record) {
	g.seq[author]++
	rec.Offset, rec.Version, rec.Instance, rec.Seq = g.w.Last()+1, lease.WireVersion, lease.InstanceID{author}, g.seq[author]
	g.Apply(g.w, &rec, g.w.Apply(&rec, nil))
}

func (g *loadGroup) report(author byte, report string) {
	g.write(author, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: report}})
}

func rateReport(rate int64) string {
	return EncodeLoad([]PartitionLoad{{loadKey, LoadFigure{Rate: rate, Cost: rate}}})
}

func TestLoadIsTakenOnlyFromWellFormedReportsOfTheOwner(t *testing.T) {
	g := newLoadGroup()
	g.report(1, rateReport(1))
	assert.Nil(t, g.Demand(loadKey), "no round has begun")
	g.report(1, rateReport(2))
	g.report(2, rateReport(3))
	g.report(1, rateReport(4)+"\xff")
	latest, _ := g.Load(loadKey)
	assert.EqualValues(t, 2, latest.Rate)
	assert.EqualValues(t, 1, g.Demand(loadKey).Rate)
}

// The group's load data is also dropped when a member of an old release announces a snapshot.
func TestLoadDataIsDroppedWhenTheLastReportingMemberLeaves(t *testing.T) {
	announceSnapshot := lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}}
	for author, rec := range map[byte]lease.Record{1: {Kind: lease.KindLeave}, 2: announceSnapshot} {
		g := newLoadGroup()
		g.report(1, rateReport(1))
		g.write(1, announceSnapshot)
		require.Positive(t, g.load.size)
		g.write(author, rec)
		assert.Zero(t, g.load)
	}
}

func TestLoadReportIsTruncatedAtItsLimit(t *testing.T) {
	report := EncodeLoad(slices.Repeat([]PartitionLoad{{Key: loadKey}}, MaxLoadReport))
	assert.NotEmpty(t, decodeLoad(report))
	assert.Nil(t, decodeLoad(report+rateReport(1)))
}

func FuzzLoad(f *testing.F) {
	g := newLoadGroup()
	g.report(1, rateReport(1))
	f.Add(rateReport(maxFigure), g.load.section())
	f.Fuzz(func(t *testing.T, report string, section []byte) {
		g := newLoadGroup()
		g.State = Restore(g.w, string(appendBytes([]byte{sectionLoad}, section)))
		for range 3 {
			g.report(1, report)
		}
		assert.Positive(t, g.Slowness(lease.InstanceID{1}))
	})
}

func TestLoadMeterSmoothsBurstsAndFollowsLastingRateChanges(t *testing.T) {
	measure := func(arrivals ...int64) (f LoadFigure) {
		var r LoadReading
		m := NewLoadMeter(r, LoadFigure{Rate: 100_000, Samples: maxSamples})
		for _, n := range arrivals {
			r.At, r.End = r.At+time.Second, r.End+n
			f = m.Measure(r)
		}
		return f
	}
	assert.InDelta(t, 100, measure(300, 100).PerSecond(), 5, "one burst is averaged")
	assert.InDelta(t, 100, measure(-5000, 100).PerSecond(), 1, "truncation is not a sample")
	assert.InDelta(t, 900, measure(400, 900).PerSecond(), 1, "a lasting change of rate must be followed")
	assert.True(t, measure(400).Settling)
	assert.False(t, measure(400, 900, 900, 900).Settling)

	m := NewLoadMeter(LoadReading{Paused: true}, LoadFigure{})
	assert.False(t, m.Measure(LoadReading{At: 1, Paused: true, Position: 5}).Paused, "a paused partition that advances is under back-pressure, and must not count as paused")
	assert.True(t, m.Measure(LoadReading{At: 2, Paused: true, Position: 5}).Paused)
}

func TestLoadMeterLeavesOutTheRetriesOfAPoisonMessage(t *testing.T) {
	r := LoadReading{Paused: true}
	m := NewLoadMeter(r, LoadFigure{})
	r.Cost.Add(time.Minute, false)
	assert.True(t, m.Measure(r).Paused)
	for range minCostCalls {
		r.Cost.Add(time.Millisecond, true)
	}
	f := m.Measure(r)
	assert.False(t, f.Paused, "the partition is not paused while other messages succeed")
	assert.EqualValues(t, time.Millisecond, f.Cost)
}

func TestLoadTableIsDeterministicIfATopicAndItsPartitionBothMove(t *testing.T) {
	first, whole := lease.Key{Topic: "t"}, lease.Key{Topic: "t", Partition: lease.WholeTopic}
	for range 100 {
		var table loadTable
		table.init()
		table.entry(first).reportedBy = lease.InstanceID{1}
		table.moved(first, lease.InstanceID{1})
		table.moved(whole, lease.InstanceID{2})
		table.nextRound(1)
		require.Equal(t, lease.InstanceID{1}, table.entry(first).Left)
	}
}
