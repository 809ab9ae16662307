package test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// What must end, ends, whatever stands still: in time, once, and with nothing left behind.

// kindsIn lists what a Produce request writes to a coordination topic.
func kindsIn(kr kmsg.Request) (kinds []lease.Kind) {
	for _, t := range kr.(*kmsg.ProduceRequest).Topics {
		for _, p := range t.Partitions {
			var b kmsg.RecordBatch
			if b.ReadFrom(p.Records) != nil {
				continue
			}
			for in := b.Records; len(in) > 0; {
				l, head := binary.Varint(in)
				var r kmsg.Record
				if head <= 0 || r.ReadFrom(in) != nil {
					break
				}
				record := testenv.Decode(r.Value)
				kinds = append(kinds, record.Kind)
				in = in[head+int(l):]
			}
		}
	}
	return kinds
}

// In the original the pump of a claim was waited for that had never been started, since its first heartbeat had failed. Here a claim
// has no pump of its own; whatever of its beginning fails, its end waits for nothing of that.
func TestClaimThatFailedToStartEndsImmediately(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		var claimed bool // touched by the broker alone
		afterTheClaim := func(kr kmsg.Request) bool {
			strike := claimed
			claimed = !claimed && slices.Contains(kindsIn(kr), lease.KindClaim)
			return strike
		}
		produce := kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: marshal.MarshalTopic, When: afterTheClaim}
		with := func(f kfake.Fault, err *kerr.Error) func() func() {
			f.Err = err
			return func() func() { return b.Fault(f).Remove }
		}
		without := func(do testutil.Effect, keys ...kmsg.Key) func() func() {
			return func() func() { return b.Faults().Add(testutil.Fault{Client: "a", Keys: keys, Do: do}).Remove }
		}
		ways := []struct {
			name  string
			begin func() (end func())
		}{
			{"the record after the claim is refused", with(produce, kerr.NotLeaderForPartition)},
			{"the record after the claim fails for good", with(produce, kerr.InvalidRecord)},
			{"the record after the claim fails, and is there", with(produce, kerr.RequestTimedOut)},
			{"nobody says where its log begins", with(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: "t", Count: -1}, kerr.UnknownServerError)},
			{"nothing can be fetched", with(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Count: -1}, kerr.UnknownServerError)},
			{"its offset is never told", without(testutil.Drop, kmsg.OffsetFetch)},
			{"no connection asks for its offset", without(testutil.Cut, kmsg.OffsetFetch, kmsg.ListOffsets)},
		}
		base := 0
		for round := range int(rounds.Count(50, 2*uint64(len(ways)))) {
			way := ways[round%len(ways)]
			m := b.marshaler("a")
			claimed = false
			end := way.begin()
			c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			eventually(t, "the claim", func() bool { return holds(m) == 4 })
			began := time.Now()
			assert.True(t, c.Terminate(true), way.name)
			assert.Less(t, time.Since(began), 2*time.Second, way.name)
			next := b.marshaler("b")
			k, err := next.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			eventually(t, "all at another", func() bool { return holds(next) == 4 })
			end()
			assert.True(t, k.Terminate(true), way.name)
			next.Terminate()
			m.Terminate()
			if round == len(ways) {
				base = runtime.NumGoroutine()
			}
		}
		eventually(t, "as many goroutines as before", func() bool { return runtime.NumGoroutine() <= base+2 })
	})
}

