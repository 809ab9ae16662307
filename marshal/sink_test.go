package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// sinkFleet runs workers whose readers of ConsumeChannel each flush a buffer every 20 messages or 200 ms.
// The message "bad" hangs its reader, and "irrelevant" is committed at once.
type sinkFleet struct {
	*loopFleet
	partitions int32
	workers    map[string]loopWorker

	cutOff sync.Map    // the client IDs that cannot reach the store
	down   atomic.Bool // none can
	blocks bool        // a flush waits for the store even after its messages' contexts have ended

	flushAt    int           // the number of messages that starts a flush at once
	flushTakes time.Duration // if the store is reachable
}

const sinkTimeout = 30 * time.Second

func newSinkFleet(t *testing.T, partitions int32) *sinkFleet {
	return &sinkFleet{loopFleet: newLoopFleet(t, testutil.WithTopic("t", partitions)), partitions: partitions, workers: map[string]loopWorker{}, flushAt: 20}
}

// startSinks starts a worker for each client ID, and waits until they have their shares.
func (f *sinkFleet) startSinks(o marshal.ConsumerOptions, readers int, clients ...string) {
	for _, client := range clients {
		f.read = func(ctx context.Context, c *marshal.Consumer, _ func(*marshal.Message)) {
			var pool sync.WaitGroup
			for range readers {
				pool.Go(func() { f.sink(ctx, client, c.ConsumeChannel()) })
			}
			pool.Wait()
		}
		f.workers[client] = f.start(client, o, nil)
	}
	time.Sleep(5 * time.Second)
}

func (f *sinkFleet) sink(ctx context.Context, client string, messages <-chan *marshal.Message) {
	var buffer []*marshal.Message
	var due <-chan time.Time
	for {
		select {
		case msg, open := <-messages:
			if !open {
				return
			}
			switch string(msg.Value) {
			case "bad":
				f.hang(client)
			case "irrelevant":
				_ = msg.Commit() // this fails if the partition has just moved
				continue
			}
			if buffer = append(buffer, msg); len(buffer) == 1 {
				due = time.After(200 * time.Millisecond)
			}
			if len(buffer) < f.flushAt {
				continue
			}
		case <-due:
		}
		f.flush(ctx, client, buffer)
		buffer, due = nil, nil
	}
}

// flush retries until the store is back, or the messages' contexts have ended. It commits none of those.
func (f *sinkFleet) flush(ctx context.Context, client string, buffer []*marshal.Message) {
	for ctx.Err() == nil {
		_, cutOff := f.cutOff.Load(client)
		reachable := !cutOff && !f.down.Load()
		if reachable || !f.blocks {
			buffer = slices.DeleteFunc(buffer, func(m *marshal.Message) bool { return m.Context().Err() != nil })
		}
		if reachable || len(buffer) == 0 {
			time.Sleep(f.flushTakes)
			for _, m := range buffer {
				_ = m.Commit() // this fails if the partition has just moved
			}
			return
		}
		time.Sleep(time.Second)
	}
}

// flow writes two messages to each partition every second, for the given time. It calls each after every partition.
func (f *sinkFleet) flow(d time.Duration, each func()) {
	for range d / time.Second {
		for p := range f.partitions {
			f.write(p, "good", "good")
			if time.Sleep(time.Second / time.Duration(f.partitions)); each != nil {
				each()
			}
		}
	}
}

// write writes one batch.
func (f *sinkFleet) write(partition int32, values ...string) {
	var batch []testutil.Message
	for _, v := range values {
		batch = append(batch, testutil.Text(v))
	}
	_, err := f.Produce("t", partition, batch...)
	assert.NoError(f.t, err)
}

// share returns how many partitions a worker owns.
func (f *sinkFleet) share(client string) (n int) {
	for _, k := range f.workers[client].State().Keys {
		if k.Instance != "" && k.Client == client {
			n++
		}
	}
	return n
}

func (f *sinkFleet) checkRecovered() {
	f.t.Helper()
	for client, w := range f.workers {
		assert.Equal(f.t, int(f.partitions)/len(f.workers), f.share(client), client)
		assert.NoError(f.t, w.Healthy(), client)
	}
	assert.Empty(f.t, f.problems("hung_member"))
}

