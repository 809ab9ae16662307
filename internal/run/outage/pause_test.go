package outage

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUnavailablePauseResumesWithOneCallAndRampsUp(t *testing.T) {
	var p Pause
	p.Begin(5 * s)
	p.Begin(2 * s)
	p.Ended(0, 3) // a call that started before the pause
	assert.Equal(t, 5*s, p.StartAt())

	first := p.Started(5 * s)
	assert.Equal(t, 5*s+slowCall, p.StartAt())
	p.Ended(first, 3)
	p.Started(6 * s)
	assert.Equal(t, 5*s, p.StartAt())
	last := p.Started(6 * s)
	assert.Equal(t, 6*s+slowCall, p.StartAt())
	p.Ended(last, 3)
	assert.False(t, p.Active())
}

func TestSlowCallAfterUnavailableLetsAnotherStart(t *testing.T) {
	var p Pause
	p.Begin(5 * s)
	assert.True(t, p.Active())
	assert.Equal(t, 5*s, p.Until())

	p.Started(6 * s)
	assert.Equal(t, 6*s+slowCall, p.StartAt(), "the time in which the worker was idle does not count")
	p.Started(11 * s)
	assert.Equal(t, 11*s+slowCall, p.StartAt())
}

func TestSecondUnavailableLimitsCallsToOneAgain(t *testing.T) {
	var p Pause
	p.Begin(1 * s)
	p.Ended(p.Started(1*s), 10)
	earlier := p.Started(2 * s)

	p.Begin(4 * s)
	assert.Equal(t, 4*s, p.StartAt())
	p.Started(4 * s)
	p.Ended(earlier, 10)
	assert.Equal(t, 4*s+slowCall, p.StartAt())
}