// The network goes away under a process with the settings that everybody has, and each end returns within its documented 10 s.
func TestShutdownWithoutNetworkReturnsInTimeAndReportsWhatIsUnconfirmed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		type ends struct {
			c       *marshal.Consumer
			m       *marshal.Marshaler
			cluster *marshal.KafkaCluster
		}
		consumer := func(e *ends) (confirmed bool) { return e.c.Terminate(true) }
		keeping := func(e *ends) bool { return e.c.Terminate(false) }
		marshaler := func(e *ends) bool { e.m.Terminate(); return false }
		cluster := func(e *ends) bool { e.cluster.Terminate(); return false }
		var wg sync.WaitGroup                                                                    // all at once: they wait, and do nothing else
		for _, effect := range []testutil.Effect{testutil.Drop, testutil.Cut, testutil.Freeze} { // vanishes, refuses, stands still
			for name, order := range map[string][]func(*ends) bool{
				"one after the other":         {consumer, marshaler, cluster},
				"the marshaler at once":       {marshaler},
				"the cluster at once":         {cluster},
				"the consumer, to be resumed": {keeping},
			} {
				name = effect.String() + ", " + name
				b := newEnv(t)
				require.NoError(t, b.CreateTopic("t", 8, nil))
				b.ProduceNumbered("t", 8, 0, 100)
				log, seen := testenv.CaptureLogs(t)
				cl, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(log))
				require.NoError(t, err)
				t.Cleanup(func() { _ = cl.Close(within(t, time.Second)) })
				m, err := cl.NewMarshaler("a", testGroup)
				require.NoError(t, err)
				c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
				require.NoError(t, err)
				ch := c.ConsumeChannel()
				for range 500 {
					require.NoError(t, (<-ch).Commit())
				}
				fault := b.Faults().Add(testutil.Fault{Client: "a", Do: effect})
				t.Cleanup(fault.Remove)
				wg.Go(func() {
					for range ch { // until it is closed, once
					}
				})
				wg.Go(func() {
					e := &ends{c, m, cl}
					for i, end := range order {
						began := time.Now()
						assert.False(t, end(e), "%s: nobody has confirmed it", name)
						assert.Less(t, time.Since(began), callLimit+bound, "%s, %d", name, i)
						t.Logf("%s: end %d took %v", name, i, time.Since(began).Round(10*time.Millisecond))
					}
					_, open := <-c.ConsumeChannel()
					assert.False(t, open, name)
					_, err := c.FetchMessage(context.Background())
					assert.ErrorIs(t, err, marshal.ErrTerminated, name)
					assert.True(t, seen.WaitFor("warning", "terminated without confirmation"), name)
				})
			}
		}
		wg.Wait()
	})
}

// What has ended leaves nothing that goes on trying, though the network stays away.
func TestShutdownWithoutNetworkLeavesNothingRunning(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, effect := range []testutil.Effect{testutil.Drop, testutil.Cut, testutil.Freeze} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 100)
			cl, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			m, err := cl.NewMarshaler("a", testGroup)
			require.NoError(t, err)
			c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			_, err = c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			require.NotEmpty(t, working())
			fault := b.Faults().Add(testutil.Fault{Client: "a", Do: effect})
			require.Error(t, cl.Close(within(t, time.Second)), "nobody has confirmed it")
			testenv.EventuallyEvery(t, 100*time.Millisecond, "nothing that works on", func() bool { return len(working()) == 0 })
			fault.Remove()
		}
	})
}

// working lists the goroutines of the library itself, not those of the test and its broker.
func working() (mine []string) {
	all := make([]byte, 4<<20)
	all = all[:runtime.Stack(all, true)]
	for _, one := range strings.Split(string(all), "\n\n") {
		frames := strings.ReplaceAll(one, "kafka-marshal/marshal/internal/testenv", "") // the broker's network is not the library
		ours := strings.Contains(frames, "kafka-marshal/marshal.(") || strings.Contains(frames, "kafka-marshal/marshal/internal/")
		if ours && !strings.Contains(one, "_test.go") {
			mine = append(mine, one)
		}
	}
	return mine
}

// used is what a process has: goroutines, open files and connections (0 where the system does not tell), and live bytes.
func used() (goroutines, files int, heap uint64) {
	runtime.GC()
	var mem runtime.MemStats
	runtime.ReadMemStats(&mem)
	all, _ := os.ReadDir("/proc/self/fd") // empty on other systems
	return runtime.NumGoroutine(), len(all), mem.HeapAlloc
}

