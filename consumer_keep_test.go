package marshal

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// Terminate(false) accepts commits during its first flush. Their offsets reach the coordination topic
// even if the deadline leaves no time to confirm them, so the next run repeats none of those messages.
func TestTerminateWithoutReleaseSavesCommitsMadeWhileTheBrokerIsSlow(t *testing.T) {
	const delay = 200 * time.Millisecond
	for _, slow := range []kmsg.Key{kmsg.Produce, kmsg.OffsetCommit} {
		for _, tc := range []struct {
			deadline time.Duration
			next     int64
		}{
			{0, 5},              // there is no time for the first flush
			{delay / 2, 10},     // the first flush times out
			{delay * 3 / 2, 10}, // the second flush times out
			{callLimit, 10},
		} {
			simulateSubtest(t, fmt.Sprint(slow.Name(), " ", tc.deadline), func(t *testing.T) {
				b := newEnv(t)
				require.NoError(t, b.CreateTopic("t", 1, nil))
				b.ProduceNumbered("t", 1, 0, 20)
				m := b.marshaler("a")
				c := b.consumer(m, rareCommits, "t")
				held := testenv.FetchUncommitted(t, c, 10)
				require.NoError(t, c.Flush(within(t, patience)))

				fault := b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{slow}, Do: testutil.DelayRequests, Delay: delay})
				for _, msg := range held[:5] {
					require.NoError(t, msg.Commit())
				}
				result := make(chan error, 1)
				ctx := within(t, tc.deadline)
				go func() { result <- c.terminate(ctx, false, ErrTerminated) }()
				time.Sleep(delay / 4)
				for _, msg := range held[5:] {
					if msg.Offset < tc.next {
						assert.NoError(t, msg.Commit())
					} else {
						assert.ErrorIs(t, msg.Commit(), ErrTerminated)
					}
				}

				if err := <-result; tc.deadline == callLimit {
					assert.NoError(t, err)
					assert.Equal(t, tc.next, partitionState(m, "t", 0).Next, "in the coordination topic")
					assert.Equal(t, tc.next, b.CommittedSum("t", 1), "in Kafka")
				} else {
					assert.ErrorIs(t, err, context.DeadlineExceeded)
				}
				m.Terminate()
				fault.Remove()
				restarted := b.consumer(b.marshaler("a"), rareCommits, "t")
				assert.Equal(t, tc.next, testenv.FetchUncommitted(t, restarted, 1)[0].Offset)
			})
		}
	}
}
