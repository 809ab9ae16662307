package marshal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/consume/start"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/window"
)

// BenchmarkCommit measures Message.Commit on a partition without a broker behind it: Commit does no I/O. ns/op is for one
// message, and has its part of the reservation that hand-out makes for every 64.
func BenchmarkCommit(b *testing.B) {
	for _, stuck := range []bool{false, true} {
		for _, goroutines := range []int{1, 8} {
			name := "InOrder"
			if stuck {
				name = "BehindAStuckMessage"
			}
			b.Run(fmt.Sprintf("%s/%d", name, goroutines), func(b *testing.B) { benchmarkCommit(b, stuck, goroutines) })
		}
	}
}

func benchmarkCommit(b *testing.B, stuck bool, goroutines int) {
	b.ReportAllocs()
	limit := NewConsumerOptions().MaxInFlight
	if goroutines > 1 {
		limit = 1_000_000 // the others are not to wait for one that the machine lets stand
	}
	cl := &claim{key: lease.Key{Topic: "t"}, consumer: unconnectedConsumer(b)}
	cl.dispatcher.Store(cl.consumer.dispatcher)
	o := &offsetSource{p: newPartition(cl, 0, start.Position{}, limit), stuck: stuck, held: -1}
	run := func(more func() bool) {
		var hand [chunkSize]Message
		at := len(hand)
		for more() {
			if at == len(hand) {
				o.reserve(&hand)
				at = 0
			}
			if err := hand[at].Commit(); err != nil {
				b.Error(err)
			}
			at++
		}
		for ; at < len(hand); at++ {
			_ = hand[at].Commit() // or the position would wait for it
		}
	}
	used := testenv.CPUTime()
	if goroutines == 1 {
		run(b.Loop)
	} else {
		b.SetParallelism(max(goroutines/runtime.GOMAXPROCS(0), 1))
		b.RunParallel(func(pb *testing.PB) { run(pb.Next) })
	}
	b.StopTimer()
	b.ReportMetric(float64(testenv.CPUTime()-used)/float64(b.N), "cpu-ns/op")
	o.withWindow(o.finishHeld)
	require.Equal(b, o.next, o.p.position())
}

// offsetSource hands messages of a partition out, as reading.refill does.
type offsetSource struct {
	p     *partition
	stuck bool  // there is always one that nobody finishes, until the window is full
	held  int64 // that one; -1: none
	next  int64
}

// reserve fills a chunk.
func (o *offsetSource) reserve(chunk *[chunkSize]Message) {
	for filled := false; ; runtime.Gosched() { // another goroutine has yet to commit its chunk
		o.withWindow(func(win *window.Window) {
			if win.Room() <= len(chunk) {
				o.finishHeld(win)
			}
			if filled = win.Room() > len(chunk); !filled {
				return
			}
			if o.stuck && o.held < 0 {
				o.held = o.add(win)
			}
			for i := range chunk {
				chunk[i].from, chunk[i].offset = o.p, o.add(win)
			}
		})
		if filled {
			return
		}
	}
}

func (o *offsetSource) withWindow(use func(*window.Window)) {
	buffer := &o.p.buffer
	_ = fetch.DoneAll([]*fetch.Partition{buffer}, func(l fetch.Locked) { use(l.Window(buffer)) }) // it is never closed
}

func (o *offsetSource) add(win *window.Window) int64 {
	win.Add(o.next)
	o.next++
	return o.next - 1
}

func (o *offsetSource) finishHeld(win *window.Window) {
	if o.held >= 0 {
		win.Done(o.held)
		o.held = -1
	}
}

// unconnectedConsumer returns a consumer with no broker and a lease that never expires.
func unconnectedConsumer(b *testing.B) *Consumer {
	m := &Marshaler{cluster: &KafkaCluster{clock: clock.New(), settings: settings{pumpPoll: pumpPollMin}}}
	m.deadline.mono.Store(math.MaxInt64)
	m.deadline.wall.Store(math.MaxInt64)
	c := newConsumer(m, nil, ConsumerOptions{})
	c.fetcher = c.newFetcher(b.Context())
	return c
}

// What a consumer needs beside what MaxBufferedBytes and MaxInFlight count: answers in the works, requests, connections.
const otherHeap = 8 << 20

func TestMemoryIsBoundedBehindAStuckMessage(t *testing.T) {
	grown, bound := memoryBehindAStuckMessage(t, 200_000)
	t.Logf("heap grown by %d of %d bytes", grown, bound)
	assert.LessOrEqual(t, grown, bound)
}

