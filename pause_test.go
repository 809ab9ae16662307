package marshal

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPauseAndResumeCallsLeaveTheExpectedPartitionsPaused(t *testing.T) {
	type call struct {
		pause bool
		parts []int32
	}
	for name, c := range map[string]struct {
		calls []call
		want  []bool // whether partitions 0, 1 and 2 are paused
	}{
		"nothing":                       {nil, []bool{false, false, false}},
		"one":                           {[]call{{true, []int32{1}}}, []bool{false, true, false}},
		"one, twice":                    {[]call{{true, []int32{1}}, {true, []int32{1}}}, []bool{false, true, false}},
		"two, one resumed":              {[]call{{true, []int32{0, 1}}, {false, []int32{0}}}, []bool{false, true, false}},
		"all":                           {[]call{{true, nil}}, []bool{true, true, true}},
		"all but one":                   {[]call{{true, nil}, {false, []int32{1}}}, []bool{true, false, true}},
		"all but one, that one again":   {[]call{{true, nil}, {false, []int32{1}}, {true, []int32{1}}}, []bool{true, true, true}},
		"all but one, then all":         {[]call{{true, nil}, {false, []int32{1}}, {true, nil}}, []bool{true, true, true}},
		"one, all resumed":              {[]call{{true, []int32{1}}, {false, nil}}, []bool{false, false, false}},
		"all, all resumed":              {[]call{{true, nil}, {false, nil}}, []bool{false, false, false}},
		"resumed without a pause":       {[]call{{false, []int32{1}}}, []bool{false, false, false}},
		"all but one, then all resumed": {[]call{{true, nil}, {false, []int32{1}}, {false, nil}}, []bool{false, false, false}},
	} {
		t.Run(name, func(t *testing.T) {
			ps := &pauses{except: map[int32]bool{}}
			for _, call := range c.calls {
				ps.set(call.pause, call.parts)
			}
			for id, want := range c.want {
				assert.Equal(t, want, ps.has(int32(id)), id)
			}
		})
	}
}

func TestAPausedPartitionIsNotFetched(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t", "u")
		k := collect(t, c)
		c.Pause("t")
		b.ProduceNumbered("u", 4, 0, 10)
		eventually(t, "the other topic", func() bool { return k.Count() == 40 })
		fetched := func() (n int64) {
			for _, cl := range c.running() {
				for _, p := range cl.partitions() {
					if p.topic == "t" {
						n += p.buffer.Status().Next
					}
				}
			}
			return n
		}
		eventually(t, "every partition", func() bool { return len(c.running()) == 8 })
		b.ProduceNumbered("t", 4, 0, 10) // a fetch that was in flight when the topic was paused may still return these
		for n := 10; n < 50; n += 10 {
			b.ProduceNumbered("u", 4, n, 10)
			eventually(t, "the other topic", func() bool { return k.Count() == 4*(n+10) })
		}
		b.ProduceNumbered("t", 4, 10, 10)
		for n := 50; n < 90; n += 10 {
			b.ProduceNumbered("u", 4, n, 10)
			eventually(t, "the other topic", func() bool { return k.Count() == 4*(n+10) })
		}
		assert.LessOrEqual(t, fetched(), int64(40))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.Count() == 360+80 })
	})
}

func TestPauseWithdrawsTheMessageInTheChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 1, nil))
		b.ProduceNumbered("t", 1, 0, 10)
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		messages := c.ConsumeChannel()
		eventually(t, "a message in the channel", func() bool { return c.dispatcher.offering() == 0 })
		c.Pause("t", 0)
		select {
		case m := <-messages:
			assert.Fail(t, "a paused partition delivered a message", "%d", m.Offset)
		case <-time.After(50 * time.Millisecond):
		}
		c.Resume("t", 0)
		for want := range int64(10) {
			select {
			case m := <-messages:
				assert.Equal(t, want, m.Offset)
			case <-time.After(patience):
				require.Fail(t, "no message arrived")
			}
		}
	})
}
