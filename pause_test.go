package marshal

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPauseAndResumeSequences(t *testing.T) {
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

func TestPausedPartitionDeliversNothingAndKeepsItsClaim(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 100)
		m := b.marshaler("a")
		c := b.consumer(m, ConsumerOptions{CommitInterval: 20 * time.Millisecond}, "t")
		c.Pause("t", 1) // before it is claimed
		k := collect(t, c)
		eventually(t, "the messages of the other partitions", func() bool { return k.count() == 300 && len(c.startedPartitions()) == 4 })
		assert.True(t, c.Stats().Partitions[1].Paused)
		assert.False(t, c.Stats().Partitions[0].Paused)
		b.ProduceNumbered("t", 4, 100, 100)
		eventually(t, "the later messages of the other partitions", func() bool { return k.count() == 600 })
		assert.Empty(t, k.offsets("t", 1))
		at, held := c.Position("t", 1)
		assert.True(t, held, "the paused partition must keep its claim")
		assert.Zero(t, at)
		assert.Equal(t, 4, claimCount(m))
		epochs := m.State().Keys

		c.Resume("t", 1)
		eventually(t, "all messages", func() bool { return k.count() == 800 })
		assert.Equal(t, upTo(200), k.offsets("t", 1))
		for i, now := range m.State().Keys {
			assert.Equal(t, epochs[i].Epoch, now.Epoch, "no partition must have been claimed again")
		}
	})
}

func TestAPausedPartitionIsNotFetched(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t", "u")
		k := collect(t, c)
		c.Pause("t")
		b.ProduceNumbered("u", 4, 0, 10)
		eventually(t, "the other topic", func() bool { return k.count() == 40 })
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
			eventually(t, "the other topic", func() bool { return k.count() == 4*(n+10) })
		}
		b.ProduceNumbered("t", 4, 10, 10)
		for n := 50; n < 90; n += 10 {
			b.ProduceNumbered("u", 4, n, 10)
			eventually(t, "the other topic", func() bool { return k.count() == 4*(n+10) })
		}
		assert.LessOrEqual(t, fetched(), int64(40))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.count() == 360+80 })
	})
}

func TestPauseOfATopicAppliesToPartitionsAddedLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		c := b.consumer(b.marshaler("a"), ConsumerOptions{}, "t")
		k := collect(t, c)
		c.Pause("t")
		c.Resume("t", 5)
		b.AddPartitions("t", 6)
		b.ProduceNumbered("t", 6, 0, 10)
		eventually(t, "the new partitions", func() bool { return len(c.startedPartitions()) == 6 })
		eventually(t, "the messages of the resumed partition", func() bool { return k.count() == 10 })
		_, held := c.Position("t", 4)
		assert.True(t, held)
		assert.Equal(t, upTo(10), k.offsets("t", 5))
		c.Resume("t")
		eventually(t, "all messages", func() bool { return k.count() == 60 })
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