// BenchmarkMemoryBehindAStuckMessage is the test of that name with ten million messages behind the stuck one.
func BenchmarkMemoryBehindAStuckMessage(b *testing.B) {
	n := 10_000_000
	if testing.Short() {
		n = 200_000
	}
	for range b.N {
		grown, bound := memoryBehindAStuckMessage(b, n)
		b.ReportMetric(float64(grown), "heap_bytes")
		b.ReportMetric(float64(bound), "bound_bytes")
	}
	conclude(b, n)
}

// memoryBehindAStuckMessage reads until a message that is never finished stops its partition, with n behind it, and gives by
// how much the heap has grown since before the member was made, and what the options allow.
func memoryBehindAStuckMessage(t testing.TB, n int) (grown, bound int64) {
	k := newEnv(t)
	require.NoError(t, k.CreateTopic("t", 1, nil))
	_, err := k.Fill("t", 0, n, 8)
	require.NoError(t, err)
	options := ConsumerOptions{MaxInFlight: 50_000, MaxBufferedBytes: 4 << 20, DrainTimeout: time.Millisecond}
	bound = int64(options.MaxBufferedBytes) + 2*8*int64(options.MaxInFlight) + otherHeap
	before := testenv.LiveHeap()

	m := k.process("a", testGroup, 0)
	c := k.consumer(m, options, "t")
	ctx := within(t, patience)
	for i := range options.MaxInFlight {
		msg, err := c.FetchMessage(ctx)
		require.NoError(t, err)
		if i > 0 {
			require.NoError(t, msg.Commit())
		}
	}
	p := c.running()[0].partitions()[0]
	waitFor(t, "as much as may be buffered", func() bool {
		s := p.buffer.Status()
		return s.Blocked && s.Bytes >= 1<<20
	})
	return testenv.LiveHeap() - before, bound
}

// BenchmarkHandOut measures what a message costs from its batch on: to be checked, decoded, handed out and committed, one
// partition and one goroutine of the application. No broker is behind it.
func BenchmarkHandOut(b *testing.B) {
	ctx, cancel := context.WithCancel(b.Context()) // as applications have it
	defer cancel()
	for name, read := range map[string]func(c *Consumer, n int) error{
		"Batches": func(c *Consumer, n int) error {
			for batch, err := range c.Batches(ctx) {
				if err != nil {
					return err
				}
				if err := batch.Commit(); err != nil {
					return err
				}
				if n -= len(batch.Messages); n == 0 {
					break
				}
			}
			return nil
		},
		"FetchMessage": func(c *Consumer, n int) error {
			for ; n > 0; n-- {
				msg, err := c.FetchMessage(ctx)
				if err != nil {
					return err
				}
				if err := c.Commit(msg); err != nil {
					return err
				}
			}
			return nil
		},
		"Messages": func(c *Consumer, n int) error {
			for msg, err := range c.Messages(ctx) {
				if err != nil {
					return err
				}
				if err := msg.Commit(); err != nil {
					return err
				}
				if n--; n == 0 {
					break
				}
			}
			return nil
		},
		"ConsumeChannel": func(c *Consumer, n int) error {
			for msg := range c.ConsumeChannel() {
				if err := msg.Commit(); err != nil {
					return err
				}
				if n--; n == 0 {
					break
				}
			}
			return nil
		},
		"ConsumeChannel, in groups of 10": func(c *Consumer, n int) error {
			ch, held := c.ConsumeChannel(), make([]*Message, 0, 10)
			for ; n > 0; n-- {
				if held = append(held, <-ch); len(held) < 10 {
					continue
				}
				for _, msg := range held {
					if err := msg.Commit(); err != nil {
						return err
					}
				}
				held = held[:0]
			}
			return nil
		},
	} {
		b.Run(name, func(b *testing.B) { benchmarkHandOut(b, read, NewConsumerOptions().MaxInFlight) })
		if name == "FetchMessage" {
			b.Run("StrictOrdering", func(b *testing.B) { benchmarkHandOut(b, read, 1) })
		}
	}
}

