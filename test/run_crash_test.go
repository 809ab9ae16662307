package test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	crasherVariable = "MARSHAL_TEST_CRASHER"
	crashCode       = 42
	explainInterval = 100 * time.Millisecond // each call of Why replays the coordination topic
)

// crasher is a worker process whose handler calls os.Exit for some messages of the topic "orders".
type crasher struct {
	Brokers     []string
	Client      string
	Poison      []string // as "partition/offset"
	MaxCrashes  int
	DeadLetters string
	Options     marshal.ConsumerOptions
}

// serveCrasher returns at once unless this process was started by supervise.
func serveCrasher() {
	text, ok := os.LookupEnv(crasherVariable)
	if !ok {
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // until the parent is gone
		os.Exit(1)
	}()
	var c crasher
	err := json.Unmarshal([]byte(text), &c)
	if err == nil {
		err = c.run()
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

func (c crasher) run() error {
	m, err := marshal.NewMarshaler(c.Client, testGroup, c.Brokers, marshal.WithLease(testTTL, 0))
	if err != nil {
		return err
	}
	consumer, err := m.NewConsumer([]string{"orders"}, c.Options)
	if err != nil {
		return err
	}
	return consumer.Run(context.Background(), func(_ context.Context, m *marshal.Message) error {
		name := fmt.Sprint(m.Partition, "/", m.Offset)
		if slices.Contains(c.Poison, name) {
			os.Exit(crashCode)
		}
		_, err := fmt.Println(name)
		return err
	}, marshal.RunOptions{MaxCrashes: c.MaxCrashes, DeadLetterTopic: c.DeadLetters})
}

// crashLoop records what the supervised processes have done.
type crashLoop struct {
	committed func() int64 // returns the sum of the offsets committed to Kafka
	crashes   atomic.Int64
	stop      func()

	mu      sync.Mutex
	handled strings.Builder
	log     strings.Builder
}

type lockedWriter struct {
	mu *sync.Mutex
	to io.Writer
}

func (w lockedWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.to.Write(b)
}

// supervise keeps n crasher processes running. Unless c has a client ID, each restart uses a new one.
func (b *testEnv) supervise(n int, c crasher) *crashLoop {
	self, err := os.Executable()
	require.NoError(b.t, err)
	c.Brokers = b.Addrs()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	l := &crashLoop{stop: func() { cancel(); wg.Wait() }}
	l.committed = func() int64 { return b.CommittedSum("orders", 3) }
	for worker := range n {
		wg.Go(func() {
			for start := 0; ctx.Err() == nil; start++ {
				c := c
				if c.Client == "" {
					c.Client = fmt.Sprint("worker-", worker, "-", start)
				}
				config, _ := json.Marshal(c)
				cmd := exec.CommandContext(ctx, self)
				cmd.Env, cmd.Stderr = append(os.Environ(), crasherVariable+"="+string(config)), lockedWriter{&l.mu, &l.log}
				_, _ = cmd.StdinPipe()
				out, err := cmd.Output()
				_, _ = lockedWriter{&l.mu, &l.handled}.Write(out)
				if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == crashCode {
					l.crashes.Add(1)
				} else if ctx.Err() == nil {
					b.t.Errorf("worker %s ended with %v", c.Client, err)
					return
				}
			}
		})
	}
	b.t.Cleanup(func() {
		if l.stop(); b.t.Failed() {
			b.t.Logf("%d crashes; the workers' log:\n%s", l.crashes.Load(), l.log.String())
		}
	})
	return l
}

// await waits until done returns true, for as long as the workers keep crashing or committing. It fails
// the test after more than limit crashes.
func (l *crashLoop) await(t *testing.T, what string, limit int, done func() bool) {
	t.Helper()
	for finished := false; !finished; {
		crashes, committed := l.crashes.Load(), l.committed()
		testenv.EventuallyEvery(t, explainInterval, what, func() bool {
			finished = done()
			// Kafka's offsets move back if the crashed owner had committed beyond its last heartbeat.
			return finished || l.crashes.Load() > crashes || l.committed() != committed
		})
		require.LessOrEqual(t, l.crashes.Load(), int64(limit), "too many crashes")
	}
}

func newCrashEnv(t *testing.T) *testEnv {
	b := newEnvWith(t)
	require.NoError(t, b.CreateTopic("orders", 3, nil))
	require.NoError(t, b.CreateTopic("orders.dlq", 1, nil))
	b.ProduceNumbered("orders", 3, 0, 2000)
	return b
}

func TestRunDeadLettersOnlyTheMessageThatKillsTheProcess(t *testing.T) {
	t.Parallel()
	one := []string{"1/1500"}
	for name, c := range rounds.Cases(t, map[string]struct {
		crasher
		workers int
	}{
		"new client IDs": {crasher{Poison: one, MaxCrashes: 2}, 1},
		"fast reclaim":   {crasher{Poison: one, MaxCrashes: 3, Client: "a", Options: marshal.ConsumerOptions{FastReclaim: true}}, 1},
		"whole topic":    {crasher{Poison: []string{"0/0"}, MaxCrashes: 2, Client: "a", Options: marshal.ConsumerOptions{ClaimEntireTopic: true}}, 1},
		"three workers":  {crasher{Poison: one, MaxCrashes: 2}, 3},
		"two neighbours": {crasher{Poison: []string{"2/700", "2/701"}, MaxCrashes: 2}, 1},
	}, "new client IDs") {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newCrashEnv(t)
			c.DeadLetters = "orders.dlq"
			loop := b.supervise(c.workers, c.crasher)
			loop.await(t, "all messages to be committed", len(c.Poison)*(c.MaxCrashes+3), func() bool {
				return !slices.ContainsFunc([]int32{0, 1, 2}, func(p int32) bool {
					offset, _, _ := b.Committed(testGroup, "orders", p)
					return offset != 2000
				})
			})
			loop.stop()
			t.Log("crashes:", loop.crashes.Load())
			handled := slices.Compact(slices.Sorted(strings.FieldsSeq(loop.handled.String())))
			assert.Equal(t, 6000-len(c.Poison), len(handled))

			_, count, err := b.Offsets("orders.dlq", 0)
			require.NoError(t, err)
			client := b.Kgo(kgo.ConsumeTopics("orders.dlq"))
			defer client.Close()
			var deadLetters []string
			for int64(len(deadLetters)) < count {
				fetches := client.PollFetches(within(t, patience))
				require.NoError(t, fetches.Err())
				for _, r := range fetches.Records() {
					headers := map[string]string{}
					for _, h := range r.Headers {
						headers[h.Key] = string(h.Value)
					}
					deadLetters = append(deadLetters, headers["marshal-partition"]+"/"+headers["marshal-offset"])
					assert.Contains(t, headers["marshal-error"], fmt.Sprintf("the process crashed %d times while this message ran alone", c.MaxCrashes))
				}
			}
			if slices.Sort(deadLetters); len(c.Poison) > 1 { // the second message can crash the process before the first one's dead letter is committed
				deadLetters = slices.Compact(deadLetters)
			}
			assert.Equal(t, c.Poison, deadLetters)
		})
	}
}

