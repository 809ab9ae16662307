// Package rounds sizes the tests that play many rounds or cases. It imports no other package of this
// module, so that the tests of the pure packages can use it.
package rounds

import (
	"os"
	"testing"
)

// Count returns how many independent random rounds a test plays: short with go test -short, and otherwise full.
func Count(full, short uint64) uint64 {
	if testing.Short() {
		return short
	}
	return full
}

// few reports whether tests with costly cases play only some. make test asks for that, and CI does not.
func few() bool { return os.Getenv("MARSHAL_FEW_CASES") != "" }

// Cases returns the cases of a costly test: all of them, or only the named ones in make test.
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
	if few() {
		return named
	}
	return all
}

// First is [Cases] for a list, of which make test plays the first n.
func First[C any](n int, all []C) []C {
	if few() {
		return all[:n]
	}
	return all
}
