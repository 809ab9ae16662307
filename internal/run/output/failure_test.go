package output

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTheReasonForAHeldOutputPointsToTheEarlierMessages(t *testing.T) {
	assert.Contains(t, Failure{Err: ErrNoRoom, Topic: "out"}.Reason(), "finish or skip")
}
