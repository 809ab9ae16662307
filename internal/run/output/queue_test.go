package output

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// testInput is one input partition with its own Queue of outputs, set up for transactions. It also acts
// as the partition's Owner.
type testInput struct {
	Input
	queue    Queue
	added    int64
	finished []int64
	removed  []int64 // finished or dropped
	drains   int
}

func newTestInput(t *testing.T) *testInput {
	in := &testInput{queue: Queue{TakeAll: true, CoordinationTopic: "__marshal", Backoff: func(int) time.Duration { return time.Minute }}}
	in.queue.Share = func() int { return 1 << 20 }
	in.Input = Input{Ctx: t.Context(), Owner: in}
	return in
}

func (in *testInput) Open() bool     { return true }
func (in *testInput) Failed(Failure) {}
func (in *testInput) Drained()       { in.drains++ }

func (in *testInput) Removed(e *Entry, finished bool) {
	in.removed = append(in.removed, offsets([]*Entry{e})...)
	if finished {
		in.finished = append(in.finished, offsets([]*Entry{e})...)
	}
}

// add adds an entry with the next offset for each key.
func (in *testInput) add(topic string, keys ...uint64) {
	for _, key := range keys {
		in.queue.Add(&Entry{Input: &in.Input, Offset: in.added, Records: []kafka.Record{{Topic: topic}}}, key, 0)
		in.added++
	}
}

func (in *testInput) take() []*Entry { return in.queue.Take(1<<30, nil, 0) }

func (in *testInput) settle(outcome Outcome, err error, entries ...*Entry) {
	for _, e := range entries {
		e.Outcome, e.Err = outcome, err
		in.queue.Settle(e, 0)
	}
}

func offsets(entries []*Entry) (all []int64) {
	for _, e := range entries {
		if bundled := e.Bundled(); bundled != nil {
			all = append(all, bundled...)
		} else {
			all = append(all, e.Offset)
		}
	}
	return all
}

// A sequence is a list of entries that are written in order. The keys of a partition share one, and a
// key gets its own when a write fails.
func TestOutputsOfAllKeysAreWrittenInOneOrderUntilAWriteFails(t *testing.T) {
	in := newTestInput(t)
	in.add("out", 1, 3, 1, 3)
	taken := in.take()
	require.Equal(t, []int64{0, 1, 2, 3}, offsets(taken))
	require.Empty(t, in.sequences)

	in.add("out", 1, 3)
	in.settle(Finished, nil, taken[1])
	in.settle(Refused, kafka.ErrTooLarge, taken[0])
	require.Equal(t, []int64{1}, in.finished, "a written message must not wait for another key")
	require.Empty(t, in.take(), "both keys still have an entry that is being written")
	in.settle(Again, nil, taken[2])
	in.settle(Finished, nil, taken[3])
	require.Zero(t, in.drains)

	in.add("out", 1, 3)
	taken = in.take()
	require.Equal(t, []int64{5, 7}, offsets(taken))
	in.settle(Finished, nil, taken...)
	require.Equal(t, 1, in.drains)

	in.add("out", 3, 5, 3)
	require.Equal(t, []int64{8, 9, 10}, offsets(in.take()))
	require.Len(t, in.sequences, 1)
}

func TestOutputToTheCoordinationTopicHoldsBackOnlyItsKey(t *testing.T) {
	in := newTestInput(t)
	in.add("out", 1, 3)
	in.add("__marshal", 1)
	in.add("out", 1, 5)
	taken := in.take()
	require.ElementsMatch(t, []int64{0, 1, 4}, offsets(taken))
	in.settle(Finished, nil, taken...)
	require.Empty(t, in.take())
	in.queue.Drop(&in.Input, func(e *Entry) bool { return e.Offset == 2 })
	require.Equal(t, []int64{3}, offsets(in.take()))
}

