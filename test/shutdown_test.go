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

// These tests check that shutdown finishes in time, happens once and leaks nothing, even if Kafka or
// the application hangs.

// kindsIn returns the kinds of the coordination records in a Produce request.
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

// Whichever step of starting a claim fails, Terminate does not wait for that step and leaks no goroutine.
func TestClaimThatFailedToStartEndsImmediately(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		var claimed bool // accessed only by the broker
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
			{"the record after the claim fails permanently", with(produce, kerr.InvalidRecord)},
			{"the record after the claim is written but times out", with(produce, kerr.RequestTimedOut)},
			{"ListOffsets fails", with(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: "t", Count: -1}, kerr.UnknownServerError)},
			{"Fetch fails", with(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Topic: "t", Count: -1}, kerr.UnknownServerError)},
			{"OffsetFetch gets no response", without(testutil.Drop, kmsg.OffsetFetch)},
			{"OffsetFetch and ListOffsets lose their connection", without(testutil.Cut, kmsg.OffsetFetch, kmsg.ListOffsets)},
		}
		base := 0
		for round := range int(rounds.Count(50, 2*uint64(len(ways)))) {
			way := ways[round%len(ways)]
			m := b.marshaler("a")
			claimed = false
			end := way.begin()
			c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			eventually(t, "the claim", func() bool { return claimCount(m) == 4 })
			began := time.Now()
			assert.True(t, c.Terminate(true), way.name)
			assert.Less(t, time.Since(began), 2*time.Second, way.name)
			next := b.marshaler("b")
			k, err := next.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
			require.NoError(t, err)
			eventually(t, "the next member to own all partitions", func() bool { return claimCount(next) == 4 })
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

// The network fails under a process with default settings. Each Terminate call returns within its documented 10 s.
func TestShutdownWithoutNetworkReturnsInTimeAndWarns(t *testing.T) {
	simulate(t, func(t *testing.T) {
		type targets struct {
			c       *marshal.Consumer
			m       *marshal.Marshaler
			cluster *marshal.KafkaCluster
		}
		consumer := func(e *targets) (confirmed bool) { return e.c.Terminate(true) }
		keeping := func(e *targets) bool { return e.c.Terminate(false) }
		marshaler := func(e *targets) bool { e.m.Terminate(); return false }
		cluster := func(e *targets) bool { e.cluster.Terminate(); return false }
		var wg sync.WaitGroup                                                                    // the cases run concurrently, because they only wait
		for _, effect := range []testutil.Effect{testutil.Drop, testutil.Cut, testutil.Freeze} { // the network drops, refuses or freezes requests
			for name, order := range map[string][]func(*targets) bool{
				"consumer, marshaler, then cluster": {consumer, marshaler, cluster},
				"only the marshaler":                {marshaler},
				"only the cluster":                  {cluster},
				"the consumer, without release":     {keeping},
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
					for range ch { // until the channel is closed
					}
				})
				wg.Go(func() {
					e := &targets{c, m, cl}
					for i, end := range order {
						began := time.Now()
						assert.False(t, end(e), "%s: the release cannot have been confirmed", name)
						assert.Less(t, time.Since(began), callLimit+timeSlack, "%s, %d", name, i)
						t.Logf("%s: Terminate call %d took %v", name, i, time.Since(began).Round(10*time.Millisecond))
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

// After Close, no goroutine keeps retrying, even though the network is still down.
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
			require.NotEmpty(t, libraryGoroutines())
			fault := b.Faults().Add(testutil.Fault{Client: "a", Do: effect})
			require.Error(t, cl.Close(within(t, time.Second)), "the release cannot have been confirmed")
			testenv.EventuallyEvery(t, 100*time.Millisecond, "the library's goroutines to exit", func() bool { return len(libraryGoroutines()) == 0 })
			fault.Remove()
		}
	})
}

// libraryGoroutines returns the stacks of the library's own goroutines, not those of the test and its broker.
func libraryGoroutines() (mine []string) {
	all := make([]byte, 4<<20)
	all = all[:runtime.Stack(all, true)]
	for one := range strings.SplitSeq(string(all), "\n\n") {
		frames := strings.ReplaceAll(one, "kafka-marshal/marshal/internal/testenv", "") // the broker's network is not the library
		ours := strings.Contains(frames, "kafka-marshal/marshal.(") || strings.Contains(frames, "kafka-marshal/marshal/internal/")
		if ours && !strings.Contains(one, "_test.go") {
			mine = append(mine, one)
		}
	}
	return mine
}

// resourceUsage returns this process's number of goroutines, its number of open files and connections
// (0 on systems without /proc), and its live heap bytes.
func resourceUsage() (goroutines, files int, heap uint64) {
	runtime.GC()
	var mem runtime.MemStats
	runtime.ReadMemStats(&mem)
	all, _ := os.ReadDir("/proc/self/fd") // empty on other systems
	return runtime.NumGoroutine(), len(all), mem.HeapAlloc
}

// This test uses real sockets, so that it can count open files. It is not parallel, because it measures
// the whole process.
func TestRepeatedStartsAndStopsLeakNothing(t *testing.T) {
	const base = 20
	const cycles = 200
	quiet := logrus.New() // otherwise the log lines that the test retains would look like a leak
	quiet.SetOutput(io.Discard)
	settle := func(t *testing.T, goroutines, files int) {
		eventually(t, "as many goroutines and files as at the beginning", func() bool {
			g, f, _ := resourceUsage()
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
				goroutines, files, heap = resourceUsage()
			}
		}
		settle(t, goroutines, files)
		g, f, h := resourceUsage()
		t.Logf("cycle %d: %d goroutines, %d files, %d KiB; cycle %d: %d, %d, %d KiB", base, goroutines, files, heap>>10, cycles, g, f, h>>10)
		assert.Less(t, int(h)-int(heap), 4<<20, "the heap grew too much (it includes the broker's copy of the coordination topic)")
		assert.Equal(t, int64(cycles*10), b.CommittedSum("t", 4), "each cycle must resume where the previous one stopped")
	})
	t.Run("without a broker", func(t *testing.T) {
		refusing := testenv.RefusingAddr(t)
		var goroutines, files int
		for cycle := range cycles {
			_, err := marshal.DialContext(within(t, 5*time.Millisecond), "x", []string{refusing}, marshal.WithLogger(quiet))
			require.Error(t, err)
			if cycle == base {
				goroutines, files, _ = resourceUsage()
			}
		}
		settle(t, goroutines, files)
	})
}

func TestCloseWithAnEndedContextStillReleasesPartitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		b.ProduceNumbered("t", 4, 0, 10)
		m1 := b.marshaler("a")
		c := b.consumer(m1, marshal.ConsumerOptions{}, "t")
		_, err := c.FetchMessage(within(t, patience))
		require.NoError(t, err)
		eventually(t, "a to own all partitions", func() bool { return claimCount(m1) == 4 })
		ended, cancel := context.WithCancel(t.Context())
		cancel() // Cancel instead of setting a deadline. With a deadline, Close would end the drain early and might succeed in time.
		require.ErrorIs(t, c.Close(ended), context.Canceled, "a message is in flight")
		m2 := b.marshaler("b")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		eventually(t, "b to own all partitions", func() bool { return claimCount(m2) == 4 })
	})
}