// whyReports returns a condition that is true once Admin.Why reports a problem with that code and text for orders/1.
func (b *testEnv) whyReports(code, text string) func() bool {
	admin := b.admin()
	return func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		d, _ := admin.Why(ctx, testGroup, "orders", 1) // the group may not exist yet
		return slices.ContainsFunc(d.Problems, func(p marshal.Problem) bool {
			return string(p.Code) == code && strings.Contains(p.Text+p.Advice, text)
		})
	}
}

func TestWhyReportsACrashLoopAndNamesMaxCrashes(t *testing.T) {
	t.Parallel()
	b := newCrashEnv(t)
	loop := b.supervise(1, crasher{Poison: []string{"1/0"}, DeadLetters: "orders.dlq"})
	loop.await(t, "a crash loop", 20, b.whyReports("crash_loop", "RunOptions.MaxCrashes"))
}

func TestRunBlocksACrashingMessageWithoutADeadLetterTopic(t *testing.T) {
	t.Parallel()
	b := newCrashEnv(t)
	loop := b.supervise(1, crasher{Poison: []string{"1/10"}, MaxCrashes: 2})
	loop.await(t, "a blocked key", 5, b.whyReports("blocked", "repeated crashes of the process (MaxCrashes); neither DeadLetterTopic"))
	_, err := b.admin().Skip(within(t, patience), testGroup, "orders", 1, 10, marshal.ControlOptions{})
	require.NoError(t, err)
	loop.await(t, "the partition to be finished", 5, func() bool {
		offset, _, _ := b.Committed(testGroup, "orders", 1)
		return offset == 2000
	})
}

// Workers are disconnected one after another while they handle the same message. A worker that
// reconnects has not crashed, so the crash that was counted against the message is withdrawn.
func TestRunDoesNotCountACrashIfTheWorkerReconnects(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newEnv(t, "orders")
		_, err := b.Produce("orders", 1, testutil.Text("slow"))
		require.NoError(t, err)
		var calls atomic.Int64
		start := func(client string) *marshal.Marshaler {
			m, before := b.marshaler(client), calls.Load()
			c := b.consumer(m, marshal.ConsumerOptions{DrainTimeout: 100 * time.Millisecond}, "orders")
			var wg sync.WaitGroup
			t.Cleanup(wg.Wait)
			t.Cleanup(func() { _ = m.Close(within(t, 10*time.Millisecond)) })
			wg.Go(func() {
				_ = c.Run(context.Background(), func(ctx context.Context, _ *marshal.Message) error {
					calls.Add(1)
					<-ctx.Done()
					return ctx.Err()
				}, marshal.RunOptions{MaxCrashes: 2})
			})
			eventually(t, client+" to call the handler", func() bool { return calls.Load() > before })
			return m
		}
		b.Crash(start("first"))
		b.Crash(start("second"))
		for _, client := range []string{"third", "fourth"} {
			m := start(client)
			cut := b.Faults().Add(testutil.Fault{Client: client, Do: testutil.Cut})
			successor := start("after-" + client)
			testenv.EventuallyEvery(t, explainInterval, "a crash to be counted against the message", b.whyReports("crash_loop", "offset 0 ran alone"))
			cut.Remove()
			testenv.EventuallyEvery(t, explainInterval, "the crash to be withdrawn", b.whyReports("crash_loop", "run one at a time"))
			m.Terminate()
			successor.Terminate() // simulates a deploy while the suspected message is being handled alone
		}
		start("last").Terminate()
	})
}

func TestMaxCrashesIsZeroOrAtLeastTwo(t *testing.T) {
	for n, valid := range map[int]bool{-1: false, 0: true, 1: false, 2: true, 1000: true, 1001: false} {
		assert.Equal(t, valid, marshal.RunOptions{MaxCrashes: n}.Validate() == nil, n)
	}
}