func benchmarkHandOut(b *testing.B, read func(*Consumer, int) error, maxInFlight int) {
	b.ReportAllocs()
	c := unconnectedConsumer(b)
	cl := &claim{m: c.m, consumer: c, key: lease.Key{Topic: "t"}}
	cl.dispatcher.Store(c.dispatcher)
	cl.open.Store(true)
	p := newPartition(cl, 0, start.Position{}, maxInFlight)
	const each = 5000
	raw := oneBatch(each)
	var decoder records.Reader
	used := testenv.CPUTime()
	for done := 0; done < b.N; done += each {
		next := int64(done)
		binary.BigEndian.PutUint64(raw, uint64(next)) // the base offset is not in the checksum
		decoder.Reset(raw, records.Options{Topic: "t", From: next})
		_, ok := decoder.NextBatch()
		require.True(b, ok)
		require.True(b, p.buffer.Preload(&decoder))
		p.Ready()
		require.NoError(b, read(c, each))
	}
	b.ReportMetric(float64(testenv.CPUTime()-used)/float64(max(b.N, each)), "cpu-ns/op")
	b.StopTimer()
	require.Zero(b, p.position()%each)
	c.dispatcher.stop()
	c.wg.Wait()
}

// oneBatch is a record batch with values of 100 bytes.
func oneBatch(n int) []byte {
	value := make([]byte, 100)
	b := kmsg.RecordBatch{Magic: 2, LastOffsetDelta: int32(n - 1), NumRecords: int32(n), FirstTimestamp: 1_700_000_000_000, MaxTimestamp: 1_700_000_000_000}
	for i := range n {
		r := kmsg.Record{OffsetDelta: int32(i), Key: []byte("12345678"), Value: value}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	b.Length = int32(49 + len(b.Records))
	return testenv.FixChecksum(b.AppendTo(nil))
}

// The benchmarks of this file give the figures of a group at work on the embedded broker: all members are in this process and
// share its processors with the broker. An op is a whole series; -short takes a few samples only.

// BenchmarkHandover measures planned hand-overs of one partition: from the last message at the old owner to the first at the
// new one. One of two partitions goes to a member that joins, and comes back when it leaves, again and again. The control is the
// time between two messages of one partition without any hand-over.
func BenchmarkHandover(b *testing.B) {
	const ttl = 3 * time.Second // the newcomer waits less for membership to be still; the rest is as with 10 s
	var joins, leaves, control []time.Duration
	for range b.N {
		k := newEnv(b)
		require.NoError(b, k.CreateTopic("t", 2, nil))
		tr := newTrace(b)
		tr.ahead(k, 5_000)
		defer tr.read(k, k.process("a", testGroup, ttl))()
		waitFor(b, "both partitions at the first member", func() bool { return tr.owned("a", some) })
		for range (samples(500) + 1) / 2 {
			tr.ahead(k, 5_000)
			m := k.process("b", testGroup, ttl)
			stop := tr.read(k, m)
			waitFor(b, "one at the member that joins", func() bool { return tr.owned("b", some) })
			m.Terminate()
			stop()
			waitFor(b, "both at the first member again", func() bool { return tr.owned("a", some) })
		}
		took := tr.moves()
		joins, leaves = append(joins, took["b"]...), append(leaves, took["a"]...)
		control = append(control, tr.gaps...)
	}
	all := slices.Concat(joins, leaves)
	report(b, "", all, 0.5, 0.99, 1)
	report(b, "joining_", joins, 0.5, 0.99)
	report(b, "leaving_", leaves, 0.5, 0.99)
	report(b, "control_", control, 0.5, 0.99, 1)
	conclude(b, len(all))
}

// BenchmarkFailover measures how much later than a ttl after the crash of its owner the first message of a partition
// comes out at the survivor. Negative: a lease is counted from its last heartbeat, which is older than the crash.
func BenchmarkFailover(b *testing.B) {
	const ttl = time.Second
	var beyond []time.Duration
	for range b.N {
		k := newEnv(b)
		require.NoError(b, k.CreateTopic("t", 2, nil))
		tr := newTrace(b)
		defer tr.read(k, k.process("survivor", testGroup, ttl))()
		for i := range samples(20) {
			tr.ahead(k, 20_000)
			waitFor(b, "both partitions at the survivor", func() bool { return tr.owned("survivor", some) })
			victim := fmt.Sprint("victim", i)
			messages := some * (1 + i) // so that it crashes anywhere between two heartbeats
			m := k.process(victim, testGroup, ttl)
			stop := tr.read(k, m)
			waitFor(b, "one at the victim", func() bool { return tr.owned(victim, messages) })
			at := time.Since(tr.origin)
			k.crash(m)
			stop()
			waitFor(b, "its partition at the survivor", func() bool { return tr.owner(moved).who == "survivor" })
			beyond = append(beyond, tr.owner(moved).first-at-ttl)
			abandon(m)
		}
	}
	report(b, "beyond_ttl_", beyond, 0.5, 1)
	conclude(b, len(beyond))
}

// abandon ends a member that is cut off, and does not wait for what cannot come.
func abandon(m *Marshaler) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = m.Close(ctx) // it cannot say goodbye
}

