package extension

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestLoadAverageFollowsLastingChangesAndSmoothsNoise(t *testing.T) {
	steady := average{mean: 100, deviation: 4, samples: 3}
	for name, c := range map[string]struct {
		from    average
		samples []float64
		want    average
	}{
		"the first sample":           {average{}, []float64{7}, average{mean: 7, samples: 1}},
		"noise":                      {steady, []float64{112}, average{mean: 103, deviation: 6, samples: 4}},
		"the deviation falls slowly": {steady, []float64{100}, average{mean: 100, deviation: 3.75, samples: 4}},
		"30% is still noise":         {steady, []float64{70}, average{mean: 92.5, deviation: 10.5, samples: 4}},
		"a larger change is set aside as an outlier": {steady, []float64{131}, average{mean: 100, deviation: 4, outlier: 31, samples: 3}},
		"a step up":   {steady, []float64{140, 180}, average{mean: 180, deviation: 14, samples: 1}},
		"a step down": {steady, []float64{60, 20}, average{mean: 20, deviation: 14, samples: 1}},
		"a single outlier is averaged in with the next sample": {steady, []float64{140, 110}, average{mean: 110, deviation: 12.1875, samples: 5}},
		"outliers on both sides":                               {steady, []float64{140, 60}, average{mean: 100, deviation: 20.4, samples: 5}},
		"three deviations are noise":                           {average{mean: 100, deviation: 20, samples: 1}, []float64{160}, average{mean: 130, deviation: 40, samples: 2}},
		"more than three deviations are an outlier":            {average{mean: 100, deviation: 50, samples: 1}, []float64{251}, average{mean: 100, deviation: 50, outlier: 151, samples: 1}},
		"ten deviations are noise for a bursty series":         {average{mean: 100, deviation: 60, samples: 1}, []float64{700}, average{mean: 400, deviation: 330, samples: 2}},
		"the sample count is capped":                           {average{mean: 100, samples: 48}, []float64{124}, average{mean: 100.5, deviation: 1.5, samples: 48}},
	} {
		a := c.from
		for _, sample := range c.samples {
			a.add(sample)
		}
		assert.InDeltaSlice(t, []float64{c.want.mean, c.want.deviation, c.want.outlier}, []float64{a.mean, a.deviation, a.outlier}, 1e-9, name)
		assert.Equal(t, c.want.samples, a.samples, name)
	}
}

func TestMeanHandlerTimeIsPreciseOnlyAfterEnoughCalls(t *testing.T) {
	const ms = time.Millisecond
	var before HandlerCost
	for range 3 {
		before.Add(time.Second, true)
	}
	for name, c := range map[string]struct {
		calls        int
		mean, spread time.Duration // the calls alternate between mean-spread and mean+spread
		known        time.Duration
		precise      bool
	}{
		"too few calls":                {7, ms, 0, 0, false},
		"enough calls":                 {8, ms, 0, 0, true},
		"too few slow calls":           {3, time.Minute, 0, 0, false},
		"four calls in under a second": {4, 249 * ms, 0, 0, false},
		"four calls in a second":       {4, 250 * ms, 0, 0, true},
		"an error of 5.7%":             {10, 100 * ms, 17 * ms, 0, true},
		"an error of 6.3%":             {10, 100 * ms, 19 * ms, 0, false},
		"a clear rise":                 {16, 100 * ms, 40 * ms, 55 * ms, true},
		"a clear fall":                 {16, 100 * ms, 40 * ms, 180 * ms, true},
		"an unclear change":            {16, 100 * ms, 40 * ms, 65 * ms, false},
		"a change after too few calls": {14, 100 * ms, 40 * ms, ms, false},
	} {
		now := before
		for i := range c.calls {
			now.Add(c.mean+c.spread*time.Duration(i%2*2-1), true)
		}
		mean, precise := now.meanSince(before, float64(c.known))
		assert.Equal(t, c.precise, precise, name)
		assert.True(t, !precise || mean == float64(c.mean), "%s: mean %v", name, mean)
	}

	skewed := HandlerCost{}
	skewed.Add(time.Minute, true)
	for n := 2; n <= 512; n++ {
		skewed.Add(ms, true)
		_, precise := skewed.meanSince(HandlerCost{}, 0)
		assert.Equal(t, n == 512, precise, "%d calls", n)
	}
}

func TestLoadMeterReportsHandlerTimeVariationOnlyForBusyPartitions(t *testing.T) {
	// measure returns the figures after each second in which ten messages took the given time each.
	measure := func(previous LoadFigure, costs ...time.Duration) (figures []LoadFigure) {
		r := LoadReading{At: time.Hour, End: 1000}
		m := NewLoadMeter(r, previous)
		for _, cost := range costs {
			r.At, r.End = r.At+time.Second, r.End+10
			for range 10 {
				r.Cost.Add(cost, true)
			}
			figures = append(figures, m.Measure(r))
		}
		return figures
	}
	const us = time.Microsecond
	assert.Equal(t, []LoadFigure{
		{Rate: 10_000, Cost: 1000, Samples: 1, Settling: true},
		{Rate: 10_000, Cost: 1000, Samples: 2, Settling: true},
		{Rate: 10_000, Cost: 1000, Samples: 3},
	}, measure(LoadFigure{}, us, us, us))

	inherited := LoadFigure{Rate: 10_000, Samples: 6}
	assert.Equal(t, []LoadFigure{
		{Rate: 10_000, Cost: 450_000, Samples: 7},
		{Rate: 10_000, Cost: 490_000, Samples: 8},
	}, measure(inherited, 450*us, 530*us), "0.49% of a handler")
	assert.Equal(t, []LoadFigure{
		{Rate: 10_000, Cost: 500_000, Samples: 7, Settling: true},
		{Rate: 10_000, Cost: 550_000, Samples: 8, Deviation: 1818}, // 50/550 of the rate, doubled for having 2 samples of 8
		{Rate: 10_000, Cost: 550_000, Samples: 9, Deviation: 1575, Settling: true},
	}, measure(inherited, 500*us, 600*us, 5000*us), "0.5% of a handler")
}

func TestLoadMeterSamplesTheRateWheneverTimeHasPassed(t *testing.T) {
	m := NewLoadMeter(LoadReading{}, LoadFigure{})
	assert.Zero(t, m.Measure(LoadReading{End: 5}).Samples)
	assert.EqualValues(t, 2500, m.Measure(LoadReading{At: 4 * time.Second, End: 15}).Rate)

	m = NewLoadMeter(LoadReading{}, LoadFigure{})
	f := m.Measure(LoadReading{At: time.Second, Paused: true})
	assert.EqualValues(t, 1, f.Samples, "no arrivals are a sample too")
	assert.False(t, f.Paused, "it was not paused for the whole interval")
}
