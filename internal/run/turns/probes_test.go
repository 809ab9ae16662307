package turns

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// A probe is a call of "marshal forward" for a newer message, which starts ahead of older ones to test
// whether the service works.
func TestProbesAlternateWithOrdinaryCallsWithinTheTotalLimit(t *testing.T) {
	p := Probes{Most: 6, Concurrency: 4, Probes: 5}
	var kinds []bool
	for p.IsNext() || p.Admits(false) {
		kinds = append(kinds, p.IsNext())
		p.Started(p.IsNext())
	}
	assert.Equal(t, []bool{true, false, true, false, true, true}, kinds)
	assert.Zero(t, p.Workers())
	p.Ended(false)
	assert.Equal(t, 6, p.Workers())
}
