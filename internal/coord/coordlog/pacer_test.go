package coordlog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCoordinationReaderLingersOnlyWhenHeartbeatsAreFrequent(t *testing.T) {
	const beat = 2 * time.Second
	t0 := time.Unix(1_000_000, 0)
	// run feeds perBeat heartbeats per interval, one at a time, and returns the last result.
	run := func(p *Pacer, from time.Duration, perBeat, beats int) (at time.Duration, linger time.Duration) {
		for i := range perBeat * beats {
			at = from + time.Duration(i+1)*beat/time.Duration(perBeat)
			linger = p.Linger(1, false, t0.Add(at))
		}
		return at, linger
	}
	t.Run("large group", func(t *testing.T) {
		p := &Pacer{Heartbeat: beat}
		at, linger := run(p, 0, 100, 3)
		require.Equal(t, 100*time.Millisecond, linger)
		require.Zero(t, p.Linger(1, true, t0.Add(at)), "an urgent record")
		at, linger = run(p, at, 100, 1)
		require.Zero(t, linger, "one interval later")
		_, linger = run(p, at, 100, 2)
		require.Equal(t, 100*time.Millisecond, linger, "three intervals later")
	})
	t.Run("small group", func(t *testing.T) {
		_, linger := run(&Pacer{Heartbeat: beat}, 0, 30, 5)
		require.Zero(t, linger)
	})
	t.Run("group shrinks", func(t *testing.T) {
		p := &Pacer{Heartbeat: beat}
		at, linger := run(p, 0, 100, 3)
		require.NotZero(t, linger)
		_, linger = run(p, at, 5, 3)
		require.Zero(t, linger)
	})
	t.Run("long silence", func(t *testing.T) {
		p := &Pacer{Heartbeat: beat}
		at, _ := run(p, 0, 100, 3)
		require.Zero(t, p.Linger(0, false, t0.Add(at+3*beat)))
	})
}
