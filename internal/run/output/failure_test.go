package output

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFullCheckpointReasonAdvisesFinishingEarlierMessages(t *testing.T) {
	assert.Contains(t, Failure{Err: ErrNoRoom, Topic: "out"}.Reason(), "finish or skip")
}
