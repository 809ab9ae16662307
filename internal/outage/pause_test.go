package outage

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAPauseEndsWithOneCall(t *testing.T) {
	var p Pause
	p.Begin(5 * s)
	p.Begin(2 * s)
	p.Ended(0, 3, 1*s) // it started before the pause
	assert.Equal(t, 5*s, p.StartAt())

	first := p.Started(5 * s)
	assert.Equal(t, 5*s+slowCall, p.StartAt())
	p.Ended(first, 3, 6*s)
	p.Started(6 * s)
	assert.Equal(t, 5*s, p.StartAt())
	last := p.Started(6 * s)
	assert.Equal(t, 6*s+slowCall, p.StartAt())
	p.Ended(last, 3, 7*s)
	assert.False(t, p.Active())
}

func TestASlowCallLetsAnotherStart(t *testing.T) {
	var p Pause
	p.Begin(5 * s)
	assert.True(t, p.Active())
	assert.Equal(t, 5*s, p.Until())

	p.Started(6 * s)
	assert.Equal(t, 5*s+slowCall, p.StartAt(), "a call within the limit does not put off its growth")
	p.Started(11 * s)
	assert.Equal(t, 11*s+slowCall, p.StartAt())
}

func TestANewPauseAllowsOneCallAgain(t *testing.T) {
	var p Pause
	p.Begin(1 * s)
	p.Ended(p.Started(1*s), 10, 2*s)
	earlier := p.Started(2 * s)

	p.Begin(4 * s)
	assert.Equal(t, 4*s, p.StartAt())
	p.Started(4 * s)
	p.Ended(earlier, 10, 5*s)
	assert.Equal(t, 4*s+slowCall, p.StartAt())
}
