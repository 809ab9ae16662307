//go:build marshalbreak

package unusual

import (
	"testing"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
)

// A replay that stops at an empty Fetch must show in what the workers deliver.
func TestBrokenRules(t *testing.T) {
	t.Run(rule.EmptyFetch.String(), func(t *testing.T) {
		rule.Break(rule.EmptyFetch)
		defer rule.Break(rule.None)
		for seed := range uint64(100) {
			if r := runSeed(t, seed, t.TempDir()); r.Overlaps > 0 {
				t.Logf("caught by the script after %d seeds: %s", seed+1, r.Line())
				return
			}
		}
		t.Error("no seed had overlapping owners")
	})
}
