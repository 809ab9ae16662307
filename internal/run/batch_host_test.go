package run

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/window"
)

// failures stands in for the public BatchErrors.
type failures map[*message]error

func (failures) Error() string { return "some messages failed" }

func asFailures(err error) (map[*message]error, bool) {
	f, ok := err.(failures)
	return f, ok
}

// batchHost is a Host with several partitions, which can move. It records the handler's calls and the
// dead letters. Only the test's goroutine changes its partitions.
type batchHost struct {
	*fakeHost
	claims []*fakeClaim
	logs   [][]string // the keys of each partition's messages, by offset
	value  []byte
	stop   context.CancelFunc

	queue       []*fakeClaim // guarded by mu, as are the following fields
	calls       []batchCall
	deadLetters []position
}

type position struct {
	partition int32
	offset    int64
}

func positionOf(m *message) position { return position{m.Partition, m.Offset} }

type batchCall struct {
	at       time.Time
	attempt  int
	messages []position
}

// fakeClaim is the Owner of a partition.
type fakeClaim struct {
	*batchHost
	Partition[message]
	cancel context.CancelCauseFunc
	// set while the partition may not deliver, as during a pause or a drain
	gateClosed atomic.Bool

	inherited window.Ranges
}

// batchSetup configures startBatches. A field that is left at zero gets a default.
type batchSetup struct {
	Config[message]
	BatchConfig[message]
	partitions, maxBuffered int
	quiet                   bool // calls are not recorded
	prepare                 func(*batchHost)
}

func startBatches(t testing.TB, s batchSetup, handler func(context.Context, []*message) error) *batchHost {
	h := &batchHost{fakeHost: &fakeHost{t: t, closed: make(chan struct{}), changed: make(chan struct{})}, value: []byte("payload")}
	h.deadline.Store(int64(clock.Never))
	c, b := s.Config, s.BatchConfig
	b.Size, b.Wait, b.MaxInFlight, b.Failures = cmp.Or(b.Size, 1000), cmp.Or(b.Wait, time.Second), cmp.Or(b.MaxInFlight, 10_000), asFailures
	if b.Handler = handler; !s.quiet {
		b.Handler = func(ctx context.Context, ms []*message) error {
			h.record(ctx, ms)
			return handler(ctx, ms)
		}
	}
	if c.OnDeadLetter == nil {
		c.OnDeadLetter = func(_ context.Context, m *message, _ error) error {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.deadLetters = append(h.deadLetters, positionOf(m))
			return nil
		}
	}
	c.Batch, c.Clock, c.Closed = &b, clock.New(), h.closed
	time.Sleep(time.Nanosecond) // the runner treats a clock reading of 0 as unset
	c.Fetcher = fetch.New(t.Context(), fetch.Config{Clock: c.Clock, MaxBufferedBytes: cmp.Or(s.maxBuffered, 64<<20)})
	c.Concurrency, c.Lease, c.DrainTimeout = cmp.Or(c.Concurrency, 16), 10*time.Second, 5*time.Second
	c.RetryBackoffMin, c.RetryBackoffMax = cmp.Or(c.RetryBackoffMin, 100*time.Millisecond), cmp.Or(c.RetryBackoffMax, 30*time.Second)
	h.partitions.Store(1)
	ctx, stop := context.WithCancel(t.Context())
	h.runner, h.stop = New(ctx, h, c), stop
	h.logs = make([][]string, max(s.partitions, 1))
	for id := range h.logs {
		h.claims = append(h.claims, h.newClaim(id, 0))
	}
	if s.prepare != nil {
		s.prepare(h)
	}
	var wg sync.WaitGroup
	wg.Go(func() { _ = h.runner.Run() })
	t.Cleanup(wg.Wait)
	return h
}

func succeed(context.Context, []*message) error { return nil }

