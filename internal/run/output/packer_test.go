package output

import (
	"cmp"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// pack adds n messages with random outputs through a Packer, which merges the outputs of consecutive
// messages into bundles. It returns the number of bundles.
func (in *testInput) pack(p *Packer, n int) (bundles int) {
	var spare *Entry
	for range n {
		e := cmp.Or(spare, NewEntry())
		if addRandomOutputs(e, in.added); len(e.Records) == 0 {
			e = nil
		}
		_, spare = p.Add(Handled{Offset: in.added, Key: uint64(in.added%7)<<1 | 1, Outputs: e})
		in.added++
	}
	for _, m := range p.Handled {
		if e := cmp.Or(m.Outputs, new(Entry)); e.Bundled() != nil {
			in.queue.AddBundle(&in.Input, e, nil)
			bundles++
		} else {
			e.Input, e.Offset = &in.Input, m.Offset
			in.queue.Add(e, m.Key, 0)
		}
	}
	p.Reset()
	return bundles
}

func TestBundlingOutputsBeforeQueueingKeepsTheirContentOrderAndKeys(t *testing.T) {
	in, p := newTestInput(t), new(Packer)
	for range 3 {
		in.emit(20)
		in.queue.Prepare(p, &in.Input)
		require.Positive(t, in.pack(p, 300))
	}
	require.Equal(t, 960, in.Awaited())
	taken, bytes := in.take(), in.Bytes()
	requireOutputs(t, taken)

	taken = in.queue.Unpack(taken)
	require.LessOrEqual(t, in.Bytes(), bytes)
	for i, e := range taken {
		require.EqualValues(t, i, e.Offset)
		require.Equal(t, taken[i%7].Sequence, e.Sequence)
	}
	in.settle(Finished, nil, taken...)
	require.Len(t, in.finished, 960)
	require.Equal(t, []int{0, 0, 0}, []int{in.Bytes(), in.Awaited(), in.queue.Outputs()})
}

func TestOutputsAreNotBundledBeforeQueueingWhileAKeyHasAFailedOutput(t *testing.T) {
	in, p := newTestInput(t), new(Packer)
	in.add("out", 1)
	in.settle(Refused, errors.New("refused"), in.take()...)
	in.queue.Prepare(p, &in.Input)
	require.Zero(t, in.pack(p, 100), "after a refusal")

	in = newTestInput(t)
	in.add("out", 1)
	in.queue.Prepare(p, &in.Input)
	p.Add(Handled{Key: 1, Outputs: &Entry{Records: []kafka.Record{{Topic: "__marshal"}}}})
	require.Zero(t, in.pack(p, 100), "after an output for the coordination topic")
}
