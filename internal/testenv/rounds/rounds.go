// Package rounds sizes tests that play many independent random rounds. It imports no other package of
// this module, so that the tests of the pure packages can use it.
package rounds

import "testing"

// Count returns how many rounds a test plays: short with go test -short, and otherwise full.
func Count(full, short uint64) uint64 {
	if testing.Short() {
		return short
	}
	return full
}
