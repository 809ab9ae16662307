package keyqueue

import "time"

// Backoff returns the delay after a number of consecutive failures. The first is between shortest
// and twice that, and the range doubles until it ends at longest. jitter, from 0 to 1, selects a
// point in the range.
func Backoff(shortest, longest time.Duration, failures int, jitter float64) time.Duration {
	ceiling := longest
	if shortest <= longest>>failures {
		ceiling = shortest << failures
	}
	floor := max(ceiling/2, shortest)
	return floor + time.Duration(jitter*float64(ceiling-floor))
}
