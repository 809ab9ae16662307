package transaction

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/progress"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/window"
)

// queueFixture is a fixture with one input partition, whose entries wait in a real output.Queue. They
// therefore form bundles, which are entries that hold the outputs of many consecutive messages.
type queueFixture struct {
	*fixture
	input     claim
	queue     output.Queue
	began     time.Time
	bundles   int    // how many bundles were taken
	afterTake func() // runs once, under mu
	blamed    []int64
	outputKey []byte
}

const busyKeys = 10

func withQueueFixture(t *testing.T, committed progress.Set, test func(r *queueFixture)) {
	withFixture(t, func(plain *fixture) {
		r := &queueFixture{fixture: plain, began: time.Now(), input: plain.claim(0, fetch.Start{}, committed)}
		r.queue = output.Queue{TakeAll: true, CoordinationTopic: "__marshal", Backoff: func(int) time.Duration { return time.Second }}
		r.queue.Share = func() int { return 1 << 20 }
		r.pass(settled)
		r.source.committer.mu.Lock()
		r.input.Owner, r.source.outbox = r, r
		r.source.committer.mu.Unlock()
		test(r)
		assert.Positive(t, r.bundles)
	})
}

// emit adds the entries of every step-th offset below end.
func (r *queueFixture) emit(from, end, step int64) {
	r.do(func() { r.enqueue(from, end, step) })
	r.source.Wake(false)
	r.pass(settled)
}

// enqueue is the part of emit that needs mu held.
func (r *queueFixture) enqueue(from, end, step int64) {
	for offset := from; offset < end; offset += step {
		e := r.input.entry(offset)
		e.Records[0].Key = r.outputKey
		r.queue.Add(e, uint64(offset%busyKeys)<<1|1, time.Since(r.began))
	}
}

func (r *queueFixture) TakeMore(maxBytes int, accept func(*output.Input) bool) (entries []*output.Entry) {
	r.do(func() { entries = r.queue.TakeMore(maxBytes, accept, time.Since(r.began)) })
	return entries
}

func (r *queueFixture) Take(maxBytes int, accept func(*output.Input) bool) (entries []*output.Entry) {
	r.do(func() {
		r.queue.Advance(time.Since(r.began))
		entries = r.queue.Take(maxBytes, accept, time.Since(r.began))
		for _, e := range entries {
			r.bundles += min(len(e.Bundled()), 1)
		}
		if len(entries) > 0 && r.afterTake != nil {
			r.afterTake()
			r.afterTake = nil
		}
	})
	return entries
}

func (r *queueFixture) Unpack(entries []*output.Entry) []*output.Entry {
	r.do(func() { entries = r.queue.Unpack(entries) })
	return entries
}

func (r *queueFixture) Settle(entries []*output.Entry) {
	r.do(func() {
		for _, e := range entries {
			r.queue.Settle(e, time.Since(r.began))
		}
	})
}

func (r *queueFixture) Open() bool                  { return true }
func (r *queueFixture) Removed(*output.Entry, bool) {}
func (r *queueFixture) Failed(f output.Failure)     { r.blamed = append(r.blamed, f.Offset) }
func (r *queueFixture) Drained()                    {}

// expect checks that each offset below end has one output, in the order of its key. The offsets in
// except must have none.
func (r *queueFixture) expect(end int64, except ...int64) {
	r.t.Helper()
	var want []string
	for offset := range end {
		if !slices.Contains(except, offset) {
			want = append(want, name(0, offset))
		}
	}
	byKey := func(a, b string) int { return int(a[len(a)-1]) - int(b[len(b)-1]) } // busyKeys is 10
	assert.Equal(r.t, slices.SortedStableFunc(slices.Values(want), byKey), slices.SortedStableFunc(slices.Values(r.outputs), byKey))
}

func TestBundledOutputsCommitOnceWhicheverStepFails(t *testing.T) {
	for _, failing := range []string{"nothing", "write", "offsets", "heartbeat", "end"} {
		withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
			r.on(failing, func() error { return errLost })
			r.emit(0, 200, 1)
			r.expect(200)
			assert.EqualValues(t, 200, r.checkpoint(0).Next, failing)
			assert.Zero(t, r.input.Bytes(), failing)
		})
	}
}

func TestRefusedOutputInABundleStopsOnlyItsKey(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		r.do(func() { r.refuse["0/175"] = kafka.ErrTooLarge })
		r.emit(0, 200, 1)
		r.expect(200, 175, 185, 195)
		assert.Equal(t, []int64{175}, slices.Compact(r.blamed))
		r.do(func() { clear(r.refuse) })
		r.pass(settled)
		r.expect(200)
	})
}

func TestBundledOutputsThatTheCheckpointCoversAreNotWritten(t *testing.T) {
	withQueueFixture(t, progress.Set{Ranges: window.Ranges{{From: 50, To: 52}}}, func(r *queueFixture) {
		r.emit(0, 200, 1)
		r.expect(200, 50, 51)
		assert.EqualValues(t, 200, r.checkpoint(0).Next)
	})
}

func TestSkippedMessageOfABundleInFlightIsNotWritten(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		r.do(func() {
			r.afterTake = func() { r.queue.Drop(r.input.Input, func(e *output.Entry) bool { return e.Offset == 50 }) }
		})
		r.emit(0, 200, 1)
		r.expect(200, 50)
	})
}

func TestBundledOutputsAreWrittenOnlyIfTheyFitInTheCheckpoint(t *testing.T) {
	withQueueFixture(t, progress.Set{}, func(r *queueFixture) {
		const end = 60_000
		r.emit(1, end, 2)
		n := len(r.outputs)
		require.True(t, n > 100 && n < end/2, "%d outputs", n)
		assert.EqualValues(t, 2*n, r.checkpoint(0).End())
		r.emit(0, end, 2)
		r.expect(end)
	})
}