func TestOutputQueueKeepsKeyOrderAndCountsUnderRandomFailures(t *testing.T) {
	const keys = 5
	bundles := 0
	for seed := range uint64(24) {
		in, random := newTestInput(t), rand.New(rand.NewPCG(seed, 0))
		var keyOf []uint64
		var taken []*Entry
		dropped, written := map[int64]bool{}, map[int64]bool{}
		unwritten := map[uint64][]int64{} // offsets by key; some may already be dropped or written
		pending := 0                      // the number of outputs in the queue
		for step := 0; step < 300 || in.Bytes() > 0; step++ {
			require.Less(t, step, 100_000, "seed %d", seed)
			now := time.Duration(step) * time.Minute
			switch n := random.IntN(100); {
			case n < 30 && step < 300:
				for range 1 + int(seed%2)*random.IntN(2)*random.IntN(40) { // bursts of messages make the queue bundle their outputs
					key := 2*random.Uint64N(keys) + 1
					keyOf, unwritten[key] = append(keyOf, key), append(unwritten[key], in.added)
					pending += len(randomOutputs(in.added))
					in.emitFor(key)
				}
			case n < 50:
				in.queue.Advance(now)
				more := in.queue.Take(random.IntN(3000+int(seed%2)*50_000), nil, now)
				busy := map[uint64]bool{}
				for _, offset := range offsets(taken) {
					busy[keyOf[offset]] = true
				}
				require.False(t, slices.ContainsFunc(offsets(more), func(offset int64) bool { return dropped[offset] || busy[keyOf[offset]] }), "seed %d", seed)
				byKey := map[uint64][]int64{}
				for _, offset := range offsets(more) {
					byKey[keyOf[offset]] = append(byKey[keyOf[offset]], offset)
				}
				for key, got := range byKey {
					unwritten[key] = slices.DeleteFunc(unwritten[key], func(offset int64) bool { return dropped[offset] || written[offset] })
					require.Equal(t, unwritten[key][:min(len(got), len(unwritten[key]))], got, "seed %d", seed)
				}
				taken = append(taken, more...)
			case n == 50 && in.added > 0:
				offset := random.Int64N(in.added)
				dropped[offset] = !slices.Contains(in.finished, offset)
				in.queue.Drop(&in.Input, func(e *Entry) bool { return e.Offset == offset })
			case n == 51:
				taken = in.queue.Unpack(taken)
			case len(taken) > 0:
				i := random.IntN(len(taken)) * int(seed/2%2) // for half of the seeds, writes complete in the order in which they were taken
				requireOutputs(t, taken[i:i+1])
				bundles += min(len(taken[i].Bundled()), 1)
				if n < 97 {
					for _, offset := range offsets(taken[i : i+1]) {
						written[offset] = true
					}
					in.settle(Finished, nil, taken[i])
				} else {
					in.settle([]Outcome{Again, Refused}[n%2], kafka.ErrTooLarge, taken[i])
				}
				taken = slices.Delete(taken, i, i+1)
			}
			for _, offset := range in.removed {
				pending -= len(randomOutputs(offset))
			}
			in.removed = nil
			require.Equal(t, pending, in.queue.Outputs(), "seed %d", seed)
		}
		want, got := map[uint64][]int64{}, map[uint64][]int64{}
		for offset, key := range keyOf {
			if !dropped[int64(offset)] {
				want[key] = append(want[key], int64(offset))
			}
		}
		for _, offset := range in.finished {
			got[keyOf[offset]] = append(got[keyOf[offset]], offset)
		}
		require.Equal(t, want, got, "seed %d", seed)
		require.Equal(t, []int{0, 0, 0, 0}, []int{in.Awaited(), in.queue.Awaited(), in.Bytes(), len(in.sequences)}, "seed %d", seed)
	}
	require.Greater(t, bundles, 20)
}

func TestRefusedFirstOutputHoldsBackOnlyItsKey(t *testing.T) {
	in := newTestInput(t)
	in.add("out", 1)
	taken := in.take()
	in.add("out", 3, 1, 5)
	in.settle(Refused, kafka.ErrTooLarge, taken...)
	require.Equal(t, []int64{1, 3}, offsets(in.take()))
	require.Equal(t, 2, in.Awaited())
}
