package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// The broker refuses every commit, and reports offset 0 for a partition that has no committed offset.
func TestRefusedCommitsAreNotBlamedOnAnotherClient(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 10)
		b.SetOffset("t", 0, 0)
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.UnknownMemberID, Count: -1})
		const reason = "it lists no members in the group"

		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("first", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		for range 5 {
			msg, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NoError(t, msg.Commit())
		}
		require.True(t, seen.WaitFor("warning", reason))
		flushed, closed := c.Flush(within(t, patience)), m.Close(within(t, patience))
		sought := b.marshaler("tool").Seek(within(t, patience), "t", 0, 7)
		said := seen.Lines()
		for _, err := range []error{flushed, closed, sought} {
			require.ErrorContains(t, err, reason)
			said = append(said, err.Error())
		}

		for _, offset := range []int64{7, 8} { // after the seek, and after a plain stop
			log, seen = testenv.CaptureLogs(t)
			m = b.marshaler("next", marshal.WithLogger(log))
			msg, err := b.consumer(m, marshal.ConsumerOptions{}, "t").FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.Equal(t, offset, msg.Offset)
			require.NoError(t, msg.Commit())
			m.Terminate()
			require.True(t, seen.WaitFor("warning", reason))
			said = append(said, seen.Lines()...)
		}
		for _, record := range b.log(b.readOnlyCluster(), testGroup) {
			said = append(said, record.Text)
		}
		for _, text := range said {
			assert.NotRegexp(t, "another client|consumer group|from outside to", text)
		}
	})
}
