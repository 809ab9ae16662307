package test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// A seekingHook is an OnAssigned that uses its consumer.
type seekingHook func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error

const (
	seekPartitions = 3
	seekBacklog    = 10                    // messages in each partition, one for each of the last minutes
	seekHookTime   = 50 * time.Millisecond // that each hook takes before it seeks
)

// seekEnv has the topic "t", whose group has committed all but two messages of the backlog.
type seekEnv struct {
	*testEnv
	began time.Time
	calls atomic.Int32 // of OnAssigned
}

func newSeekEnv(t *testing.T) *seekEnv {
	b := &seekEnv{testEnv: newEnvWith(t, testutil.WithTopic("t", seekPartitions)), began: time.Now()}
	for p := range int32(seekPartitions) {
		for i := range seekBacklog {
			_, err := b.Produce("t", p, testutil.Message{Time: b.began.Add(time.Duration(i-seekBacklog) * time.Minute)})
			require.NoError(t, err)
		}
		b.resetOffsets(map[int32]int64{p: seekBacklog - 2})
	}
	return b
}

// start starts a worker. It does not read.
func (b *seekEnv) start(client string, o marshal.ConsumerOptions, hook seekingHook) *marshal.Consumer {
	var c *marshal.Consumer
	ready := make(chan struct{})
	defer close(ready)
	o.Hooks = &marshal.ClaimHooks{OnAssigned: func(ctx context.Context, claim *marshal.Claim) error {
		<-ready
		b.calls.Add(1)
		time.Sleep(seekHookTime)
		return hook(ctx, c, claim)
	}}
	o.MaxWait = 5 * time.Second
	c = b.consumer(b.marshaler(client), o, "t")
	return c
}

// keepBusy writes to every partition for d, so that the ends move during each hook.
func (b *seekEnv) keepBusy(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(seekHookTime) {
		for p := range int32(seekPartitions) {
			_, err := b.Produce("t", p, testutil.Message{Time: time.Now()})
			require.NoError(b.t, err)
		}
	}
}

// firstOffsets reads consumers, and returns the first offset that each partition delivers.
func (b *seekEnv) firstOffsets(consumers ...*marshal.Consumer) (first []int64) {
	var collectors []*testenv.Collector
	for _, c := range consumers {
		collectors = append(collectors, collect(b.t, c))
	}
	b.keepBusy(3 * seekHookTime)
	for p := range int32(seekPartitions) {
		var offsets []int64
		for _, k := range collectors {
			offsets = append(offsets, k.Offsets("t", p)...)
		}
		require.NotEmpty(b.t, offsets, "partition %d delivers nothing", p)
		first = append(first, offsets[0])
	}
	return first
}

// seekOwn returns a hook that seeks the partitions of its claim to one offset.
func seekOwn(offset int64) seekingHook {
	return func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) (err error) {
		for p := range int32(seekPartitions) {
			if claim.Partition == p || claim.Partition < 0 {
				err = errors.Join(err, c.Seek(ctx, "t", p, offset))
			}
		}
		return err
	}
}

func seekTo(at func() time.Time) seekingHook {
	return func(ctx context.Context, c *marshal.Consumer, _ *marshal.Claim) error {
		return c.SeekTime(ctx, "t", at())
	}
}

func TestDeliveryStartsWhereOnAssignedSeeksEveryTime(t *testing.T) {
	const newMessage = -1
	fixedTime := func(b *seekEnv) seekingHook { return seekTo(func() time.Time { return b.began.Add(-5 * time.Minute) }) }
	for target, tc := range map[string]struct {
		hook func(*seekEnv) seekingHook
		want int64
	}{
		"oldest":     {func(*seekEnv) seekingHook { return seekOwn(sarama.OffsetOldest) }, 0},
		"newest":     {func(*seekEnv) seekingHook { return seekOwn(sarama.OffsetNewest) }, newMessage},
		"offset":     {func(*seekEnv) seekingHook { return seekOwn(3) }, 3},
		"fixed time": {fixedTime, seekBacklog - 5},
		"now":        {func(*seekEnv) seekingHook { return seekTo(time.Now) }, newMessage},
	} {
		for layout, workers := range map[string]int{"whole topic": 1, "two workers": 2} {
			simulateSubtest(t, target+"/"+layout, func(t *testing.T) {
				b := newSeekEnv(t)
				var consumers []*marshal.Consumer
				for i := range workers {
					consumers = append(consumers, b.start(fmt.Sprint("w", i), marshal.ConsumerOptions{ClaimEntireTopic: workers == 1}, tc.hook(b)))
				}
				b.keepBusy(2 * time.Second)
				calls := b.calls.Load()
				for _, first := range b.firstOffsets(consumers...) {
					if tc.want == newMessage {
						assert.GreaterOrEqual(t, first, int64(seekBacklog))
					} else {
						assert.Equal(t, tc.want, first)
					}
				}
				assert.Equal(t, calls, b.calls.Load(), "the hooks must have stopped")
				for _, c := range consumers {
					assert.NotEmpty(t, ownedPartitions(c))
					assert.NoError(t, c.Healthy())
				}
			})
		}
	}
}

func TestOneSeekTimeInOnAssignedMovesTheWholeTopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSeekEnv(t)
		var once sync.Once
		c := b.start("a", marshal.ConsumerOptions{}, func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) (err error) {
			if claim.Partition == 1 {
				once.Do(func() { err = c.SeekTime(ctx, "t", b.began.Add(-5*time.Minute)) })
			}
			return err
		})
		time.Sleep(time.Second)
		assert.Equal(t, []int64{5, 5, 5}, b.firstOffsets(c))
	})
}

