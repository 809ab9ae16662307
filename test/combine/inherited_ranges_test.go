package combine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// doubt is a condition that makes a worker doubt the finished ranges that it has inherited, because the
// partition may have been truncated. raise starts the condition, which lasts until heal is called.
type doubt struct {
	raise     func(s *fixture) (heal func())
	confirmed bool // the leader can confirm the ranges
}

// elect gives t/0 a new leader, which has all records. edit may change the leader's OffsetForLeaderEpoch responses.
func (s *fixture) elect(edit func(*kmsg.OffsetForLeaderEpochResponseTopicPartition)) (heal func()) {
	heal = s.k.OnResponse(func(r kmsg.Response) {
		if r, ok := r.(*kmsg.OffsetForLeaderEpochResponse); ok {
			edit(&r.Topics[0].Partitions[0])
		}
	})
	must(s.t, s.k.Kfake().MoveTopicPartition("t", 0, 0))
	s.put(0, 1, func(int) string { return "new" }) // kfake knows an epoch's end only when the next has a record
	return heal
}

var doubts = map[string]doubt{
	"an election": {confirmed: true, raise: func(s *fixture) func() {
		return s.elect(func(*kmsg.OffsetForLeaderEpochResponseTopicPartition) {})
	}},
	"requests fail for a while": {confirmed: true, raise: func(s *fixture) func() {
		until := time.Now().Add(8 * time.Second)
		return s.elect(func(p *kmsg.OffsetForLeaderEpochResponseTopicPartition) {
			if time.Now().Before(until) {
				p.ErrorCode = kerr.NotLeaderForPartition.Code
			}
		})
	}},
	"requests keep failing": {raise: func(s *fixture) func() {
		return s.elect(func(p *kmsg.OffsetForLeaderEpochResponseTopicPartition) { p.ErrorCode = kerr.UnknownServerError.Code })
	}},
	"the leader cannot tell": {raise: func(s *fixture) func() {
		return s.elect(func(p *kmsg.OffsetForLeaderEpochResponseTopicPartition) { p.LeaderEpoch, p.EndOffset = -1, -1 })
	}},
	"the high watermark lags": {raise: func(s *fixture) func() {
		s.put(0, 1, func(int) string { return "new" })
		return s.k.OnFetch("t", 0, func(p *kmsg.FetchResponseTopicPartition) { p.HighWatermark, p.LastStableOffset = 2, 2 })
	}},
}

// Worker a finishes offsets 1 and 2 of key k while offset 0 waits. Worker b gets a reason to doubt
// those finished offsets, and stops if it redelivers offset 1. Worker c finishes the partition. The
// last call for key k must be for offset 2.
func TestNewestMessageOfAKeyIsHandledLastIfFinishedRangesAreInDoubt(t *testing.T) {
	for name, doubt := range rounds.Cases(t, doubts, "the high watermark lags") {
		for _, once := range []bool{false, true} {
			for _, when := range []string{"before the start", "during OnAssigned"} {
				t.Run(fmt.Sprintf("%s/ExactlyOnce=%v/%s", name, once, when), func(t *testing.T) {
					withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
						s.co.ExactlyOnce = once
						checkKeyAcrossThreeOwners(t, s, doubt, when == "during OnAssigned")
					})
				})
			}
		}
	}
}

func checkKeyAcrossThreeOwners(t *testing.T, s *fixture, doubt doubt, inHook bool) {
	if s.bo != nil {
		s.bo.Size = 1
	}
	var mu sync.Mutex
	var calls []int64 // of key k
	called := func() []int64 {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(calls)
	}
	handler := func(_ context.Context, p *process, batch []*marshal.Message) error {
		m := batch[0]
		if m.Offset == 0 && p.id != "c" {
			return marshal.RetryAfter(errDown, time.Hour)
		}
		if string(m.Key) != "k" {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		calls = append(calls, m.Offset)
		if p.id == "b" {
			p.cancel()
		}
		return m.Emit(marshal.Output{Topic: "out", Key: m.Key})
	}
	s.put(0, 3, func(i int) string { return []string{"x", "k", "k"}[i] })
	a := s.start("a", handler)
	require.True(t, within(time.Minute, func() bool { return len(called()) == 2 }))
	a.stop()

	var heal atomic.Pointer[func()]
	raise := sync.OnceFunc(func() { heal.Store(new(doubt.raise(s))) })
	if inHook {
		s.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, _ *marshal.Claim) error {
			raise()
			return sleep(ctx, time.Second)
		}}
	} else {
		raise()
	}
	b := s.start("b", handler)
	time.Sleep(time.Minute)
	b.stop()
	(*heal.Load())()
	s.start("c", handler)
	require.True(t, within(time.Minute, func() bool { return s.committed(0) == 4 }))

	want := []int64{1, 2}
	if !doubt.confirmed && !s.co.ExactlyOnce {
		want = []int64{1, 2, 1, 2}
	}
	assert.Equal(t, want, called())
	outputs, err := readCommitted(s.k, "out", 1)
	require.NoError(t, err)
	assert.Len(t, outputs, len(want))
}

// Claim.Progress in OnAssigned normally drops inherited ranges. Those that the transaction's checkpoint
// covers must stay finished, because the checkpoint would restore them.
func TestClaimProgressKeepsFinishedRangesThatATransactionCommitted(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.co.ExactlyOnce = true
		s.put(0, 4, func(i int) string { return []string{"x", "x", "k", "k"}[i] })
		var calls atomic.Int64
		handler := func(_ context.Context, p *process, batch []*marshal.Message) error {
			if string(batch[0].Key) == "k" {
				calls.Add(1)
			} else if p.id == "a" {
				return marshal.RetryAfter(errDown, time.Hour)
			}
			return nil
		}
		a := s.start("a", handler)
		require.True(t, within(time.Minute, func() bool { return calls.Load() == 2 }))
		a.stop()
		s.co.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, c *marshal.Claim) error { return c.Progress(ctx, 1) }}
		s.start("b", handler)
		require.True(t, within(time.Minute, func() bool { return s.committed(0) == 4 }))
		assert.EqualValues(t, 2, calls.Load())
	})
}
