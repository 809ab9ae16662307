package output

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
)

// randomOutputs always returns the same outputs for the same offset. That is mostly one small output,
// but can be none, several or large ones, with nil and empty fields.
func randomOutputs(offset int64) (outputs []Output) {
	random := rand.New(rand.NewPCG(uint64(offset), 0))
	field := func() []byte {
		if size := []int{-1, 0, 1, 10, 10, 40, 80, 200}[random.IntN(8)]; size >= 0 {
			return bytes.Repeat([]byte{byte(random.Int())}, size)
		}
		return nil
	}
	for range []int{0, 1, 1, 1, 1, 1, 2, 3}[random.IntN(8)] {
		o := Output{Topic: string("aaaaaaaaaabbbbbcde"[random.IntN(18)]), Key: field(), Value: field()}
		if random.IntN(2) == 0 {
			o.Timestamp = time.UnixMilli(random.Int64N(3))
		}
		for range max(random.IntN(6)-3, 0) {
			o.Headers = append(o.Headers, &sarama.RecordHeader{Key: field(), Value: field()})
		}
		outputs = append(outputs, o)
	}
	return outputs
}

// emit calls emitFor n times, cycling through a few keys.
func (in *testInput) emit(n int) {
	for range n {
		in.emitFor(uint64(in.added%7)<<1 | 1)
	}
}

// addRandomOutputs gives e the randomOutputs of an offset, and then overwrites those as a handler might.
func addRandomOutputs(e *Entry, offset int64) {
	for _, o := range randomOutputs(offset) {
		e.Add(&o)
		clear(o.Key)
		clear(o.Value)
		for _, h := range o.Headers {
			clear(h.Value)
		}
	}
}

// emitFor adds a message with randomOutputs.
func (in *testInput) emitFor(key uint64) {
	e := NewEntry()
	addRandomOutputs(e, in.added)
	e.Input, e.Offset = &in.Input, in.added
	in.queue.Add(e, key, 0)
	in.added++
}

func requireOutputs(t *testing.T, entries []*Entry) {
	for _, e := range entries {
		var want []Output
		e.Open()
		for _, offset := range offsets([]*Entry{e}) {
			want = append(want, randomOutputs(offset)...)
		}
		require.Equal(t, want, e.Copy(), "offset %d", e.Offset)
	}
}

// A bundle is one Entry that holds the outputs of many consecutive messages, which saves CPU time.
func TestOutputsSurviveBundlingUnpackingAndTheReuseOfMemory(t *testing.T) {
	in := newTestInput(t)
	for round := range 6 {
		in.emit(300)
		taken := in.take()
		require.Less(t, len(taken), 100)
		in.emit(100) // these must not join the bundles that have been taken
		require.Len(t, offsets(taken), 300)
		require.Equal(t, 400, in.Awaited())
		requireOutputs(t, taken)
		if before := in.Bytes(); round%2 == 1 {
			taken = in.queue.Unpack(taken)
			require.Len(t, taken, 300)
			require.LessOrEqual(t, in.Bytes(), before)
			requireOutputs(t, taken)
		}
		in.settle(Finished, nil, taken...)
		taken = in.take()
		requireOutputs(t, taken)
		in.settle(Finished, nil, taken...)
		require.Len(t, in.finished, int(in.added))
		require.Equal(t, []int{0, 0, 0}, []int{in.Bytes(), in.Awaited(), in.queue.Outputs()})
	}
}

func TestOutputBundleCountsAllItsMemory(t *testing.T) {
	for name, c := range map[string]struct{ size, messages, bundles int }{
		"the bundle is larger than its message": {1, 1, 1},
		"its messages are larger when unpacked": {100, bundleMessages, 1},
		"six large messages fit in a bundle":    {1200, 20, 4},
	} {
		t.Run(name, func(t *testing.T) {
			in := newTestInput(t)
			in.add("out", slices.Repeat([]uint64{1}, bundleAfter)...)
			before := in.Bytes()
			for range c.messages {
				e := NewEntry()
				e.Add(&Output{Topic: "out", Value: make([]byte, c.size)})
				e.Input = &in.Input
				in.queue.Add(e, 1, 0)
			}
			counted, taken := in.Bytes()-before, in.take()
			require.Len(t, taken, bundleAfter+c.bundles)
			require.GreaterOrEqual(t, counted, c.bundles*int(unsafe.Sizeof(bundle{})+unsafe.Sizeof(openBundle{})))
			unpacked := 0
			for _, e := range in.queue.Unpack(taken)[bundleAfter:] {
				unpacked += e.Size()
			}
			require.GreaterOrEqual(t, counted, unpacked)
		})
	}
}

func TestReplaysDeadLettersAndLargeOutputsAreNotBundled(t *testing.T) {
	large := NewEntry()
	large.Add(&Output{Topic: "out", Value: make([]byte, maxBundledBytes)})
	scattered := NewEntry()
	for i := range bundleTopics + 1 {
		scattered.Add(&Output{Topic: fmt.Sprint(i)})
	}
	for _, e := range []*Entry{{Replay: true}, {DeadLetter: true}, large, scattered} {
		in := newTestInput(t)
		in.add("out", slices.Repeat([]uint64{1}, 2*bundleAfter)...)
		e.Input = &in.Input
		in.queue.Add(e, 1, 0)
		taken := in.take()
		require.Same(t, e, taken[len(taken)-1])
		require.NotEmpty(t, taken[len(taken)-2].Bundled())
	}
}

// This test relies on the race detector.
func TestSkipMayUnpackAnOutputBundleThatIsBeingWritten(t *testing.T) {
	in := newTestInput(t)
	in.emit(200)
	taken := in.take()
	var skipping sync.WaitGroup
	skipping.Go(func() {
		in.queue.Drop(&in.Input, func(e *Entry) bool { return e.Offset == 50 })
		in.emit(200)
	})
	for _, e := range taken {
		e.Open()
		for i := range e.Records {
			e.Records[i].Err = nil
		}
		e.Outcome = Finished
	}
	requireOutputs(t, taken)
	skipping.Wait()
	in.settle(Finished, nil, taken...)
	require.Len(t, in.finished, 199)
	require.NotContains(t, in.finished, int64(50))
}
