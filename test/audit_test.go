package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// A record by nobody, and one by a member that acts as the owner of what it was never granted, are found at the end of a test.
func TestABadLogIsFoundAtTheEndOfATest(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return holds(m) == 4 })
		require.Empty(t, b.problems())
		b.AppendRecords([]byte("nonsense"))
		wrong := b.problems()
		require.Len(t, wrong, 1)
		assert.Contains(t, wrong[0], "foreign: a message of 8 bytes that cannot be read")
		b.ExpectForeign("the test has written nonsense")
		require.Empty(t, b.problems())

		other := newEnv(t)
		other.ExpectForeign("nobody writes anything strange")
		assert.Len(t, other.problems(), 1, "an exception without a need is one too many")
		other.ForeignReason = ""
	})
}
