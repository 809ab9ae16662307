package clock

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
)

func TestClockReadsTheLinuxBootTimeExceptUnderSynctest(t *testing.T) {
	assert.Positive(t, New().Tick().Boot)
	synctest.Test(t, func(t *testing.T) {
		assert.Zero(t, New().Tick().Boot)
	})
}
