package extension

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestLoadReportEncodingIsStable(t *testing.T) {
	loads := []PartitionLoad{
		{lease.Key{Topic: "t", Partition: 1}, LoadFigure{Rate: 2, Deviation: 3, Cost: 4, Samples: 5, Settling: true}},
		{lease.Key{Topic: "t", Partition: 2}, LoadFigure{Paused: true}},
		{lease.Key{Topic: "u"}, LoadFigure{Rate: 1 << 50, Samples: 200}},
	}
	const encoded = "\x01t\x01\x02\x03\x04\x16" + "\x00\x02\x00\x00\x00\x01" + "\x01u\x00\x80\x80\x80\x80\x80\x20\x00\x00\xc0\x01"
	assert.Equal(t, encoded, EncodeLoad(loads))
	loads[2].Rate, loads[2].Samples = 1<<40, 48
	assert.Equal(t, loads, decodeLoad(encoded))

	many := slices.Repeat([]PartitionLoad{{Key: lease.Key{Topic: "abcd"}}}, 50_000) // 10 bytes, then 6 each
	assert.Len(t, EncodeLoad(many), 256<<10)
	assert.Len(t, decodeLoad(EncodeLoad(many)), 43_690)
}

func TestLoadReportOmitsUnchangedFigures(t *testing.T) {
	first, second := PartitionLoad{Key: key}, lease.Key{Topic: "t", Partition: 1}
	known := LoadFigure{Rate: 6400, Deviation: 1000, Cost: 12_800, Samples: 8}
	g := newGroup()
	g.claim(1, second)
	report := func(loads ...PartitionLoad) {
		g.write(1, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: EncodeLoad(loads)}})
	}
	includes := func(owner byte, f LoadFigure) bool {
		loads := decodeLoad(g.LoadReport(lease.InstanceID{owner}, []PartitionLoad{first, {second, f}}))
		assert.Equal(t, first, loads[0], "the first entry must always be reported, because it ends a tick of the load table")
		return len(loads) == 2
	}
	assert.True(t, includes(1, known), "the group has no figure")
	report(first)
	report(first)
	report(first, PartitionLoad{second, known})
	assert.True(t, includes(2, known), "the figure is the previous owner's")

	for i, c := range []struct {
		change func(*LoadFigure)
		want   bool
	}{
		{func(*LoadFigure) {}, false},
		{func(f *LoadFigure) { f.Rate += 100 }, false},
		{func(f *LoadFigure) { f.Rate += 101 }, true},
		{func(f *LoadFigure) { f.Rate -= 101 }, true},
		{func(f *LoadFigure) { f.Cost -= 200 }, false},
		{func(f *LoadFigure) { f.Cost += 201 }, true},
		{func(f *LoadFigure) { f.Deviation += 200 }, false},
		{func(f *LoadFigure) { f.Deviation += 201 }, true},
		{func(f *LoadFigure) { f.Samples = 15 }, false},
		{func(f *LoadFigure) { f.Samples = 16 }, true},
		{func(f *LoadFigure) { f.Settling = true }, true},
		{func(f *LoadFigure) { f.Paused = true }, true},
	} {
		f := known
		c.change(&f)
		assert.Equal(t, c.want, includes(1, f), "case %d", i)
	}
	assert.True(t, LoadFigure{Samples: 1}.standsFor(LoadFigure{Samples: 9}), "without noise, more samples add nothing")

	for range 15 {
		report(first)
	}
	assert.False(t, includes(1, known))
	report(first)
	assert.True(t, includes(1, known), "a figure is repeated after 16 ticks")
}

func TestPartitionIsIdleOnlyIfItsRateAndHandlerLoadAreLow(t *testing.T) {
	assert.Equal(t, 0.5, LoadFigure{Rate: 25_000, Cost: 20e6}.Busy())
	assert.True(t, LoadFigure{Rate: 999}.Idle())
	assert.False(t, LoadFigure{Rate: 1000}.Idle())
	assert.True(t, LoadFigure{Rate: 500, Cost: 100e6 - 1}.Idle())
	assert.False(t, LoadFigure{Rate: 500, Cost: 100e6}.Idle())
}
