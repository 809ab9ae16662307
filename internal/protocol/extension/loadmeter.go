package extension

import (
	"cmp"
	"math"
	"time"
)

const (
	settledSamples = 3 // a rate needs this many samples

	// A sample of the cost needs minCostCalls calls, or half as many that took minCostTime.
	minCostCalls = 8
	minCostTime  = time.Second

	// One sample decides whether a new owner is slower than the last. If handler times vary, it
	// therefore grows until its relative standard error is maxCostError, or it has maxCostCalls.
	maxCostError = 0.06
	maxCostCalls = 512

	// A sample that lies this many standard errors from the known cost need not grow further.
	clearChange = 5

	// Below this share of one handler, handler times are mostly scheduling noise.
	negligibleBusy = 0.005
)

// LoadReading holds a partition's counters at one moment.
type LoadReading struct {
	At       time.Duration // on a monotonic clock
	End      int64         // the end offset
	Position int64         // the committed offset
	Cost     HandlerCost
	Paused   bool // or a message keeps failing
}

// HandlerCost sums Run's handler calls for one partition.
type HandlerCost struct {
	Messages int64
	Time     time.Duration // including retries
	Squares  float64       // of each call's nanoseconds
}

// Add counts a call.
func (c *HandlerCost) Add(took time.Duration, firstAttempt bool) {
	c.Time += took
	c.Squares += float64(took) * float64(took)
	if firstAttempt {
		c.Messages++
	}
}

// meanSince returns the nanoseconds per message since an earlier sum, and whether that is precise
// enough for a sample. known is the cost so far, or 0.
func (c HandlerCost) meanSince(before HandlerCost, known float64) (mean float64, precise bool) {
	n, spent := float64(c.Messages-before.Messages), c.Time-before.Time
	if n < minCostCalls/2 || n < minCostCalls && spent < minCostTime {
		return 0, false
	}
	mean = max(float64(spent)/n, 1)
	variance := max((c.Squares-before.Squares)/n-mean*mean, 0)
	relativeError := math.Sqrt(variance/(n-1)) / mean
	changed := known > 0 && n >= 2*minCostCalls && math.Abs(math.Log(mean/known)) >= clearChange*relativeError
	return mean, changed || relativeError <= maxCostError || n >= maxCostCalls
}

// LoadMeter turns an owner's readings of one partition into figures. Only its results reach other
// members, so it may use floating point.
type LoadMeter struct {
	last         LoadReading
	lastCost     HandlerCost // when the cost was last sampled
	recentCost   HandlerCost // see matchesPreviousOwner
	rate, cost   average
	previousCost float64 // on the previous owner
	costSamples  float64 // since the meter started
}

// NewLoadMeter starts a meter. It continues the rate of the previous owner's figure, which may be
// zero, but not the cost, which depends on the owner.
func NewLoadMeter(first LoadReading, previous LoadFigure) *LoadMeter {
	rate := average{mean: float64(previous.Rate), deviation: float64(previous.Deviation), samples: previous.Samples}
	return &LoadMeter{last: first, lastCost: first.Cost, recentCost: first.Cost, rate: rate, previousCost: float64(previous.Cost)}
}

// Measure adds a reading and returns the figure to publish.
func (m *LoadMeter) Measure(now LoadReading) LoadFigure {
	if now.At > m.last.At && now.End >= m.last.End { // truncation lowers the end
		m.rate.add(1e3 * float64(now.End-m.last.End) / (now.At - m.last.At).Seconds())
	}
	// Back-pressure, or a failure that holds up only one key, leaves a partition making progress.
	paused := now.Paused && m.last.Paused && now.Position == m.last.Position && now.Cost.Messages == m.last.Cost.Messages
	if paused { // the retries of a poison message say nothing about the others
		m.lastCost, m.recentCost = now.Cost, now.Cost
	}
	cost, costSampled := now.Cost.meanSince(m.lastCost, cmp.Or(m.cost.mean, m.previousCost))
	if !costSampled && m.costSamples == 0 {
		cost, costSampled = m.matchesPreviousOwner(now.Cost)
	}
	if costSampled {
		m.cost.add(cost)
		m.costSamples++
		m.lastCost = now.Cost
	}
	round := func(v float64) int64 { return int64(min(v+0.5, maxFigure)) }
	f := LoadFigure{
		Rate: round(m.rate.mean), Deviation: round(m.rate.deviation), Cost: round(m.cost.mean), Samples: m.rate.samples,
		Settling: m.rate.outlier != 0 || m.rate.samples < settledSamples,
		Paused:   paused,
	}
	if f.Busy() >= negligibleBusy {
		// The planner divides the variance by Samples, but a new owner has fewer samples of the cost.
		scale := math.Sqrt(max(float64(f.Samples)/m.costSamples, 1))
		f.Deviation = max(f.Deviation, round(scale*m.rate.mean*m.cost.deviation/m.cost.mean))
		f.Settling = f.Settling || costSampled && (m.cost.outlier != 0 || m.cost.samples < 2)
	}
	m.last = now
	return f
}

// matchesPreviousOwner returns the cost of the latest calls, and whether it is precise and close to
// the previous owner's. That is enough for a first sample. If an owner recovers from a slow spell
// during its first sample, the mean of all its calls would take hundreds more to become precise.
func (m *LoadMeter) matchesPreviousOwner(now HandlerCost) (cost float64, ok bool) {
	cost, precise := now.meanSince(m.recentCost, 0)
	if now.Messages-m.recentCost.Messages >= minCostCalls {
		m.recentCost = now
	}
	return cost, precise && m.previousCost > 0 && similar(int64(cost), int64(m.previousCost))
}

// average is a long mean that restarts when two samples in a row lie far to one side of it. It is
// therefore steady under noise and quick after a step.
type average struct {
	mean, deviation float64
	outlier         float64 // the last sample's distance from the mean, if it is being held back
	samples         uint8
}

func (a *average) add(sample float64) {
	distance, outlier := sample-a.mean, a.outlier
	far := math.Abs(distance) > a.tolerance()
	a.outlier = 0
	switch {
	case a.samples == 0:
		a.mean, a.samples = sample, 1
	case far && outlier == 0:
		a.outlier = distance
	case far && outlier*distance > 0:
		// The outlier may straddle the step, so it is dropped. Frequent steps raise the deviation
		// until they count as noise.
		a.mean, a.samples = sample, 1
		a.deviation += math.Abs(distance) / 8
	default:
		if outlier != 0 {
			a.include(a.mean + outlier)
		}
		a.include(sample)
	}
}

// tolerance returns how far from the mean a sample may be and still count as noise.
func (a *average) tolerance() float64 {
	if a.deviation > a.mean/2 { // bursts, of which two in a row mean nothing
		return 10 * a.deviation
	}
	return max(0.3*a.mean, 3*a.deviation)
}

func (a *average) include(sample float64) {
	a.samples = min(a.samples+1, maxSamples)
	change, span := math.Abs(sample-a.mean)-a.deviation, uint8(16)
	if change > 0 { // a young average must not look more certain than it is
		span = min(span, a.samples)
	}
	a.deviation += change / float64(span)
	a.mean += (sample - a.mean) / float64(a.samples)
}