// It uses sockets, to count open files, and is not parallel, because it measures the whole process.
func TestRepeatedStartsAndStopsLeakNothing(t *testing.T) {
	const base = 20
	const cycles = 200
	quiet := logrus.New() // or the lines that a test keeps are what grows
	quiet.SetOutput(io.Discard)
	settle := func(t *testing.T, goroutines, files int) {
		eventually(t, "as many goroutines and files as at the beginning", func() bool {
			g, f, _ := used()
			return g <= goroutines+2 && f <= files+2
		})
	}
	t.Run("with a broker", func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, cycles*10/4)
		var goroutines, files int
		var heap uint64
		ctx := within(t, 10*patience)
		for cycle := range cycles {
			cluster, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(quiet))
			require.NoError(t, err)
			m, err := cluster.NewMarshaler("a", testGroup)
			require.NoError(t, err)
			c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			for range 10 {
				msg, err := c.FetchMessage(ctx)
				require.NoError(t, err)
				require.NoError(t, msg.Commit())
			}
			c.Terminate(true)
			m.Terminate()
			cluster.Terminate()
			if cycle == base {
				goroutines, files, heap = used()
			}
		}
		settle(t, goroutines, files)
		g, f, h := used()
		t.Logf("cycle %d: %d goroutines, %d files, %d KiB; cycle %d: %d, %d, %d KiB", base, goroutines, files, heap>>10, cycles, g, f, h>>10)
		assert.Less(t, int(h)-int(heap), 4<<20, "what the broker keeps of the coordination topic is in it too")
		assert.Equal(t, int64(cycles*10), b.CommittedSum("t", 4), "each went on where the one before stopped")
	})
	t.Run("without", func(t *testing.T) {
		nobody := testenv.RefusingAddr(t)
		var goroutines, files int
		for cycle := range cycles {
			_, err := marshal.DialContext(within(t, 5*time.Millisecond), "x", []string{nobody}, marshal.WithLogger(quiet))
			require.Error(t, err)
			if cycle == base {
				goroutines, files, _ = used()
			}
		}
		settle(t, goroutines, files)
	})
}

func TestAConsumerThatDidNotWaitForItsDrainGivesItsKeysBackAllTheSame(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c := b.consumer(m1, marshal.ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		eventually(t, "all", func() bool { return holds(m1) == 4 })
		ended, cancel := context.WithCancel(t.Context())
		cancel() // a deadline would cut the drain short, and the release could then be confirmed in time
		require.ErrorIs(t, c.Close(ended), context.Canceled, "a message is in flight")
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "all at the other", func() bool { return holds(m2) == 4 })
	})
}

func TestConsumersAndMarshalersMadeWhileTheirParentEnds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		for round := range 20 {
			cl, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLease(testTTL, 0), marshal.WithLogger(testutil.Logger(t)))
			require.NoError(t, err)
			m, err := cl.NewMarshaler("a", testGroup)
			require.NoError(t, err)
			var wg sync.WaitGroup
			var c *marshal.Consumer
			var late *marshal.Marshaler
			wg.Go(func() {
				var err error
				if c, err = m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{}); err != nil {
					assert.True(t, errors.Is(err, marshal.ErrTerminated) || errors.Is(err, context.Canceled), "%v", err)
				}
			})
			wg.Go(func() {
				var err error
				if late, err = cl.NewMarshaler("b", testGroup); err != nil {
					assert.ErrorIs(t, err, marshal.ErrTerminated)
				}
			})
			for range 5 * round { // on one thread too, the end comes at another point in each round
				runtime.Gosched()
			}
			began := time.Now()
			wg.Go(func() { m.Terminate() })
			wg.Go(func() { cl.Terminate() })
			wg.Wait()
			assert.Less(t, time.Since(began), 8*time.Second)
			if c != nil {
				_, err := c.FetchMessage(within(t, patience))
				assert.ErrorIs(t, err, marshal.ErrTerminated)
			}
			if late != nil {
				assert.True(t, late.Terminated())
			}
		}
	})
}

func TestWhoIsDeclaredDeadWhileItLeavesHasLeft(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		share(t, 4, m1, m2)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		began := time.Now()
		_ = m1.Close(within(t, time.Minute)) // its consumer was not released, it was evicted
		assert.Less(t, time.Since(began), patience)
		eventually(t, "only one", func() bool { return alive(m2) == 1 })
	})
}

