package run

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

type message struct{ record }

var errDeclined = errors.New("declined")

// fakeHost is a Host, and the Owner of its only partition. No broker is behind it.
type fakeHost struct {
	fetch.Owner // the other methods are not called

	t          testing.TB
	runner     *Runner[message]
	partition  Partition[message]
	deadline   atomic.Int64
	partitions atomic.Int64 // the number of partitions in the whole group
	keys       int64        // how many keys add cycles through; 0 gives each message its own key
	closed     chan struct{}

	mu      sync.Mutex
	ready   bool
	changed chan struct{}
	log     []string
}

// newHost prepares a Runner whose lease does not expire. It fills in defaults for the fields that
// config leaves at zero.
func newHost(t testing.TB, config Config[message]) *fakeHost {
	h := &fakeHost{t: t, closed: make(chan struct{}), changed: make(chan struct{})}
	h.deadline.Store(int64(clock.Never))
	config.Clock, config.Closed = clock.New(), h.closed
	config.Fetcher = fetch.New(t.Context(), fetch.Config{Clock: config.Clock, MaxBufferedBytes: 64 << 20})
	config.Concurrency, config.Lease = max(config.Concurrency, 1), 10*time.Second
	config.RetryBackoffMin, config.RetryBackoffMax = cmp.Or(config.RetryBackoffMin, time.Second), cmp.Or(config.RetryBackoffMax, time.Second)
	h.partition = Partition[message]{Owner: h, Key: lease.Key{Topic: "t"}, Ctx: context.Background(), Buffer: new(fetch.Partition)}
	h.partition.Buffer.Init(config.Fetcher, h, fetch.Start{Topic: "t", MaxInFlight: 120_000})
	h.partition.Buffer.TrackFinished()
	h.partitions.Store(1)
	h.runner = New(t.Context(), h, config)
	return h
}

// startHost is newHost, and calls Run until the test ends.
func startHost(t testing.TB, config Config[message]) *fakeHost {
	h := newHost(t, config)
	var wg sync.WaitGroup
	wg.Go(func() { _ = h.runner.Run() })
	t.Cleanup(wg.Wait)
	return h
}

// add queues a record batch of n messages with keys.
func (h *fakeHost) add(n int) {
	next := h.partition.Buffer.Status().Next
	b := kmsg.RecordBatch{FirstOffset: next, Magic: 2, LastOffsetDelta: int32(n - 1), NumRecords: int32(n)}
	for i := range n {
		r := kmsg.Record{OffsetDelta: int32(i), Key: binary.AppendVarint(nil, (next+int64(i))%cmp.Or(h.keys, math.MaxInt64)), Value: []byte("payload")}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	b.Length = int32(49 + len(b.Records))
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	var decoder records.Reader
	decoder.Reset(raw, records.Options{Topic: "t", From: next})
	_, ok := decoder.NextBatch()
	require.True(h.t, ok && h.partition.Buffer.Preload(&decoder))
	h.Ready()
}

// expireIn sets the lease deadline. Like a real host, it signals Changed.
func (h *fakeHost) expireIn(d time.Duration) {
	h.deadline.Store(int64(h.runner.config.Clock.Mono() + d))
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.changed)
	h.changed = make(chan struct{})
}

func (h *fakeHost) position() int64 { return h.partition.Buffer.Position() }

func (h *fakeHost) logged() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.log)
}

func (h *fakeHost) LeaseValid() (time.Duration, bool) {
	now := h.runner.config.Clock.Mono()
	return now, now < h.LeaseDeadline()
}

func (h *fakeHost) Ready() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.changed)
	h.ready, h.changed = true, make(chan struct{})
}

func (h *fakeHost) NextReady() *Partition[message] {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.ready {
		return nil
	}
	h.ready = false
	return &h.partition
}

func (h *fakeHost) Changed() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed
}

func (h *fakeHost) Warn(text string) {
	assert.NotContains(h.t, text, "internal error")
	h.mu.Lock()
	defer h.mu.Unlock()
	h.log = append(h.log, text)
}

func (h *fakeHost) LeaseDeadline() time.Duration          { return time.Duration(h.deadline.Load()) }
func (h *fakeHost) Trouble(_ int64, _ error, text string) { h.Warn(text) }
func (h *fakeHost) Terminate(context.Context, bool)       { close(h.closed) }
func (h *fakeHost) Bind(m *message) *record               { return &m.record }
func (h *fakeHost) Open() bool                            { return true }
func (h *fakeHost) Partitions() int                       { return int(h.partitions.Load()) }
func (h *fakeHost) Touch()                                {}
func (h *fakeHost) Asking(bool)                           {}
func (h *fakeHost) NotifyIdle()                           {}
func (h *fakeHost) NotifyDrain()                          {}
