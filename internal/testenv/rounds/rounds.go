// Package rounds sizes the tests that play many random rounds or costly cases. By default they play
// few, so that go test is quick. The environment variable LONG_TESTS=1 makes them play all.
// Together with -short, it plays all cases but few rounds, which suits the race detector.
//
// The package imports no other package of this module, so that the tests of the pure packages can use it.
package rounds

import (
	"os"
	"testing"
)

// long reads the switch. Its name has no prefix, because the command warns of unknown MARSHAL_ variables.
func long() bool { return os.Getenv("LONG_TESTS") == "1" }

// Full reports whether tests play all their rounds: with LONG_TESTS=1 and without -short.
func Full() bool { return long() && !testing.Short() }

// Count returns how many independent random rounds a test plays: full if [Full] is true, and otherwise few.
func Count(full, few uint64) uint64 {
	if Full() {
		return full
	}
	return few
}

// Cases returns the cases of a costly test: the named ones, or all with LONG_TESTS=1.
func Cases[C any](t *testing.T, all map[string]C, names ...string) map[string]C {
	t.Helper()
	named := map[string]C{}
	for _, name := range names {
		c, ok := all[name]
		if !ok {
			t.Fatalf("there is no case %q", name)
		}
		named[name] = c
	}
	if long() {
		return all
	}
	return named
}

// Costly is [Count] for costly rounds. With LONG_TESTS=1 and -short, it returns some instead of few.
func Costly(full, some, few uint64) uint64 {
	if long() {
		return Count(full, some)
	}
	return few
}

// First is [Cases] for a list, of which the first n are played by default.
func First[C any](n int, all []C) []C {
	if long() {
		return all
	}
	return all[:n]
}