func (h *batchHost) record(ctx context.Context, ms []*message) {
	call := batchCall{at: time.Now(), attempt: Attempt(ctx)}
	for _, m := range ms {
		call.messages = append(call.messages, positionOf(m))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.calls = append(h.calls, call)
}

func (h *batchHost) newClaim(id int, offset int64) *fakeClaim {
	c := &fakeClaim{batchHost: h}
	c.Partition = Partition[message]{Owner: c, Key: lease.Key{Topic: "t", Partition: int32(id)}, Buffer: new(fetch.Partition)}
	c.Ctx, c.cancel = context.WithCancelCause(context.Background())
	c.Buffer.Init(h.runner.config.Fetcher, c, fetch.Start{
		Topic: "t", Partition: int32(id), Offset: offset, MaxInFlight: h.runner.config.Batch.MaxInFlight,
	})
	c.Buffer.TrackFinished()
	return c
}

// produce appends n messages to a partition. They cycle through the given number of keys.
func (h *batchHost) produce(id, n, keys int) {
	var all []string
	for i := range n {
		all = append(all, strconv.Itoa((len(h.logs[id])+i)%keys))
	}
	h.produceKeys(id, all...)
}

// produceKeys appends a message for each key. An empty key stands for nil.
func (h *batchHost) produceKeys(id int, keys ...string) {
	h.logs[id] = append(h.logs[id], keys...)
	h.claims[id].fetch()
}

// fetch queues the partition's messages that have not been fetched yet.
func (c *fakeClaim) fetch() {
	next := c.Buffer.Status().Next
	for keys := range slices.Chunk(c.logs[c.Key.Partition][next:], 2000) {
		c.preload(encodeKeys(next, keys, c.value))
		next += int64(len(keys))
	}
	c.Ready()
}

func encodeKeys(first int64, keys []string, value []byte) []byte {
	b := kmsg.RecordBatch{FirstOffset: first, Magic: 2, LastOffsetDelta: int32(len(keys) - 1), NumRecords: int32(len(keys))}
	for i, key := range keys {
		r := kmsg.Record{OffsetDelta: int32(i), Value: value}
		if key != "" {
			r.Key = []byte(key)
		}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	b.Length = int32(49 + len(b.Records))
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

func (c *fakeClaim) preload(raw []byte) {
	var decoder records.Reader
	decoder.Reset(raw, records.Options{Topic: "t", Partition: c.Key.Partition, From: c.Buffer.Status().Next})
	_, ok := decoder.NextBatch()
	require.True(c.t, ok && c.Buffer.Preload(&decoder))
}

// drain closes a partition, and waits for its running calls.
func (h *batchHost) drain(id int) {
	c := h.claims[id]
	c.gateClosed.Store(true)
	for {
		if f := h.runner.InFlight(&c.Partition); f.Calls+f.InTransit == 0 {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// lose ends the claim of a partition. It returns the committed offset and the finished ranges, which
// the next claim inherits.
func (h *batchHost) lose(id int) (int64, fetch.Finished) {
	c := h.claims[id]
	c.gateClosed.Store(true)
	c.Buffer.Close(errDeclined, func() { c.cancel(errDeclined) })
	h.runner.Drop(&c.Partition)
	return c.Buffer.Progress()
}

// restart ends the claim of a partition, and starts another that continues it.
func (h *batchHost) restart(id int) {
	offset, finished := h.lose(id)
	inherited := append(h.claims[id].inherited, finished.Ranges...)
	h.claims[id] = h.newClaim(id, offset)
	h.claims[id].inherited = inherited
	for _, r := range inherited { // passing these finished ranges in fetch.Start.Finished would make Preload suspect a log truncation
		for offset := r.From; offset < r.To; offset++ {
			h.claims[id].Buffer.Exclude(offset)
		}
	}
	h.claims[id].fetch()
}

// skip does what an operator's skip does.
func (h *batchHost) skip(id int, offset int64) {
	c := h.claims[id]
	c.gateClosed.Store(true)
	h.runner.Skip(&c.Partition, offset)
	c.Buffer.Exclude(offset)
	c.reopen()
}

func (c *fakeClaim) reopen() {
	c.gateClosed.Store(false)
	c.Ready()
}

func (c *fakeClaim) Open() bool { return !c.gateClosed.Load() }

func (c *fakeClaim) Ready() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.changed)
	c.queue, c.changed = append(c.queue, c), make(chan struct{})
}

func (h *batchHost) NextReady() *Partition[message] {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.queue) == 0 {
		return nil
	}
	c := h.queue[0]
	h.queue = h.queue[1:]
	return &c.Partition
}

func (h *batchHost) called() []batchCall {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.calls)
}

// dead returns the messages that have become dead letters.
func (h *batchHost) dead() []position {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.deadLetters)
}

func (h *batchHost) sizes() (sizes []int) {
	for _, call := range h.called() {
		sizes = append(sizes, len(call.messages))
	}
	return sizes
}

// offsets returns the offsets of each call as text. It is for a host with one partition.
func (h *batchHost) offsets() (calls []string) {
	for _, call := range h.called() {
		var offsets []int64
		for _, p := range call.messages {
			offsets = append(offsets, p.offset)
		}
		calls = append(calls, fmt.Sprint(offsets))
	}
	return calls
}

// requireFinished checks that every message is committed, and that the runner holds no memory or state
// for any of them.
func (h *batchHost) requireFinished() {
	h.t.Helper()
	for id, c := range h.claims {
		require.EqualValues(h.t, len(h.logs[id]), c.Buffer.Position(), "partition %d", id)
		require.Zero(h.t, c.Buffer.Status().Kept, "memory of partition %d", id)
	}
	r := h.runner
	r.lockAndStopSeries()
	defer r.unlock()
	require.Zero(h.t, r.active)
	require.Zero(h.t, r.pool.busy)
	for _, l := range r.lanes {
		require.Zero(h.t, l.Len())
		require.Empty(h.t, l.Value.failing)
	}
}