// BenchmarkJoin measures how long it takes a fifth member, from NewMarshaler on, to read its share of 12 partitions, with
// the default lease.
func BenchmarkJoin(b *testing.B) {
	var took []time.Duration
	for range b.N {
		k := newEnv(b)
		require.NoError(b, k.CreateTopic("t", 12, nil))
		var consumers []*Consumer
		for i := range 4 {
			consumers = append(consumers, k.consumer(k.process(fmt.Sprint("m", i), testGroup, 0), ConsumerOptions{}, "t"))
		}
		for range samples(10) {
			waitFor(b, "three each", func() bool { return allRead(consumers, 3) })
			begun := time.Now()
			m := k.process("joining", testGroup, 0)
			c := k.consumer(m, ConsumerOptions{}, "t")
			waitFor(b, "its share", func() bool { return reads(c) == 2 })
			took = append(took, time.Since(begun))
			m.Terminate()
		}
	}
	report(b, "share_", took, 0.5, 1)
	conclude(b, len(took))
}

func allRead(consumers []*Consumer, partitions int) bool {
	for _, c := range consumers {
		if reads(c) != partitions {
			return false
		}
	}
	return true
}

// BenchmarkColdClaim measures how long it takes until all of 1,000 partitions are read that nobody had before: by one
// process from NewConsumer on, and by ten that are started together, from their NewMarshaler on, until each has its hundred.
func BenchmarkColdClaim(b *testing.B) {
	const partitions = 1000
	b.Run("One", func(b *testing.B) {
		var took []time.Duration
		for range b.N {
			k := newEnv(b)
			require.NoError(b, k.CreateTopic("t", partitions, nil))
			for i := range samples(7) {
				m := k.process("m", fmt.Sprint("group", i), 0)
				begun := time.Now()
				c := k.consumer(m, ConsumerOptions{}, "t")
				waitFor(b, "everything", func() bool { return reads(c) == partitions })
				took = append(took, time.Since(begun))
				m.Terminate()
			}
		}
		report(b, "held_", took, 0.5, 1)
		conclude(b, len(took))
	})
	b.Run("Ten", func(b *testing.B) {
		const members = 10
		var took []time.Duration
		for range b.N {
			k := newEnv(b)
			require.NoError(b, k.CreateTopic("t", partitions, nil))
			for i := range samples(7) {
				took = append(took, k.startTogether(members, partitions, fmt.Sprint("group", i)))
			}
		}
		report(b, "balanced_", took, 0.5, 1)
		conclude(b, len(took))
	})
}

// startTogether starts members at the same time and gives the time until each reads its share.
func (b *testEnv) startTogether(members, partitions int, group string) time.Duration {
	ms, consumers, errs := make([]*Marshaler, members), make([]*Consumer, members), make([]error, members)
	var starting, ending sync.WaitGroup
	begun := time.Now()
	for i := range members {
		starting.Go(func() {
			if ms[i], errs[i] = b.dial(fmt.Sprint("m", i), group, 0); errs[i] == nil {
				consumers[i], errs[i] = ms[i].NewConsumer([]string{"t"}, ConsumerOptions{})
			}
		})
	}
	starting.Wait()
	for i, m := range ms {
		if m != nil {
			b.t.Cleanup(m.Terminate)
		}
		require.NoError(b.t, errs[i])
	}
	waitFor(b.t, "balance", func() bool { return allRead(consumers, partitions/members) })
	took := time.Since(begun)
	for _, m := range ms {
		ending.Go(m.Terminate)
	}
	ending.Wait()
	return took
}