func TestRepeatedShutdownDuringActivityIsClean(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		require.NoError(t, b.CreateTopic("t", 16, nil))
		for round := range int(rounds.Count(100, 30)) { // 30 rounds have every combination of the choices below
			b.ProduceNumbered("t", 16, 0, 20)
			m := b.marshaler("a")
			for _, k := range m.State().Keys {
				at := slices.IndexFunc(m.State().Instances, func(i marshal.InstanceState) bool { return i.Instance == k.Instance })
				assert.True(t, at < 0 || m.State().Instances[at].Parked, "what was won during the end before is released, or kept for this run")
			}
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond, DrainTimeout: 20 * time.Millisecond}, "t")
			ctx := within(t, patience)
			var wg sync.WaitGroup
			var read atomic.Int64
			reader := func() {
				for msg := range c.ConsumeChannel() {
					assert.NotNil(t, msg)
					read.Add(1)
					time.Sleep(time.Millisecond) // or the fake clock would stand still until all are read
					_ = msg.Commit()             // refused once the claim has ended
				}
			}
			wg.Go(reader)
			wg.Go(func() {
				for batch, err := range c.Batches(ctx) {
					if err == nil {
						read.Add(int64(len(batch.Messages)))
						time.Sleep(time.Millisecond)
						_ = batch.Commit()
					}
				}
			})
			if round%2 == 0 { // the end comes while claims are won, or while everything flows, or while nobody reads
				eventually(t, "some messages", func() bool { return read.Load() > int64(round) })
			}
			began := time.Now()
			for i := range 3 {
				wg.Go(func() {
					if i == 0 && round%3 == 0 {
						m.Terminate()
					} else {
						c.Terminate(round%5 != 0)
					}
				})
			}
			wg.Go(func() { _ = c.Flush(ctx) })
			wg.Go(func() { c.Lag(); m.State() })
			wg.Wait()
			assert.Less(t, time.Since(began), 8*time.Second)
			_, open := <-c.ConsumeChannel()
			assert.False(t, open)
			m.Terminate()
		}
	})
}

// A Consumer whose Close was not waited for, and another of the same topic right after it: the keys are still held, and go on with it.
func TestTheNextConsumerOfAProcessReadsWhatTheLastOneHadNoTimeToGiveBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for name, limit := range map[string]time.Duration{"an ended context": 0, "a message in hand": 30 * time.Millisecond} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			m := b.marshaler("a")
			c := b.consumer(m, quickCommits, "t")
			_, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			slow := testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayRequests, Delay: 20 * time.Millisecond} // as on three brokers
			frozen := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})                    // or the release could be confirmed in time
			b.Faults().Add(slow)
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			assert.ErrorIs(t, c.Close(ctx), context.DeadlineExceeded, name)
			cancel()
			frozen.Remove()
			k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			eventually(t, name, func() bool { return k.count() == 40 })
		}
	})
}

func TestEachRestartGraceIsThatOfItsConsumer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		short := b.consumer(m, marshal.ConsumerOptions{RestartGrace: 500 * time.Millisecond}, "t")
		long := b.consumer(m, marshal.ConsumerOptions{RestartGrace: time.Hour}, "u")
		eventually(t, "all", func() bool { return holds(m) == 8 })
		require.True(t, short.Terminate(false))
		require.True(t, long.Terminate(false))
		k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t", "u"))
		eventually(t, "what was kept for the shorter time", func() bool { return k.count() == 40 })
		eventually(t, "the first owner has read its release", func() bool { return holds(m) <= 4 })
		assert.Equal(t, 4, holds(m), "the others are kept")
	})
}

// Close takes the Consumer away in which claims by hand live, while one of them is granted.
func TestCloseWhileAClaimByHandBegins(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "h")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "one", func() bool { return holds(m) == 1 })
		other := int32(0)
		if m.IsClaimed("t", 0) {
			other = 1
		}
		h, err := m.Claim(within(t, patience), "h", 0)
		require.NoError(t, err)
		require.NoError(t, h.Progress(within(t, patience), 0))
		b.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit, kmsg.OffsetFetch}, Do: testutil.Freeze})
		require.NoError(t, h.Release(within(t, patience), -1))
		var claiming sync.WaitGroup
		claiming.Go(func() {
			_, err := m.Claim(within(t, patience), "t", other)
			assert.ErrorIs(t, err, marshal.ErrTerminated)
		})
		eventually(t, "granted", func() bool { return m.IsClaimed("t", int(other)) })
		assert.ErrorIs(t, m.Close(within(t, 3*time.Second)), context.DeadlineExceeded, "offsets cannot be committed")
		claiming.Wait()
	})
}

func TestCallsAfterTerminateStillLog(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t)
		b.CreateFilled("t", 1)
		log, seen := testenv.CaptureLogs(t)
		m := b.marshaler("a", marshal.WithLogger(log))
		c := b.consumer(m, marshal.ConsumerOptions{}, "t")
		require.NoError(t, hold(t, c, 1)[0].Commit())
		m.Terminate()
		m.PrintState()
		c.PrintState()
		require.Equal(t, 2, seen.Count("info", "t/0 next 1"), "written before PrintState returns")
		assert.False(t, m.ClaimPartition("t", 0))
		eventually(t, "the reason is logged", func() bool { return seen.Has("info", "marshal: terminated") })
	})
}