func TestSinksGetTheirSharesBackAfterAnOutage(t *testing.T) {
	for name, c := range rounds.Cases(t, map[string]struct {
		outage, again time.Duration // the store is back for 5 s between the two
		blocks        bool
		onlyOne       bool // the others can reach the store
	}{
		"just beyond StallTimeout": {outage: 32 * time.Second},
		"during a trial":           {outage: 75 * time.Second},
		"twice":                    {outage: 35 * time.Second, again: 60 * time.Second},
		"after a failed trial":     {outage: 57 * time.Second, blocks: true},
		"for one worker":           {outage: 75 * time.Second, blocks: true, onlyOne: true},
	}, "during a trial", "after a failed trial") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 6)
			f.blocks = c.blocks
			f.startSinks(marshal.ConsumerOptions{StallTimeout: sinkTimeout}, 4, "a", "b", "c")
			f.flow(2*time.Second, nil)
			f.down.Store(!c.onlyOne)
			f.cutOff.Store("a", true)
			f.flow(c.outage, nil)
			f.cutOff.Clear()
			if c.again > 0 {
				f.down.Store(false)
				f.flow(5*time.Second, nil)
				f.down.Store(true)
				f.flow(c.again, nil)
			}
			f.down.Store(false)
			f.flow(sinkTimeout, nil)
			f.checkRecovered()
		})
	}
}

func TestTrialsOfAHungWorkerAreShort(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 4)
		f.blocks = true
		f.startSinks(marshal.ConsumerOptions{StallTimeout: sinkTimeout}, 1, "a", "b")
		f.cutOff.Store("a", true)
		f.flow(sinkTimeout+10*time.Second, nil)
		assert.Contains(t, f.run("why"), "a may hang: offset")

		var held time.Duration
		f.flow(3*time.Minute, func() {
			if f.share("a") > 0 {
				held += time.Second / 4
			}
		})
		assert.Positive(t, held)
		assert.Less(t, held, 3*time.Minute/19, "that is one StallTimeout in the rest of ten minutes")
		assert.Contains(t, f.run("why"), "a hangs: offset")

		f.cutOff.Clear()
		f.flow(35*time.Second, nil)
		f.checkRecovered()
	})
}

func TestTrialsOfAHungWorkerHoldLittleUp(t *testing.T) {
	waitsForTheLoop := &marshal.ClaimHooks{OnRevoked: func(ctx context.Context, _ *marshal.Claim) error {
		<-ctx.Done()
		return nil
	}}
	for name, hooks := range rounds.Cases(t, map[string]*marshal.ClaimHooks{"no hooks": nil, "OnRevoked hangs too": waitsForTheLoop}, "OnRevoked hangs too") {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 4)
			f.blocks = true
			f.startSinks(marshal.ConsumerOptions{StallTimeout: sinkTimeout, Hooks: hooks, DrainTimeout: 5 * time.Second}, 1, "a")
			f.startSinks(marshal.ConsumerOptions{StallTimeout: sinkTimeout}, 1, "b")
			f.cutOff.Store("a", true)
			f.flow(sinkTimeout+15*time.Second, nil)
			assert.Contains(t, f.run("why"), "a may hang: offset")

			var held time.Duration
			f.flow(10*time.Minute-sinkTimeout-15*time.Second, func() {
				if f.share("a") > 0 {
					held += time.Second / 4
				}
			})
			assert.Positive(t, held)
			assert.Less(t, held, sinkTimeout, "that is what one trial of full length would cost in these ten minutes")
			assert.Contains(t, f.run("why"), "a hangs: offset")
		})
	}
}

// Short trials can miss every look of such a loop.
func TestTrialsFindALoopThatPollsTheChannel(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, o := newSinkFleet(t, 4), marshal.ConsumerOptions{StallTimeout: sinkTimeout}
		f.startSinks(o, 1, "b")
		f.read = func(ctx context.Context, c *marshal.Consumer, _ func(*marshal.Message)) {
			for messages := c.ConsumeChannel(); ctx.Err() == nil; {
				select {
				case msg, open := <-messages:
					if open {
						f.flush(ctx, "a", []*marshal.Message{msg})
					}
				default: // it always looks at the worst time, long after a message has arrived
					for len(messages) == 0 && ctx.Err() == nil {
						time.Sleep(250 * time.Millisecond)
					}
					time.Sleep(3 * time.Second)
				}
			}
		}
		f.workers["a"] = f.start("a", o, nil)
		f.cutOff.Store("a", true)
		f.flow(sinkTimeout+15*time.Second, nil)
		require.Zero(t, f.share("a"))
		f.cutOff.Clear()
		f.flow(11*sinkTimeout, nil)
		f.checkRecovered()
	})
}

