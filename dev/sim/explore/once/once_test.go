package once

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestExactlyOnceLosesAndRepeatsNoOutput(t *testing.T) {
	r := Search()
	t.Logf("%d states, %d transitions", r.States, r.Transitions)
	require.Empty(t, r.Violation, r.Script)
	assert.Positive(t, r.Finished, "the search must reach a state with all outputs committed before and after the Seek")
	assert.Positive(t, r.Warned, "the search must reach the warning about a lost seek mark")
}
