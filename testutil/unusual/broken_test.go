//go:build marshalbreak

package unusual

import (
	"testing"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// This test deliberately breaks a protocol rule, so that a worker stops reading the coordination topic
// at an empty Fetch response. The delivery logs must then show overlapping owners.
func TestBrokenRules(t *testing.T) {
	t.Run(rule.EmptyFetch.String(), func(t *testing.T) {
		rule.Break(rule.EmptyFetch)
		defer rule.Break(rule.None)
		for seed := range uint64(100) {
			if r := runSeed(t, seed, t.TempDir()); r.Overlaps > 0 {
				t.Logf("caught by the script after %d seeds: %s", seed+1, r.Line()) // dev/mutants parses this line
				return
			}
		}
		t.Error("no seed had overlapping owners")
	})
}