// Such a worker takes messages in each trial, and holds them for a whole StallTimeout.
func TestTrialsAreRareIfOnlyOneWorkerCannotReachTheStore(t *testing.T) {
	for name, values := range map[string][]string{"all need the store": good(2), "some are committed at once": {"irrelevant", "irrelevant", "good"}} {
		for _, quiet := range []bool{true, false} { // idle partitions of the other worker must not look like an outage
			simulateSubtest(t, fmt.Sprint(name, ", quiet ", quiet), func(t *testing.T) {
				f := newSinkFleet(t, 4)
				// A worker withdraws only while its flush lasts and a message waits in its channel. So the flush holds up
				// one partition, the other one supplies that message, and the drain outlasts the next check.
				f.flushAt = 1
				if !quiet {
					f.flushTakes = time.Second // so that the other worker has lag, and only its commits rule out an outage
				}
				f.startSinks(marshal.ConsumerOptions{StallTimeout: 10 * time.Second, DrainTimeout: 3 * time.Second}, 1, "a", "b")
				f.cutOff.Store("a", true)
				for range 130 {
					for _, k := range f.workers["a"].State().Keys {
						if k.Client == "a" || !quiet {
							f.write(k.Partition, values...)
						}
					}
					time.Sleep(time.Second)
				}
				logs := f.workers["a"].logs
				assert.Equal(t, 1, logs.Count("info", "accepting partitions of t again"), "trials")
				assert.Equal(t, 2, logs.Count("warning", "releasing its partitions of t"), "withdrawals, before and after the trial")
			})
		}
	}
}

func TestBadMessageHangsTwoSinksAtMost(t *testing.T) {
	for _, bad := range []int{54, 78, 638} {
		simulateSubtest(t, fmt.Sprint(bad), func(t *testing.T) {
			f := newSinkFleet(t, 1)
			f.startSinks(timeOutSoon, 4, "a", "b", "c", "d", "e")
			f.write(0, slices.Concat(good(bad), []string{"bad"}, good(100))...)
			f.flow(40*time.Second, nil)
			assert.Len(t, f.hungWorkers(), 2)
		})
	}
}

func TestRebalanceDoesNotPassOnABadMessageDuringItsSecondAttempt(t *testing.T) {
	for bad := range int32(2) { // the assignment wants to move one of them
		simulateSubtest(t, fmt.Sprint(bad), func(t *testing.T) {
			f, o := newSinkFleet(t, 2), marshal.ConsumerOptions{StallTimeout: sinkTimeout}
			f.aggregate("a", o, 10)
			f.send(bad, append(good(7), "bad")...)
			f.send(1-bad, "good")
			time.Sleep(sinkTimeout + 5*time.Second)
			b := f.aggregate("b", o, 3) // it commits some of the messages that were in the buffer of a
			time.Sleep(10 * time.Second)
			require.Equal(t, []string{"a", "b"}, f.hungWorkers())
			before := b.State().Keys[bad]
			require.Equal(t, "b", before.Client)

			f.aggregate("c", o, 1)
			time.Sleep(time.Minute)
			assert.Equal(t, before.Epoch, b.State().Keys[bad].Epoch)
			assert.Equal(t, []string{"a", "b"}, f.hungWorkers())
		})
	}
}

// The first move has another cause, such as an outage, and the workers that return from it start a rebalance.
func TestRebalanceDoesNotPassOnABadMessageSoonAfterAnotherStall(t *testing.T) {
	for bad := range int32(2) { // the assignment wants to move one of them
		simulateSubtest(t, fmt.Sprint(bad), func(t *testing.T) {
			f, o := newSinkFleet(t, 2), marshal.ConsumerOptions{StallTimeout: sinkTimeout}
			f.start("a", o, func(*marshal.Message) { <-t.Context().Done() })
			f.send(bad, "good", "bad")
			f.send(1-bad, "good")
			time.Sleep(sinkTimeout + 5*time.Second)
			f.aggregate("b", o, 1)
			time.Sleep(10 * time.Second)
			f.aggregate("c", o, 1)
			f.aggregate("d", o, 1)
			time.Sleep(10 * time.Second)
			assert.Equal(t, []string{"b"}, f.hungWorkers())
			time.Sleep(2 * sinkTimeout)
			assert.Len(t, f.hungWorkers(), 2)
		})
	}
}

