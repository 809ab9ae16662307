//go:build unix

package test

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// These tests freeze a process with SIGSTOP, which Windows lacks.

// A process is stopped with messages buffered and one in flight, and resumes after another worker has
// taken its partition. It delivers none of the buffered messages, except the one that may already be in
// ConsumeChannel. Commit does no I/O, so it may still accept the message in flight just after the
// process resumes. That commit has no effect, and Commit fails as soon as the process has read the
// coordination topic.
func TestSuspendedOwnerDeliversNothingAfterResuming(t *testing.T) {
	t.Parallel()
	for way, offered := range map[workers.Reading]int{workers.Channel: 1, workers.Fetch: 0, workers.Messages: 0, workers.Batches: 0} {
		t.Run(string(way), func(t *testing.T) {
			t.Parallel()
			b := newEnv(t)
			b.CreateFilled("t", 499)
			q := b.marshaler("q", unhurried)
			x := b.child(workers.Worker{TTL: 600 * time.Millisecond, Read: way, Pace: 100 * time.Millisecond, Options: marshal.ConsumerOptions{
				MaxInFlight: 20, CommitInterval: 50 * time.Millisecond, WatchInterval: 200 * time.Millisecond,
			}})
			eventually(t, "the child process to receive messages", func() bool { return len(x.recorded().Handouts) >= 3 })
			x.signal(syscall.SIGSTOP)
			k := collect(t, b.consumer(q, marshal.ConsumerOptions{GreedyClaims: true, CommitInterval: 50 * time.Millisecond}, "t"))
			b.ProduceNumbered("t", 1, 499, 1)
			lowest := int64(-1) // the child may have been stopped before it recorded an offset
			assertOffsetNotLower := func() {
				next := partitionState(q, "t", 0).Next
				assert.GreaterOrEqual(t, next, lowest, "the committed offset must not decrease")
				lowest = next
			}
			eventually(t, "the new owner to read the remaining messages", func() bool { assertOffsetNotLower(); return slices.Contains(k.Offsets("t", 0), 499) })

			resumed := testutil.Now()
			x.signal(syscall.SIGCONT)
			eventually(t, "the child process to rejoin", func() bool { assertOffsetNotLower(); return memberCount(q) == 2 })
			require.NoError(t, x.Hurry())
			q.Terminate()
			b.ProduceNumbered("t", 1, 500, 50)
			b.WaitCommitted("t", 0, 550)
			x.signal(syscall.SIGTERM)
			require.NoError(t, x.Wait(within(t, patience)))

			stale := slices.DeleteFunc(x.recorded().Handouts, func(h testutil.Handout) bool { return h.Before < resumed || h.Token > k.Token("t", 0) })
			assert.LessOrEqual(t, len(stale), offered, "delivered after the resume: %v", stale)
		})
	}
}

// A stopped process gets SIGTERM just as it resumes, after another worker has taken its partition. Its
// releases free nothing. Its shutdown is confirmed, because the coordination topic shows that it owns
// nothing. It gets a ClaimLost event, and no ClaimReleased.
func TestReleaseByFormerOwnerFreesNothing(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]string{"another client": "q", "the same client id": "p"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newEnv(t)
			b.CreateFilled("t", 99)
			x := b.child(workers.Worker{TTL: 600 * time.Millisecond, Pace: 100 * time.Millisecond})
			eventually(t, "the child process to receive messages", func() bool { return len(x.recorded().Handouts) >= 3 })
			x.signal(syscall.SIGSTOP)
			q := b.marshaler(next, unhurried)
			kq := collect(t, b.consumer(q, marshal.ConsumerOptions{}, "t"))
			b.ProduceNumbered("t", 1, 99, 1)
			eventually(t, "the new owner to read all messages", func() bool { n := len(kq.Offsets("t", 0)); return n > 0 && kq.Offsets("t", 0)[n-1] == 99 })
			r := b.marshaler("r", unhurried)
			kr := collect(t, b.consumer(r, marshal.ConsumerOptions{GreedyClaims: true}, "t")) // This member would claim a free partition at once.
			eventually(t, "the third member to join", func() bool { return memberCount(r) == 2 })
			held := partitionState(q, "t", 0)
			require.NotEmpty(t, held.Instance)
			x.signal(syscall.SIGTERM) // The signal is delivered when the process resumes.
			x.signal(syscall.SIGCONT)
			require.NoError(t, x.Wait(within(t, patience)))
			assert.NotContains(t, x.log(), "without confirmation")
			assert.Contains(t, x.log(), "event="+marshal.ClaimLost.String())
			ends := slices.DeleteFunc(x.recorded().Holdings, func(h testutil.Holding) bool { return !h.Over })
			assert.Len(t, ends, 1, "the lost claim must not also be released")
			b.ProduceNumbered("t", 1, 100, 20)
			eventually(t, "the new owner to read the new messages", func() bool { n := len(kq.Offsets("t", 0)); return kq.Offsets("t", 0)[n-1] == 119 })
			now := partitionState(q, "t", 0)
			assert.Equal(t, []any{held.Instance, held.Epoch}, []any{now.Instance, now.Epoch}, "the new owner must keep its claim")
			assert.Zero(t, kr.Count(), "the third member must get no messages")
		})
	}
}
