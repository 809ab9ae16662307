package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// At the end of each test, an audit checks the coordination topic. It reports a foreign record (one
// that no Marshal worker wrote) unless the test expects one. It also reports a test that expects
// foreign records and has none.
func TestAuditReportsForeignRecordsUnlessExpected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{}, "t")
		eventually(t, "claims", func() bool { return claimCount(m) == 4 })
		require.Empty(t, b.problems())
		b.AppendRecords([]byte("nonsense"))
		wrong := b.problems()
		require.Len(t, wrong, 1)
		assert.Contains(t, wrong[0], "foreign: a message of 8 bytes that cannot be read")
		b.ExpectForeign("the test has written nonsense")
		require.Empty(t, b.problems())

		other := newEnv(t)
		other.ExpectForeign("no foreign record is written, so this expectation fails")
		assert.Len(t, other.problems(), 1, "an unnecessary ExpectForeign must be reported")
		other.ForeignReason = ""
	})
}
