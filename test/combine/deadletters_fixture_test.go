package combine

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	topicreader "github.com/kafka-marshal/marshal/internal/consume/reader"
	"github.com/kafka-marshal/marshal/testutil"
)

// deadLetterFixture is a fixture in which every message becomes a dead letter, and operators replay and
// discard them. A dead letter is identified by the offset of its source message. Each message has its
// own key.
type deadLetterFixture struct {
	*fixture
	worker     *process
	ops, other *marshal.Admin // two operators
	produced   int64
	hidesIDs   atomic.Bool

	// fixture.mu guards these.
	failing  map[int64]bool          // messages whose next replay fails again
	held     map[int64]chan struct{} // messages whose replay lasts until the channel is closed
	replayed map[int64]int           // the number of replay calls for each message
}

// withDeadLetters runs f with a deadLetterFixture. At first the brokers report no topic IDs.
func withDeadLetters(t *testing.T, f func(*testing.T, *deadLetterFixture), options ...testutil.Option) {
	withFixture(t, 1, func(t *testing.T, base *fixture) {
		s := &deadLetterFixture{fixture: base, failing: map[int64]bool{}, held: map[int64]chan struct{}{}, replayed: map[int64]int{}}
		s.hidesIDs.Store(true)
		s.k.OnResponse(func(response kmsg.Response) {
			if metadata, ok := response.(*kmsg.MetadataResponse); ok && s.hidesIDs.Load() {
				for i := range metadata.Topics {
					metadata.Topics[i].TopicID = [16]byte{}
				}
			}
		})
		s.ro = marshal.RunOptions{DeadLetterTopic: "dlq", Concurrency: 64}
		s.worker, s.ops, s.other = s.start("w", s.handle), s.newAdmin("ops"), s.newAdmin("other")
		t.Cleanup(s.release)
		f(t, s)
	}, options...)
}

func (s *deadLetterFixture) newAdmin(client string) *marshal.Admin {
	cluster, err := marshal.Dial(client, s.k.Addrs(), marshal.WithSaramaConfig(s.k.Config(client)), marshal.WithLogger(quietLogger()))
	must(s.t, err)
	s.t.Cleanup(cluster.Terminate)
	return cluster.Admin()
}

func (s *deadLetterFixture) handle(ctx context.Context, _ *process, batch []*marshal.Message) error {
	offset, fails := batch[0].Offset, true
	if marshal.IsReplay(ctx) {
		s.mu.Lock()
		s.replayed[offset]++
		fails = s.failing[offset]
		delete(s.failing, offset)
		released := s.held[offset]
		s.mu.Unlock()
		if released != nil {
			<-released
		}
	}
	if fails {
		return marshal.Permanent(errors.New("bad"))
	}
	return nil
}

// fail creates n dead letters, one after the other, and returns their source offsets.
func (s *deadLetterFixture) fail(n int) (offsets []int64) {
	for range n {
		s.put(0, 1, func(int) string { return distinctKey(int(s.produced)) })
		offsets, s.produced = append(offsets, s.produced), s.produced+1
		time.Sleep(50 * ms)
	}
	require.True(s.t, within(time.Minute, func() bool { return s.committed(0) == s.produced }))
	return offsets
}

func (s *deadLetterFixture) recreate(partitions int32) {
	must(s.t, s.k.RecreateTopic("dlq", partitions, nil))
}

func (s *deadLetterFixture) upgrade() { s.hidesIDs.Store(false) }

// waiting returns the waiting dead letters, and those of them that are being replayed. Both are sorted.
func (s *deadLetterFixture) waiting() (all, replaying []int64) {
	for l, err := range s.ops.DeadLetters(bg, "g", marshal.DeadLetterFilter{}) {
		must(s.t, err)
		if all = append(all, l.Offset); l.Replaying {
			replaying = append(replaying, l.Offset)
		}
	}
	slices.Sort(all)
	slices.Sort(replaying)
	return all, replaying
}

func (s *deadLetterFixture) requireWaiting(want ...int64) {
	s.t.Helper()
	all, _ := s.waiting()
	require.Equal(s.t, want, all, "the waiting dead letters")
}

// replayCounts is the part of a ReplayResult that these tests expect not to be zero.
type replayCounts struct{ handled, failedAgain, skipped int }

