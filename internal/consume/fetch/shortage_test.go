package fetch

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAdviceOnAMemoryShortageSuggestsOnlyAValidLimit(t *testing.T) {
	f := newTestBroker(0).f
	var advice error
	f.config.Hooks.Report = func(p Problem) { advice = p.Err }
	f.reportStarvation(2046 << 20)
	assert.ErrorContains(t, advice, "from 64 MiB to 2047 MiB")
	f.reportStarvation(2047 << 20)
	assert.ErrorContains(t, advice, "add workers")
	assert.NotContains(t, advice.Error(), "2048")
}