func TestFirstSeekTimeOfEachOnAssignedCallsItAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSeekEnv(t)
		var sought, loaded [seekPartitions]atomic.Bool
		b.start("a", marshal.ConsumerOptions{}, func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
			p := claim.Partition
			if time.Sleep(time.Duration(p) * seekHookTime); ctx.Err() == nil && !sought[p].Swap(true) {
				return c.SeekTime(ctx, "t", b.began.Add(-5*time.Minute))
			}
			loaded[p].Store(ctx.Err() == nil)
			return nil
		})
		time.Sleep(2 * time.Second)
		for p := range loaded {
			assert.True(t, loaded[p].Load(), p)
		}
	})
}

func TestOnAssignedMaySeekBackAfterProgress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSeekEnv(t)
		var calls [seekPartitions]atomic.Int32
		c := b.start("a", marshal.ConsumerOptions{}, func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
			if calls[claim.Partition].Add(1) == 2 {
				assert.NoError(t, claim.Progress(ctx, 9))
				assert.Error(t, claim.Progress(ctx, 0))
			}
			return c.Seek(ctx, "t", claim.Partition, sarama.OffsetOldest)
		})
		time.Sleep(time.Second)
		assert.Equal(t, []int64{0, 0, 0}, b.firstOffsets(c))
	})
}

func TestOnAssignedMayGoOnToAnEarlierTime(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSeekEnv(t)
		c := b.start("a", marshal.ConsumerOptions{ClaimEntireTopic: true}, seekTo(func() time.Time {
			return b.began.Add(-time.Duration(min(b.calls.Load(), 4)) * time.Minute)
		}))
		time.Sleep(time.Second)
		assert.Equal(t, []int64{6, 6, 6}, b.firstOffsets(c))
	})
}

func TestOnAssignedSeeksAgainOnceItsPartitionHasMoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newSeekEnv(t)
		c := b.start("a", marshal.ConsumerOptions{ClaimEntireTopic: true}, seekOwn(sarama.OffsetOldest))
		k := collect(t, c)
		time.Sleep(time.Second)
		require.NoError(t, c.Seek(t.Context(), "t", 0, 7))
		time.Sleep(time.Second)
		for p := range int32(seekPartitions) {
			assert.Equal(t, slices.Repeat(testenv.UpTo(seekBacklog), 2), k.Offsets("t", p), "the hook has discarded its state, and needs every message")
		}
	})
}

func TestSeeksOfTheApplicationCountWhileOnAssignedRuns(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, loaded := newSeekEnv(t), make(chan struct{})
		c := b.start("a", marshal.ConsumerOptions{}, func(ctx context.Context, _ *marshal.Consumer, _ *marshal.Claim) error {
			select {
			case <-loaded:
			case <-ctx.Done():
			}
			return nil
		})
		for _, back := range []time.Duration{7 * time.Minute, 4 * time.Minute} {
			time.Sleep(time.Second)
			require.NoError(t, c.SeekTime(t.Context(), "t", b.began.Add(-back)))
		}
		close(loaded)
		assert.Equal(t, []int64{6, 6, 6}, b.firstOffsets(c))
	})
}

func TestOnAssignedThatKeepsSeekingIsReported(t *testing.T) {
	for name, hook := range map[string]seekingHook{
		"another offset each time": func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
			return c.Seek(ctx, "t", claim.Partition, (claim.Start+1)%seekBacklog)
		},
		"each other's partitions": func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
			return c.Seek(context.WithoutCancel(ctx), "t", (claim.Partition+1)%seekPartitions, sarama.OffsetOldest)
		},
		"on another goroutine": func(_ context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
			result := make(chan error)
			go func() { result <- c.Seek(context.Background(), "t", claim.Partition, sarama.OffsetOldest) }()
			return <-result
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			var repaired atomic.Bool
			c := newSeekEnv(t).start("a", marshal.ConsumerOptions{}, func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
				if time.Sleep(300 * time.Millisecond); repaired.Load() {
					return nil
				}
				return hook(ctx, c, claim)
			})
			events := listen(t, c)
			events.WaitText(t, marshal.Trouble, "keeps seeking")
			assert.ErrorContains(t, c.Healthy(), "keeps seeking")
			repaired.Store(true)
			healthy(t, c)
		})
	}
}

func TestOnAssignedThatSeeksOnceAfterEachOtherSeekIsNoLoop(t *testing.T) {
	for name, tc := range map[string]struct {
		target int32
		gap    time.Duration
	}{"its own partition": {0, 500 * time.Millisecond}, "another partition": {1, 11 * time.Second}} {
		simulateSubtest(t, name, func(t *testing.T) {
			b := newSeekEnv(t)
			c := b.start("a", marshal.ConsumerOptions{WatchInterval: time.Minute}, func(ctx context.Context, c *marshal.Consumer, claim *marshal.Claim) error {
				if claim.Partition != 0 {
					return nil
				}
				return c.Seek(ctx, "t", tc.target, 3)
			})
			for range 16 {
				time.Sleep(tc.gap)
				require.NoError(t, c.Healthy())
				require.NoError(t, c.Seek(t.Context(), "t", 0, 7))
			}
		})
	}
}