func TestNewConsumerAndNewMarshalerRaceWithTerminate(t *testing.T) {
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
			for range 5 * round { // varies the point at which Terminate runs in each round, even on one thread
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

func TestCloseReturnsWhenTheMemberIsEvictedWhileLeaving(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t")
		m1, m2 := b.marshaler("a"), b.marshaler("b")
		b.consumer(m1, marshal.ConsumerOptions{}, "t")
		b.consumer(m2, marshal.ConsumerOptions{}, "t")
		waitForBalance(t, 4, m1, m2)
		b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Drop})
		began := time.Now()
		_ = m1.Close(within(t, time.Minute)) // member a's release is never written; member b evicts it instead
		assert.Less(t, time.Since(began), patience)
		eventually(t, "b to be the only member", func() bool { return memberCount(m2) == 1 })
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
				assert.True(t, at < 0 || m.State().Instances[at].Parked, "a partition claimed during the previous shutdown must be released or reserved")
			}
			c := b.consumer(m, marshal.ConsumerOptions{CommitInterval: 10 * time.Millisecond, DrainTimeout: 20 * time.Millisecond}, "t")
			ctx := within(t, patience)
			var wg sync.WaitGroup
			var read atomic.Int64
			reader := func() {
				for msg := range c.ConsumeChannel() {
					assert.NotNil(t, msg)
					read.Add(1)
					time.Sleep(time.Millisecond) // otherwise the fake clock would not advance until all messages are read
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
			if round%2 == 0 { // even rounds shut down while messages flow; odd rounds while partitions are still being claimed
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

// A Consumer's Close times out, and the same member immediately starts another Consumer of the topic.
// The member still owns the partitions, and the new Consumer resumes them.
func TestNextConsumerResumesPartitionsAfterCloseTimesOut(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for name, limit := range map[string]time.Duration{"an ended context": 0, "a message in flight": 30 * time.Millisecond} {
			b := newEnv(t, "t")
			b.ProduceNumbered("t", 4, 0, 10)
			m := b.marshaler("a")
			c := b.consumer(m, quickCommits, "t")
			_, err := c.FetchMessage(within(t, patience))
			require.NoError(t, err)
			slow := testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.DelayRequests, Delay: 20 * time.Millisecond} // the latency of a three-broker cluster
			frozen := b.Faults().Add(testutil.Fault{Client: "a", Keys: testutil.Writes, Do: testutil.Freeze})                    // otherwise the release could be confirmed in time
			b.Faults().Add(slow)
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			assert.ErrorIs(t, c.Close(ctx), context.DeadlineExceeded, name)
			cancel()
			frozen.Remove()
			k, _ := readAll(t, b.consumer(m, marshal.ConsumerOptions{}, "t"))
			eventually(t, name, func() bool { return k.Count() == 40 })
		}
	})
}

