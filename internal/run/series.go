package run

import (
	"runtime"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/keyqueue"
	"github.com/kafka-marshal/marshal/internal/run/output"
	"github.com/kafka-marshal/marshal/internal/run/pace"
)

// If a lead has the only task of a partition, there is nothing to schedule: the partition's next message can
// simply follow. The lead then makes a series of calls without Runner.mu. It decodes the messages itself, and
// reuses its task and its call for each. Leads on different partitions therefore run in parallel.
//
// Two rules keep the rest of the runner from having to know:
//   - No other worker takes work from the partition, until the lead is back or has been replaced.
//   - Runner.lockAndStopSeries records what each series has finished. What remains is an ordinary running
//     task. So whoever changes a limit or looks at the tasks finds them as if there had been no series.

const (
	// seriesCalls ends a partition's turn: a series decodes no further chunk after so many calls. checkLeads ends a
	// turn of longer calls sooner.
	seriesCalls = 1024
	// seriesBytes limits the messages and outputs that a series collects, beyond what the partition held at its start.
	seriesBytes = 512 << 10
)

// series is the state of a worker's series.
type series[M any] struct {
	source *source[M] // nil if there is none; changes under Runner.mu, and not while running is set
	yields bool       // when it reaches a limit

	// While running is set, mu also guards the worker's call, its task and the source.
	mu      sync.Mutex
	running bool
	resumed bool         // the turn was interrupted, and only its chunk is left
	room    int          // bytes
	key     keyqueue.Key // of the current message

	// These describe the calls that have succeeded.
	times     Durations
	lastStart time.Duration // Mono
	bytes     int           // that their messages still hold
	reopened  bool          // the window was full
	committed int64         // the others are in packer
	packer    output.Packer // the messages that may have to wait for outputs, their own or earlier ones
}

// suitsSeries reports whether one worker should have s to itself.
func (r *Runner[M]) suitsSeries(s *source[M]) bool {
	if r.config.Key != nil || !r.admitsSeries() {
		return false
	}
	p := &r.pool
	if p.meter.Pace() == pace.Short { // each CPU must have a partition
		return 1+p.series+r.queue.ReadyBeside(s.lane) >= min(p.cpus, p.concurrency)
	}
	return p.meter.Pace() == pace.Quick
}

// beginSeries makes the call that w is about to make the first of a series, if possible.
func (r *Runner[M]) beginSeries(w *worker[M], t *task[M]) {
	j, s := &t.Value, t.Value.source
	if !w.leads || s.lane.Len() != 1 || j.failure != nil || j.replayed != nil || !r.suitsSeries(s) {
		return
	}
	w.series = series[M]{
		source: s, running: true, resumed: w.lastSeries == s, key: t.Key,
		room: min(seriesBytes, r.config.Fetcher.Share(), s.partition.Buffer.Room()), packer: w.series.packer,
		yields: r.pool.meter.Pace() == pace.Quick && len(r.pool.leads) >= r.pool.cpus,
	}
	w.series.packer.Reset()
	if s.outputs != nil {
		r.outbox.queue.Prepare(&w.series.packer, &s.outputs.input)
	}
	s.inSeries = true
	r.pool.series++
	r.queue.Suspend(s.lane)
}

// continueSeries is called without the lock, when the call of w has succeeded. If it returns true, it has finished
// that message and given w a call for the next. Otherwise the call must be settled as usual.
func (r *Runner[M]) continueSeries(w *worker[M], check leaseCheck) bool {
	c, series := &w.call, &w.series
	took := check.now - c.calledAt
	if took > pace.ShortCall {
		return false
	}
	series.mu.Lock()
	defer series.mu.Unlock()
	if !series.running {
		return false
	}
	if series.atLimit(c.outputs(0)) {
		w.yieldDue = series.yields
		return false
	}
	s := series.source
	if len(s.decoded) == 0 && r.admitsNext(check, s) && !r.config.Fetcher.HoldsTooMuch() {
		series.room -= r.decodeUpTo(s, min(series.room, s.partition.Buffer.Room()), false)
		check = r.checkLease()
	}
	if len(s.decoded) == 0 || s.slab == nil || !r.admitsNext(check, s) {
		return false
	}

	if r.config.BalanceByLoad {
		c.addCost(took)
	}
	series.finish(c, took)

	j := &c.tasks[0].Value
	s.pop(j)
	series.key = r.orderKey(j.record.Key)
	c.ctx = w.newContext()
	c.startedAt, c.calledAt, j.calls = check.now, check.now, 1
	return true
}