// Such workers never withdraw, so only their unfit marks keep the partitions from returning.
func TestWorkersThatKeepReadingGetTheirSharesBackAfterAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 4)
		for i, client := range []string{"a", "b"} { // only a gives its partitions up
			f.workers[client] = f.start(client, marshal.ConsumerOptions{StallTimeout: time.Duration(1-i) * 5 * time.Second}, func(msg *marshal.Message) {
				go f.flush(t.Context(), client, []*marshal.Message{msg})
			})
		}
		time.Sleep(5 * time.Second)
		f.down.Store(true)
		f.flow(20*time.Second, nil)
		assert.Zero(t, f.share("a"))
		f.down.Store(false)
		f.flow(30*time.Second, nil)
		f.checkRecovered()
	})
}

// Some messages do not need the store, so a commit does not show that the worker has recovered.
func TestWorkerThatAloneCannotReachTheStoreGetsNoPartitionBackByCommitting(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 4)
		for _, client := range []string{"a", "b"} {
			f.workers[client] = f.start(client, timeOutSoon, func(msg *marshal.Message) {
				if client == "b" || string(msg.Value) == "irrelevant" {
					_ = msg.Commit() // this fails if the partition has just moved
				}
			})
		}
		time.Sleep(5 * time.Second)
		own := slices.DeleteFunc(f.workers["a"].State().Keys, func(k marshal.KeyState) bool { return k.Client != "a" })
		require.Len(t, own, 2)
		f.write(own[0].Partition, "good")
		for range 4 {
			time.Sleep(15 * time.Second)
			f.write(own[1].Partition, "irrelevant")
			assert.Equal(t, "b", f.workers["a"].State().Keys[own[0].Partition].Client)
		}
	})
}

func TestHealthySaysThatAChannelLoopWithoutPartitionsMayOnlyBeIdle(t *testing.T) {
	const idle = "its loop may only be idle, waiting on ConsumeChannel; the next message or a restart clears this"
	for name, read := range readings {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 1)
			f.read = read
			a := f.start("a", timeOutSoon, func(*marshal.Message) { f.hang("a") })
			f.send(0, "good")
			time.Sleep(2 * time.Second)
			f.aggregate("b", timeOutSoon, 1)
			time.Sleep(15 * time.Second)
			require.ErrorIs(t, a.Healthy(), marshal.ErrStalled)
			assert.Equal(t, name == "channel", strings.Contains(a.Healthy().Error(), idle), a.Healthy())
		})
	}
}

func TestPartitionMovesAgainOnceItHasRecovered(t *testing.T) {
	for name, c := range map[string]struct {
		backlog, buffer int
		later           time.Duration
	}{
		"caught up":                       {2, 2, 3 * time.Second},
		"still in its backlog":            {100, 2, 10 * time.Second},
		"at once, if nothing is buffered": {100, 1, time.Second},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 1)
			var broken atomic.Bool
			for _, client := range []string{"a", "b", "c"} {
				var buffer []*marshal.Message
				f.start(client, timeOutSoon, func(msg *marshal.Message) {
					time.Sleep(500 * time.Millisecond)
					if buffer = append(buffer, msg); len(buffer) < c.buffer {
						return
					}
					if broken.Swap(false) {
						f.hang(client)
					}
					f.flush(t.Context(), client, buffer)
					buffer = nil
				})
			}
			time.Sleep(5 * time.Second)
			broken.Store(true)
			f.write(0, good(c.backlog)...)
			time.Sleep(8*time.Second + c.later)
			broken.Store(true)
			f.write(0, good(2)...)
			time.Sleep(time.Minute)
			assert.Len(t, f.hungWorkers(), 2)
			assert.Empty(t, f.problems("stalled"), "the third worker has handled everything")
		})
	}
}

func TestWhyAndTheLogNameTheNewestOverdueMessageOfAPool(t *testing.T) {
	for _, o := range []marshal.ConsumerOptions{{}, {StallTimeout: 10 * time.Second}} {
		simulateSubtest(t, fmt.Sprint(o.StallTimeout), func(t *testing.T) {
			f := newSinkFleet(t, 2)
			f.startSinks(o, 4, "a")
			f.send(0, good(5)...)
			f.write(1, append(good(23), "bad")...)
			f.flow(25*time.Second, nil)

			const named = "the newest overdue message is offset 23 of t/1, delivered "
			why, log := f.run("why"), strings.Join(f.workers["a"].logs.Lines(), "\n")
			assert.Contains(t, why, named)
			assert.Equal(t, strings.Count(why, "marshal peek"), strings.Count(why, "marshal peek -topic t -partition 1 -offset 23 "), why)
			assert.Contains(t, why, "Nothing shows yet that this message is at fault")
			assert.NotContains(t, why, "marshal skip")
			assert.Contains(t, log, named)
			assert.NotContains(t, why+log, "last took")

			f.run("skip -topic t -partition 1 -offset 23")
			f.flow(10*time.Second, nil)
			assert.NotContains(t, f.run("why"), "newest overdue", "the others in that buffer are good")
		})
	}
}