func TestRestartGraceIsPerConsumer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "u")
		b.ProduceNumbered("t", 4, 0, 10)
		m := b.marshaler("a")
		short := b.consumer(m, marshal.ConsumerOptions{RestartGrace: 500 * time.Millisecond}, "t")
		long := b.consumer(m, marshal.ConsumerOptions{RestartGrace: time.Hour}, "u")
		eventually(t, "all partitions", func() bool { return claimCount(m) == 8 })
		require.True(t, short.Terminate(false))
		require.True(t, long.Terminate(false))
		k := collect(t, b.consumer(b.marshaler("b"), marshal.ConsumerOptions{}, "t", "u"))
		eventually(t, "the messages of the topic with the shorter RestartGrace", func() bool { return k.Count() == 40 })
		eventually(t, "the first owner has read its release", func() bool { return claimCount(m) <= 4 })
		assert.Equal(t, 4, claimCount(m), "the other topic must still be reserved")
	})
}

// Manual claims belong to an internal Consumer. Close removes that Consumer just as one of the claims is granted.
func TestCloseWhileAManualClaimStarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "t", "h")
		m := b.marshaler("a")
		b.consumer(m, marshal.ConsumerOptions{MaximumClaims: 1}, "t")
		eventually(t, "one claim", func() bool { return claimCount(m) == 1 })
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
		eventually(t, "the manual claim to be granted", func() bool { return m.IsClaimed("t", int(other)) })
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
		require.NoError(t, testenv.FetchUncommitted(t, c, 1)[0].Commit())
		m.Terminate()
		m.PrintState()
		c.PrintState()
		require.Equal(t, 2, seen.Count("info", "t/0 next 1"), "the state must be logged before PrintState returns")
		assert.False(t, m.ClaimPartition("t", 0))
		eventually(t, "the reason is logged", func() bool { return seen.Has("info", "marshal: terminated") })
	})
}

func TestCallThatIsUnderWayWhenTheClusterClosesReturnsErrTerminated(t *testing.T) {
	type call func(context.Context, *marshal.Marshaler, *marshal.Consumer) error
	for name, call := range map[string]call{
		"Marshaler.Seek": func(ctx context.Context, m *marshal.Marshaler, _ *marshal.Consumer) error {
			return m.Seek(ctx, "u", 0, 0)
		},
		"Consumer.Seek": func(ctx context.Context, _ *marshal.Marshaler, c *marshal.Consumer) error {
			return c.Seek(ctx, "t", 0, 0)
		},
		"SeekTime": func(ctx context.Context, _ *marshal.Marshaler, c *marshal.Consumer) error {
			return c.SeekTime(ctx, "t", time.Now())
		},
		"Claim": func(ctx context.Context, m *marshal.Marshaler, _ *marshal.Consumer) error {
			_, err := m.Claim(ctx, "u", 0)
			return err
		},
	} {
		for _, silent := range []kmsg.Key{kmsg.Metadata, kmsg.ListOffsets, kmsg.Produce, kmsg.OffsetFetch} {
			simulateSubtest(t, name+" waits for "+silent.Name(), func(t *testing.T) {
				b := newEnv(t, "t", "u")
				cluster, err := marshal.Dial("a", b.Addrs(), b.network(), marshal.WithLogger(testutil.Logger(t)))
				require.NoError(t, err)
				m, err := cluster.NewMarshaler("a", testGroup)
				require.NoError(t, err)
				c, err := m.NewConsumer([]string{"t"}, marshal.ConsumerOptions{})
				require.NoError(t, err)
				time.Sleep(time.Second)
				b.Faults().Add(testutil.Fault{Keys: []kmsg.Key{silent}, Do: testutil.DelayRequests})
				result := make(chan error, 1)
				go func() { result <- call(t.Context(), m, c) }()
				time.Sleep(time.Second)
				cluster.Terminate()
				assert.ErrorIs(t, <-result, marshal.ErrTerminated)
			})
		}
	}
}
