package marshal

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

// waitText waits for an event of the given kind whose text contains part.
func (h *eventRecorder) waitText(t *testing.T, kind EventKind, part string) {
	t.Helper()
	eventually(t, part, func() bool {
		return slices.ContainsFunc(h.of(kind), func(e Event) bool { return strings.Contains(e.Text, part) })
	})
}

func TestEachKindOfForeignRecordIsReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.SkipAudit = "the test writes foreign records"
		m := b.marshaler("a")
		heard := listen(t, m)
		b.AppendRecords([]byte("nonsense"), []byte("more nonsense"), testenv.ForeignHeartbeat(), testenv.ForeignHeartbeat())
		b.forgeNext(m, func(f *testenv.FakeMember) {
			f.Seq += 1000
			f.Heartbeat()
		})
		heard.waitText(t, ForeignRecord, "names this process")
		heard.waitText(t, ForeignRecord, "has never joined")
		heard.waitText(t, ForeignRecord, "cannot be read")
		assert.Len(t, heard.of(ForeignRecord), 3, "repeats of one kind must still be suppressed")
		_ = m.Close(within(t, time.Millisecond)) // its Leave would be ignored, as older than the forged record
	})
}

func TestASingleSkippedBatchIsLogged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.SkipAudit = "the batch is too large to be a member's"
		log, seen := testenv.CaptureLogs(t)
		b.marshaler("a", WithLogger(log))
		b.appendOversizedBatch()
		eventually(t, "the warning", func() bool { return seen.Has("warning", "skipping a batch that cannot be read") })
	})
}

func TestEachProcessWithThisClientIDIsReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		heard := listen(t, b.marshaler("a"))
		for id := range byte(3) {
			other := b.NewFakeMember(id + 1)
			other.TTL = lease.MaxTTL
			other.Join("a")
			heard.waitText(t, ClientIDInUse, other.ID.String())
		}
		assert.Len(t, heard.of(ClientIDInUse), 3)
	})
}

func TestEachMemberThatDisagreesOnClaimEntireTopicIsReported(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		b.consumer(m, ConsumerOptions{}, "t")
		heard := listen(t, m)
		for _, client := range []string{"second", "third"} {
			b.consumer(b.marshaler(client), ConsumerOptions{ClaimEntireTopic: true}, "t")
			heard.waitText(t, MixedClaims, client)
		}
		assert.Len(t, heard.of(MixedClaims), 2)
	})
}

func TestARefusedJoinIsReportedAndMakesTheMemberUnhealthy(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m := b.marshaler("a")
		heard := listen(t, m)
		synctest.Wait() // waits until the first heartbeat is written, which could otherwise use up the refusals
		// After a batch is refused, its first record is sent alone, so two refusals reach the Join.
		b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: MarshalTopic, Err: kerr.MessageTooLarge, Count: 2})
		b.consumer(m, ConsumerOptions{}, "t")
		heard.waitText(t, Trouble, "raise max.message.bytes")
		heard.waitText(t, Trouble, "use fewer topics")
		assert.ErrorContains(t, m.Healthy(), "use fewer topics")
		assert.Zero(t, claimCount(m))
	})
}

func TestAWorkerWhoseRecordsAreAllRefusedWritesSlowlyAndRecovers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		const ttl, interval = 10 * time.Second, time.Second
		m := b.marshaler("a", WithLease(ttl, interval))
		b.consumer(m, ConsumerOptions{}, "t")
		require.Eventually(t, func() bool { return claimCount(m) > 0 }, time.Minute, 10*time.Millisecond)

		// The limited count ends a retry loop that never pauses, in which the fake clock would never advance.
		refusals := b.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: MarshalTopic, Err: kerr.MessageTooLarge, Count: 1000})
		require.Eventually(t, func() bool { return m.Healthy() != nil }, time.Minute, 10*time.Millisecond)
		assert.Less(t, refusals.Hits(), 3*int(ttl/interval), "expected two writes in each interval, and a few extra heartbeats")

		refusals.Remove()
		assert.Eventually(t, func() bool { return m.Healthy() == nil && claimCount(m) > 0 }, time.Minute, 10*time.Millisecond)
	})
}