// atLimit reports whether the call that has just returned these outputs must be the last.
func (s *series[M]) atLimit(outputs *output.Entry) bool {
	turnIsOver := len(s.source.decoded) == 0 && (s.resumed || s.times.Count >= seriesCalls)
	return turnIsOver || outputs != nil && outputs.Size() >= s.room
}

// finish commits the message of c, unless only the outbox can do that. It leaves the rest to stopSeries.
func (s *series[M]) finish(c *call[M], took time.Duration) {
	j := &c.tasks[0].Value
	if outputs := c.outputs(0); outputs != nil || len(s.packer.Handled) > 0 || s.source.outputs != nil {
		bytes, spare := s.packer.Add(output.Handled{Offset: j.offset, Key: uint64(s.key), Outputs: outputs})
		if s.room -= bytes; spare != nil {
			c.emitter.spare = spare
		}
	} else {
		reopened, _ := s.source.partition.Buffer.Done(j.offset)
		s.reopened = s.reopened || reopened
		s.committed++
	}
	s.times.add(took)
	s.lastStart = c.startedAt
	s.bytes += j.bytes
	s.room += j.bytes
	j.unpin()
	c.clear()
}

// yield lets other goroutines run between two series. If quick calls occupy all CPUs, they otherwise run out of
// messages before the scheduler makes room for the fetcher. A lead gives away at most a third of its time, in case
// the application keeps the CPUs busy too. It is called without the lock.
func (r *Runner[M]) yield(w *worker[M], now time.Duration) {
	w.yieldDue = false
	if now >= w.yieldAt {
		runtime.Gosched()
		w.yieldAt = now + 3*(r.config.Clock.Mono()-now)
	}
}

// stopSeries makes the current call of w the last of its series, and records the earlier ones.
func (r *Runner[M]) stopSeries(w *worker[M]) {
	series := &w.series
	if !series.running {
		return
	}
	series.mu.Lock()
	series.running = false
	series.mu.Unlock()

	s := series.source
	s.lane.Rekey(w.call.tasks[0], series.key)
	if series.times.Count > 0 {
		r.recordSeries(series)
	}
	if len(s.decoded) > 0 && s.slab == nil { // they must be copied
		r.enqueue(s, len(s.decoded))
	}
}

// recordSeries does what endCall and settleCall would have done for the calls of a series.
func (r *Runner[M]) recordSeries(series *series[M]) {
	s, times := series.source, series.times
	r.pool.calls += times.Count
	r.pool.meter.ShortCalls(times.Count, times.Sum)
	r.stats.HandlerTime.merge(times)
	r.stats.HandlerTimes[0] += times.Count // pace.ShortCall is below firstBucket
	r.stats.Handled += series.committed
	r.host.Touch()
	r.memory.releaseBytes(s, series.bytes)
	if series.reopened {
		r.memory.resume(s)
	}
	r.submitPacked(s, &series.packer, series.lastStart)
	r.noteSuccesses(series.lastStart, 1, 0, r.config.Clock.Mono())
}

// endSeries stops the series of w, if it has one, and opens its partition to all workers.
func (r *Runner[M]) endSeries(w *worker[M]) {
	s := w.series.source
	if s == nil {
		return
	}
	r.stopSeries(w)
	w.series.source, w.lastSeries, s.inSeries = nil, s, false
	r.pool.series--
	if s.lane.Value == s {
		r.queue.Wake(s.lane)
	}
}

func (r *Runner[M]) stopAllSeries() {
	for _, w := range r.pool.leads {
		r.stopSeries(w)
	}
}