// BenchmarkIdleTraffic measures what a settled member with 100 partitions and nothing to read writes to the coordination
// topic, with the default lease: bytes as the broker stores them.
func BenchmarkIdleTraffic(b *testing.B) {
	var records, bytes float64
	var spent time.Duration
	for range b.N {
		k := newEnv(b)
		require.NoError(b, k.CreateTopic("t", 100, nil))
		m := k.process("m", testGroup, 0)
		c := k.consumer(m, ConsumerOptions{}, "t")
		waitFor(b, "all partitions", func() bool { return reads(c) == 100 })
		require.NoError(b, c.Flush(within(b, patience)))
		size := func() (int64, int64) {
			p := k.Kfake().PartitionInfo(MarshalTopic, lease.ShardOf(testGroup))
			return p.HighWatermark, p.NumBytes
		}
		from, _ := size()
		next := func(n int64) (time.Time, int64, int64) { // measured from record to record
			waitFor(b, "a record", func() bool { at, _ := size(); return at >= n })
			at, total := size()
			return time.Now(), at, total
		}
		begun, from, fromBytes := next(from + 2) // the first may be due to what went before
		ended, to, toBytes := next(from + int64(samples(11)))
		records, bytes, spent = records+float64(to-from), bytes+float64(toBytes-fromBytes), spent+ended.Sub(begun)
	}
	b.ReportMetric(records/spent.Minutes(), "records/min")
	b.ReportMetric(bytes/spent.Minutes(), "bytes/min")
	b.ReportMetric(spent.Seconds(), "measured_s")
	conclude(b, int(records))
}

// quantile of sorted times, q from 0 to 1: the smallest that so large a part of all is not above.
func quantile(sorted []time.Duration, q float64) time.Duration {
	i := int(math.Ceil(q*float64(len(sorted)))) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}

// report gives quantiles of times as figures, in ms: "<name>p50_ms" and so on.
func report(b *testing.B, name string, times []time.Duration, quantiles ...float64) {
	b.Helper()
	require.NotEmpty(b, times, name)
	sorted := slices.Sorted(slices.Values(times))
	for _, q := range quantiles {
		label := "p" + strconv.Itoa(int(math.Round(q*100)))
		if q == 1 {
			label = "max"
		}
		b.ReportMetric(float64(quantile(sorted, q))/float64(time.Millisecond), name+label+"_ms")
	}
}

// conclude reports how many samples there are and how busy the machine is, and drops what one op took: here an op is the
// whole series of samples.
func conclude(b *testing.B, n int) {
	b.ReportMetric(float64(n), "n")
	b.ReportMetric(0, "ns/op")
	if text, err := os.ReadFile("/proc/loadavg"); err == nil {
		if load, err := strconv.ParseFloat(strings.Fields(string(text))[0], 64); err == nil {
			b.ReportMetric(load, "load1")
		}
	}
}

// samples is how many samples a figure is taken from; few with -short, to see that its benchmark works.
func samples(n int) int {
	if testing.Short() {
		return min(n, 4)
	}
	return n
}

// process makes a member that logs nothing, of a group of its own choice. What is measured is said by the caller; a
// lease of 0 is the default one.
func (b *testEnv) process(client, group string, ttl time.Duration) *Marshaler {
	b.t.Helper()
	m, err := b.dial(client, group, ttl)
	require.NoError(b.t, err)
	b.t.Cleanup(m.Terminate)
	return m
}

func (b *testEnv) dial(client, group string, ttl time.Duration) (*Marshaler, error) {
	quiet := logrus.New()
	quiet.SetOutput(io.Discard)
	return NewMarshaler(client, group, b.Addrs(), b.network(), WithLease(ttl, 0), WithLogger(quiet))
}

// waitFor looks again and again until a condition holds. It is for work that takes seconds.
func waitFor(t testing.TB, what string, ok func() bool) {
	t.Helper()
	limit, again := time.NewTimer(time.Minute), time.NewTicker(time.Millisecond)
	defer limit.Stop()
	defer again.Stop()
	for !ok() {
		select {
		case <-again.C:
		case <-limit.C:
			require.FailNow(t, "waited in vain for "+what)
		}
	}
}

// reads counts the partitions that a consumer hands messages out of: claimed, begun, and not being handed over.
func reads(c *Consumer) int {
	n := 0
	for _, cl := range c.running() {
		if cl.open.Load() {
			n += len(cl.partitions())
		}
	}
	return n
}

// tenure is all that was handed out of a partition under one token. Times count from the beginning of the trace; a
// message is handed out when the call that gave it has returned, as testutil.Judge has it.
type tenure struct {
	who         string
	token       int64
	from, next  int64 // offsets
	first, last time.Duration
	count       int
}