func TestWhyNamesTheLastMessageOfOneReaderThatCommitsSomeAtOnce(t *testing.T) {
	inEachReading(t, 1, func(t *testing.T, f *loopFleet) {
		f.start("a", marshal.ConsumerOptions{}, func(msg *marshal.Message) {
			switch string(msg.Value) {
			case "bad":
				f.hang("a")
			case "irrelevant":
				assert.NoError(t, msg.Commit())
			}
		})
		f.send(0, "buffered", "irrelevant", "buffered")
		time.Sleep(20 * time.Second)
		f.send(0, "bad", "good")
		time.Sleep(8 * time.Second)
		assert.Contains(t, f.run("why"), "last took offset 3 of t/0")
	})
}

func TestWhyKeepsNamingTheOldestMessageOfAQueueOrABatch(t *testing.T) {
	for name, read := range map[string]reading{
		"a queue": func(ctx context.Context, c *marshal.Consumer, handle func(*marshal.Message)) {
			queues := []chan *marshal.Message{make(chan *marshal.Message, 1000), make(chan *marshal.Message, 1000)}
			var handlers sync.WaitGroup
			defer handlers.Wait()
			for _, queue := range queues {
				defer close(queue)
				handlers.Go(func() {
					for msg := range queue {
						handle(msg)
					}
				})
			}
			readings["channel"](ctx, c, func(msg *marshal.Message) { queues[msg.Partition] <- msg })
		},
		"a pool of batches": func(ctx context.Context, c *marshal.Consumer, handle func(*marshal.Message)) {
			var other sync.WaitGroup
			defer other.Wait()
			other.Go(func() { readings["Batches"](ctx, c, handle) })
			readings["Batches"](ctx, c, handle)
		},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			f := newSinkFleet(t, 2)
			f.read = read
			f.start("a", marshal.ConsumerOptions{StallTimeout: 5 * time.Second, MaxInFlight: 50}, func(msg *marshal.Message) {
				if string(msg.Value) == "bad" {
					f.hang("a")
				}
				_ = msg.Commit() // this fails at the end of the test
			})
			f.write(1, "good", "bad", "good", "good")
			for _, state := range []string{"while messages pile up", "at MaxInFlight"} {
				f.flow(20*time.Second, nil)
				assert.Contains(t, f.run("why"), "marshal peek -topic t -partition 1 -offset 1 ", state)
			}
		})
	}
}

func TestWhyPrintsOneBlockForABacklogOfManyPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 12)
		for p := range f.partitions {
			f.write(p, good(100+10*int(p))...)
		}
		for _, client := range []string{"a", "b", "c", "d", "e", "f", "g"} { // some own one partition, and some two
			f.start(client, marshal.ConsumerOptions{}, func(msg *marshal.Message) {
				time.Sleep(500 * time.Millisecond)
				_ = msg.Commit() // this fails if the partition has moved
			})
		}
		time.Sleep(25 * time.Second)
		why := f.run("why")
		assert.Equal(t, 1, strings.Count(why, "behind: "), why)
		assert.Regexp(t, `WARNING behind: t/0, .*\n  in 12 partitions, lag is \d+, and the oldest .*; t/\d+ has the highest lag, \d+\n.*add workers`, why)
		assert.Len(t, f.problems("behind"), 12, "a script still finds each partition")
		assert.Regexp(t, `behind: t/3\n  lag is`, f.run("why -topic t -partition 3"))
	})
}

func TestTimeInTheChannelDoesNotMakeASlowHandlerLookStalled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newSinkFleet(t, 3)
		for p := range f.partitions {
			f.write(p, good(10)...)
		}
		w := f.start("a", marshal.ConsumerOptions{}, func(msg *marshal.Message) {
			time.Sleep(2300 * time.Millisecond)
			_ = msg.Commit() // this fails at the end of the test
		})
		for range 120 {
			time.Sleep(500 * time.Millisecond)
			require.NotContains(t, w.State().String(), "stalled")
		}
	})
}
