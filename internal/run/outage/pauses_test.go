package outage

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestHandlerAndOnDeadLetterRecoverFromUnavailableSeparately(t *testing.T) {
	const concurrency, since, until = 4, time.Second, 10 * time.Second
	for down, other := range map[Target]Target{Handler: DeadLetters, DeadLetters: Handler} {
		var p Pauses
		assert.Zero(t, p.StartAt(down))
		early := p.Started(down, 0)
		p.Begin(down, since, until-1)
		p.Begin(down, since+1, until)
		p.Ended(down, early, concurrency)
		from, to := p.Period()
		assert.Equal(t, []time.Duration{since, until}, []time.Duration{from, to})
		assert.Equal(t, until, p.StartAt(other), "the whole worker waits")
		assert.Zero(t, p.Room(down, until-1))
		assert.Equal(t, 1, p.Room(down, until))
		assert.Equal(t, math.MaxInt, p.Room(other, until))

		first := p.Started(other, until)
		assert.Equal(t, until+slowCall, p.StartAt(down), "only one call of either kind may start after the pause")
		p.Ended(other, first, concurrency)
		for range concurrency {
			p.Ended(other, p.Started(other, until), concurrency)
		}
		assert.Zero(t, p.StartAt(other))

		probe := p.Started(down, until)
		assert.Zero(t, p.Room(down, until))
		assert.Equal(t, until+slowCall, p.StartAt(down))
		assert.Equal(t, 1, p.Room(down, until+slowCall), "a call that hangs does not stop the others")
		p.Ended(down, probe, concurrency)
		assert.Equal(t, 2, p.Room(down, until))
		p.Started(down, until)
		assert.Equal(t, 1, p.Room(down, until))
	}
}