// trace remembers who was handed what, and when.
type trace struct {
	t      testing.TB
	origin time.Time

	mu      sync.Mutex
	tenures map[int32][]tenure // by partition, in the order of time
	gaps    []time.Duration    // between messages of one partition that one owner got one after the other
}

func newTrace(t testing.TB) *trace {
	return &trace{t: t, origin: time.Now(), tenures: map[int32][]tenure{}}
}

// workers is how many goroutines read a consumer, and rest what each does after a message.
const (
	workers = 4
	rest    = time.Millisecond
)

// read has a new consumer's messages noted and committed by workers that rest after each, until the consumer ends or stop is
// called, which waits for them. One message of a partition is in flight at most, or they would be noted out of order.
func (tr *trace) read(b *testEnv, m *Marshaler) (stop func()) {
	c, who := b.consumer(m, ConsumerOptions{MaxInFlight: 1}, "t"), m.ClientID()
	ctx, cancel := context.WithCancel(context.Background())
	var working sync.WaitGroup
	for range workers {
		working.Go(func() { tr.work(ctx, who, c) })
	}
	stop = func() { cancel(); working.Wait() }
	tr.t.Cleanup(stop)
	return stop
}

func (tr *trace) work(ctx context.Context, who string, c *Consumer) {
	resting := time.NewTimer(rest)
	defer resting.Stop()
	for ctx.Err() == nil {
		m, err := c.FetchMessage(ctx)
		switch {
		case errors.Is(err, ErrTerminated):
			return
		case err != nil:
			continue
		}
		tr.note(who, m, time.Since(tr.origin))
		_ = m.Commit() // refused where the claim was lost: who has it now begins there again
		resting.Reset(rest)
		select {
		case <-resting.C:
		case <-ctx.Done():
		}
	}
}

func (tr *trace) note(who string, m *Message, at time.Duration) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	all := tr.tenures[m.Partition]
	if n := len(all); n > 0 && all[n-1].token == m.Token() {
		tr.gaps = append(tr.gaps, at-all[n-1].last)
		all[n-1].last, all[n-1].next = at, m.Offset+1
		all[n-1].count++
		return
	}
	tr.tenures[m.Partition] = append(all, tenure{who: who, token: m.Token(), from: m.Offset, next: m.Offset + 1, first: at, last: at, count: 1})
}

// owner is who was handed the newest message of a partition.
func (tr *trace) owner(partition int32) tenure {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if all := tr.tenures[partition]; len(all) > 0 {
		return all[len(all)-1]
	}
	return tenure{}
}

// moved is the partition that the members of these figures take from each other. They have two, of which a plan takes the newest
// lease, and among equals the one with the larger number; the other stays, and is empty, so that nothing keeps the workers busy
// when a message of this one comes.
const moved = 1

// some is how many messages an owner of the moved partition is handed at least: it is well in the middle of its work then.
const some = 50

// owned tells whether the newest owner of the moved partition is who, and was handed so many messages of it.
func (tr *trace) owned(who string, messages int) bool {
	t := tr.owner(moved)
	return t.who == who && t.count >= messages
}

// moves gives the times from the last message at one owner to the first at the next, by the name of the next, and fails where a
// message was skipped or came twice.
func (tr *trace) moves() map[string][]time.Duration {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	took := map[string][]time.Duration{}
	for p, all := range tr.tenures {
		for i := 1; i < len(all); i++ {
			x, y := all[i-1], all[i]
			require.Greater(tr.t, y.token, x.token, "partition %d", p)
			require.Equal(tr.t, x.next, y.from, "partition %d, from %s to %s", p, x.who, y.who)
			if x.who != y.who {
				took[y.who] = append(took[y.who], y.first-x.last)
			}
		}
	}
	return took
}

// ahead keeps some messages before the readers of the moved partition, in batches of a hundred as a producer that lingers a
// little writes them: its rhythm must not be what is measured.
func (tr *trace) ahead(b *testEnv, least int64) {
	_, end, err := b.Offsets("t", moved)
	require.NoError(tr.t, err)
	for ; end < tr.owner(moved).next+least; end += 100 {
		_, err := b.Fill("t", moved, 100, 100)
		require.NoError(tr.t, err)
	}
}