func (s *deadLetterFixture) replay(ctx context.Context, admin *marshal.Admin, o marshal.ReplayOptions, offsets ...int64) replayCounts {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	r, err := admin.Replay(ctx, "g", marshal.DeadLetterFilter{Offsets: offsets}, o)
	must(s.t, err)
	require.Equal(s.t, r.Selected, r.Handled+r.FailedAgain+r.Skipped, "%+v", r)
	return replayCounts{r.Handled, r.FailedAgain, r.Skipped}
}

// replaySuccessfully replays dead letters, and the handler accepts them.
func (s *deadLetterFixture) replaySuccessfully(offsets ...int64) {
	s.t.Helper()
	require.Equal(s.t, replayCounts{handled: len(offsets)}, s.replay(bg, s.other, marshal.ReplayOptions{}, offsets...))
}

// failAgain replays dead letters. The handler rejects them, so they become new dead letters.
func (s *deadLetterFixture) failAgain(offsets ...int64) {
	s.t.Helper()
	s.mu.Lock()
	for _, offset := range offsets {
		s.failing[offset] = true
	}
	s.mu.Unlock()
	require.Equal(s.t, replayCounts{failedAgain: len(offsets)}, s.replay(bg, s.other, marshal.ReplayOptions{}, offsets...))
}

func (s *deadLetterFixture) discard(offsets ...int64) marshal.ControlResult {
	s.t.Helper()
	r, err := s.other.Discard(bg, "g", marshal.DeadLetterFilter{Offsets: offsets}, noOptions)
	must(s.t, err)
	return r
}

// hold starts a replay whose handler calls block until release is called.
func (s *deadLetterFixture) hold(offsets ...int64) {
	s.t.Helper()
	s.mu.Lock()
	for _, offset := range offsets {
		s.held[offset] = make(chan struct{})
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(bg, time.Second)
	defer cancel()
	r, err := s.ops.Replay(ctx, "g", marshal.DeadLetterFilter{Offsets: offsets}, marshal.ReplayOptions{})
	require.ErrorIs(s.t, err, context.DeadlineExceeded)
	require.Equal(s.t, len(offsets), r.Recorded)
}

// release unblocks the handler calls of the replays that the method hold has started. It then gives the
// worker time to report their success.
func (s *deadLetterFixture) release() {
	s.mu.Lock()
	for _, released := range s.held {
		close(released)
	}
	clear(s.held)
	s.mu.Unlock()
	time.Sleep(time.Second)
}

// continueHeld calls Replay again for dead letters whose earlier replay is still blocked in the
// handler. While Replay waits, it unblocks all such handler calls.
func (s *deadLetterFixture) continueHeld(offsets ...int64) {
	s.t.Helper()
	released := make(chan struct{})
	time.AfterFunc(time.Second, func() { s.release(); close(released) })
	got := s.replay(bg, s.ops, marshal.ReplayOptions{}, offsets...)
	<-released
	require.Equal(s.t, replayCounts{handled: len(offsets)}, got)
}

func (s *deadLetterFixture) replayCalls() map[int64]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.replayed)
}

// replayInterrupted replays with OmitSuperseded, and calls interfere after the command's nth fetch of
// dead letters or source messages. The command makes at least two fetches.
func (s *deadLetterFixture) replayInterrupted(n int, interfere func(), offsets ...int64) replayCounts {
	s.t.Helper()
	ctx := topicreader.OnProgress(bg, func() {
		if n--; n == 0 {
			interfere()
		}
	})
	return s.replay(ctx, s.ops, marshal.ReplayOptions{OmitSuperseded: true}, offsets...)
}

// replayJoiningLate replays, and calls interfere after the command has selected its dead letters and
// before it has joined the group.
func (s *deadLetterFixture) replayJoiningLate(interfere func(), offsets ...int64) replayCounts {
	s.t.Helper()
	join := s.k.Faults().Add(testutil.Fault{Client: "ops", Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.DelayRequests})
	done := make(chan struct{})
	time.AfterFunc(time.Second, func() {
		defer close(done)
		defer join.Remove()
		interfere()
	})
	defer func() { <-done }()
	return s.replay(bg, s.ops, marshal.ReplayOptions{}, offsets...)
}
