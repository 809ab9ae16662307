package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestHandlerIsClassifiedAsQuickShortOrSlowByItsCallDurations(t *testing.T) {
	for name, c := range map[string]struct {
		usual    time.Duration
		waitEach int // one call in so many takes 10 ms
		want     Pace
	}{
		"empty handler":            {50 * time.Nanosecond, 1e6, Quick},
		"empty handler, preempted": {50 * time.Nanosecond, 1000, Quick},
		"computing":                {20 * time.Microsecond, 1e6, Short},
		"computing, preempted":     {3 * time.Microsecond, 1000, Short},
		"a cache that can miss":    {time.Microsecond, 50, Slow},
		"requests":                 {50 * time.Microsecond, 1e6, Slow},
	} {
		for _, before := range []time.Duration{0, ShortCall, time.Hour} {
			m := NewMeter()
			for range 10_000 {
				m.Call(before)
			}
			for i := range 12_000 {
				if m.Call(c.usual); i%c.waitEach == 0 {
					m.Call(10 * time.Millisecond)
				}
			}
			assert.Equal(t, c.want, m.Pace(), "%s, after calls of %v", name, before)
		}
	}
}

func TestBatchHandlerIsClassifiedByItsDurationPerMessage(t *testing.T) {
	for messages, want := range map[int]Pace{1: Slow, 1000: Quick} {
		m := NewMeter()
		for range 3000 {
			m.Batch(20*time.Microsecond, messages)
		}
		assert.Equal(t, want, m.Pace())
	}
}