// replayLog writes n messages of a busy group: 20 instances on 1,000 partitions, 90 % of the records heartbeats with three
// positions, the others hand-overs, claims, changed interests and probes.
func replayLog(t testing.TB, n int) (values [][]byte) {
	r := rand.New(rand.NewPCG(1, 1))
	topics := []string{"orders", "payments", "shipments", "page-views", "audit"}
	const perTopic, instances = 200, 20
	log := history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})
	var ids [instances]lease.InstanceID
	var seqs [instances]uint64
	var d wire.Decoder
	var back lease.Record
	var events []lease.Event
	write := func(i int, rec *lease.Record) {
		if rec.Kind != lease.KindSnapshot && rec.Kind != lease.KindProbe {
			seqs[i]++
			rec.Instance, rec.Seq = ids[i], seqs[i]
		}
		value := wire.AppendRecord(nil, rec)
		d.Decode(value, &back)
		back.Offset = int64(len(values))
		var outcome history.Outcome
		events, outcome = log.Take(&back, value, events[:0])
		require.Equal(t, history.Fine, outcome)
		for _, e := range events {
			require.NotEqual(t, lease.Ignored, e.Kind, "%+v", e)
		}
		values = append(values, value)
	}
	join := func(i int) {
		in := lease.Interest{}
		for _, topic := range topics {
			in.Topics = append(in.Topics, lease.TopicInterest{Topic: topic, Partitions: perTopic})
		}
		write(i, &lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "client", TTL: 10 * time.Second, MaxVersion: 2,
			TokenBase: 1 << 40, Interests: []lease.Interest{in}}})
	}
	var held [instances][]lease.Key
	for i := range instances {
		ids[i] = lease.InstanceID{byte(i + 1)}
		join(i)
		for p := range int32(perTopic / instances) {
			for _, topic := range topics {
				held[i] = append(held[i], lease.Key{Topic: topic, Partition: int32(i)*perTopic/instances + p})
			}
		}
		write(i, &lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: held[i]}})
	}
	next := int64(1_000_000)
	for len(values) < n {
		i := r.IntN(instances)
		what := r.IntN(100)
		next += 10
		switch {
		case what < 90:
			p, hash := log.Position()
			h := lease.Heartbeat{P: p, Hash: hash, Load: lease.Load{InFlight: int64(r.IntN(1000)), Lag: int64(r.IntN(100_000))}}
			topic := lease.TopicProgress{Topic: topics[r.IntN(len(topics))], TopicID: lease.TopicID{7}}
			for _, k := range held[i] {
				if k.Topic == topic.Topic && len(topic.Next) < 3 {
					l, _ := log.World().Lease(k)
					topic.Partitions, topic.Epochs, topic.Next = append(topic.Partitions, k.Partition), append(topic.Epochs, l.Epoch), append(topic.Next, next)
				}
			}
			h.Topics = []lease.TopicProgress{topic}
			write(i, &lease.Record{Kind: lease.KindHeartbeat, Heartbeat: h})
		case what < 95 && len(held[i]) > 30:
			to, at := (i+1)%instances, r.IntN(len(held[i]))
			k := held[i][at]
			l, _ := log.World().Lease(k)
			held[i] = append(held[i][:at:at], held[i][at+1:]...)
			held[to] = append(held[to], k)
			write(i, &lease.Record{Kind: lease.KindRelease, Release: lease.Release{Successor: ids[to], Keys: []lease.ReleasedKey{
				{Key: k, Epoch: l.Epoch, TopicID: lease.TopicID{7}, Partitions: []int32{k.Partition}, Next: []int64{next}}}}})
		case what < 97:
			join(i)
		case what < 98:
			write(i, &lease.Record{Kind: lease.KindProbe, Probe: lease.Probe{Nonce: r.Uint64()}})
		default:
			write(i, &lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: held[i][:5]}})
		}
	}
	return values
}

// BenchmarkReplay decodes and applies a group's log, as a process does that starts. One op is one record.
func BenchmarkReplay(b *testing.B) {
	values := replayLog(b, 50_000)
	var d wire.Decoder
	var rec lease.Record
	var events []lease.Event
	var log *history.Log
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		at := i % len(values)
		if at == 0 {
			log = history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})
		}
		d.Decode(values[at], &rec)
		rec.Offset = int64(at)
		var outcome history.Outcome
		if events, outcome = log.Take(&rec, values[at], events[:0]); outcome != history.Fine {
			b.Fatal(outcome)
		}
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "records/s")
}
