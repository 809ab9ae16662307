package test

import (
	"errors"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// receive receives n messages from a topic with one partition, and checks that their offsets count up
// from the given one.
func receive(t *testing.T, ch <-chan *marshal.Message, from, n int64) (ms []*marshal.Message) {
	t.Helper()
	for want := from; want < from+n; want++ {
		select {
		case m := <-ch:
			require.Equal(t, want, m.Offset)
			ms = append(ms, m)
		case <-time.After(patience):
			require.Fail(t, "timed out waiting for a message", "%d", want)
		}
	}
	return ms
}

// Each message is delivered once and in its partition's order, however the reader commits. This holds
// although Pause keeps withdrawing messages from the channel.
func TestConsumeChannelDeliversEachMessageOnceInOrder(t *testing.T) {
	const partitions, each = 4, 5000
	for name, commit := range rounds.Cases(t, map[string]func(held []*marshal.Message) (now bool){
		"each":         func([]*marshal.Message) bool { return true },
		"in twos":      func(held []*marshal.Message) bool { return len(held) == 2 },
		"in tens":      func(held []*marshal.Message) bool { return len(held) >= 10 },
		"in thousands": func(held []*marshal.Message) bool { return len(held) >= 1000 },
		"at random":    func([]*marshal.Message) bool { return rand.IntN(20) == 0 },
	}, "each", "at random") {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", partitions, 0, each)
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
			var disturbing sync.WaitGroup
			disturb := make(chan struct{}, 1) // A channel triggers the pauses, because a timer would not fire: the fake clock stops while messages flow.
			disturbing.Go(func() {
				for range disturb {
					p := int32(rand.IntN(partitions))
					c.Pause("t", p)
					runtime.Gosched() // This lets the reader run meanwhile, even on one thread.
					c.Resume("t", p)
				}
			})
			next := map[int32]int64{}
			var held []*marshal.Message
			timeout := time.After(patience)
			for range partitions * each {
				if rand.IntN(50) == 0 {
					disturb <- struct{}{}
				}
				select {
				case m := <-c.ConsumeChannel():
					if m.Offset != next[m.Partition] {
						t.Fatalf("partition %d: got offset %d, want %d", m.Partition, m.Offset, next[m.Partition])
					}
					next[m.Partition]++
					held = append(held, m)
				case <-timeout:
					require.Fail(t, "timed out waiting for a message", "%v", next)
				}
				if commit(held) {
					for _, m := range held {
						assert.NoError(t, m.Commit())
					}
					held = held[:0]
				}
			}
			close(disturb)
			disturbing.Wait()
			for _, m := range held {
				assert.NoError(t, m.Commit())
			}
			require.NoError(t, c.Flush(within(t, patience)))
			assert.EqualValues(t, partitions*each, b.CommittedSum("t", partitions))
		})
	}
}

// Many goroutines may receive from the channel. As long as there are enough messages, none waits for
// another to commit.
func TestConsumeChannelServesManyGoroutinesAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1000)
		c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{}, "t")
		for range 20 {
			var all, working sync.WaitGroup
			all.Add(10)
			for range 10 {
				working.Go(func() {
					m := <-c.ConsumeChannel()
					all.Done()
					all.Wait() // until the other goroutines have a message too
					assert.NoError(t, m.Commit())
				})
			}
			working.Wait()
		}
	})
}

// The goroutine that fills the channel is waiting for another message to offer. That must not be
// mistaken for an application that is waiting for a message.
func TestUnreadLastMessageInChannelIsReportedAsStall(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 11)
		c := b.consumer(b.marshaler("a"), stallOptions, "t")
		for _, m := range receive(t, c.ConsumeChannel(), 0, 10) {
			require.NoError(t, m.Commit())
		}
		eventually(t, "Healthy to report the stall", func() bool { // This also checks the error's text, because a slow commit above would cause ErrStalled too.
			err := c.Healthy()
			return errors.Is(err, marshal.ErrStalled) && strings.Contains(err.Error(), "the application is not reading")
		})
	})
}

// The topic has null and empty records, transaction markers and compacted offsets, and the consumer is
// terminated partway through it. The channel yields no nil message, keeps each partition's order, and
// is closed at the end.
func TestRangingOverChannelYieldsMessagesUntilItCloses(t *testing.T) {
	for name, release := range map[string]bool{"handed over": true, "kept": false} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newEnv(t)
			require.NoError(t, b.CreateTopic("t", 2, nil))
			remove := b.OnBatch("t", 0, func(raw []byte) []byte { // simulates log compaction
				return testutil.Compact(raw, func(offset int64) bool { return offset%7 != 3 })
			})
			defer remove()
			for range 20 {
				for p := range int32(2) {
					_, err := b.Produce("t", p, testutil.Message{}, testutil.Message{Key: []byte("k")}, testutil.Message{Key: []byte{}, Value: []byte{}},
						testutil.Message{Value: []byte("v"), Headers: []kmsg.Header{{Key: "h"}}})
					require.NoError(t, err)
					b.transact("t", p, p == 0, "in a transaction")
				}
			}
			c := b.consumer(b.marshaler("a"), marshal.ConsumerOptions{DrainTimeout: 50 * time.Millisecond}, "t")
			var n [2]int
			next := [2]int64{}
			var wg sync.WaitGroup
			got := make(chan struct{}, 1)
			wg.Go(func() {
				for msg := range c.ConsumeChannel() {
					if !assert.NotNil(t, msg) {
						return
					}
					assert.Equal(t, "t", msg.Topic)
					assert.GreaterOrEqual(t, msg.Offset, next[msg.Partition], "in order, and none twice")
					if msg.Partition == 0 {
						assert.NotEqualValues(t, 3, msg.Offset%7, "compaction has removed this offset")
					}
					next[msg.Partition] = msg.Offset + 1
					n[msg.Partition]++
					_ = msg.Commit() // Commits fail after Terminate.
					if n[0]+n[1] == 60 {
						got <- struct{}{}
					}
				}
			})
			<-got
			c.Terminate(release)
			wg.Wait()
			assert.GreaterOrEqual(t, n[0]+n[1], 60)
			for range 3 {
				msg, open := <-c.ConsumeChannel()
				assert.Nil(t, msg)
				assert.False(t, open)
			}
		})
	}
}
