package main

import (
	"runtime"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
)

// shard simulates the group's partition of the coordination topic, which all members write and read.
type shard struct {
	written [][]byte // since the last step
	end     int64
	records int64
	bytes   int64 // the total size of the record values
	stored  int64 // bytes plus Kafka's framing
	kinds   [lease.KindProbe + 1]int64
}

// framing is what Kafka adds to a value that is alone in its batch, as a heartbeat is: the headers of
// the batch and the record, and a group name of 8 bytes as the key.
const framing = 61 + 9 + 8

// append writes a record and returns its encoded value. Readers see it in the next step.
func (s *shard) append(rec *lease.Record) []byte {
	value := wire.AppendRecord(nil, rec)
	s.written = append(s.written, value)
	s.records++
	s.bytes += int64(len(value))
	s.stored += int64(len(value)) + framing
	s.kinds[rec.Kind]++
	return value
}

// take returns the records written since the last call, and the offset of the first.
func (s *shard) take() (values [][]byte, first int64) {
	values, first = s.written, s.end
	s.written, s.end = nil, s.end+int64(len(s.written))
	return values, first
}

// work is the CPU time that one worker spent on reading the shard, by stage.
type work struct {
	records, batches, plans   int64
	decode, apply, plan, step time.Duration
	longest                   time.Duration // the slowest batch, over all stages
}

func (w work) total() time.Duration { return w.decode + w.apply + w.plan + w.step }

func (w work) plus(o work) work {
	w.records += o.records
	w.batches += o.batches
	w.plans += o.plans
	w.decode += o.decode
	w.apply += o.apply
	w.plan += o.plan
	w.step += o.step
	w.longest = max(w.longest, o.longest)
	return w
}

// minus returns the work done since the earlier reading o. The field longest cannot be subtracted, so
// the caller must reset it at the start of the period.
func (w work) minus(o work) work {
	w.records -= o.records
	w.batches -= o.batches
	w.plans -= o.plans
	w.decode -= o.decode
	w.apply -= o.apply
	w.plan -= o.plan
	w.step -= o.step
	return w
}

// reader is one worker's view of the group, and the CPU time that it took to build it.
type reader struct {
	log     *history.Log
	planner *policy.Planner
	decode  func([]byte, *lease.Record)
	recs    []lease.Record
	events  []lease.Event
	version uint64
	work    work
}

func newReader() *reader {
	return &reader{log: history.NewLog(history.Base{World: lease.NewWorld(coordination)}), planner: new(policy.Planner), decode: new(wire.Decoder).Decode}
}

// clockOverhead is the CPU time that one call of cpu adds to a measurement.
var clockOverhead = func() time.Duration {
	least := time.Hour
	for range 10_000 {
		t := cpu()
		least = min(least, cpu()-t)
	}
	return least
}()

// read decodes and applies a batch of records. If step is not nil, read also recomputes the assignment
// if the world state has changed, and passes the batch's events to step.
func (m *reader) read(values [][]byte, first int64, step func([]lease.Event)) {
	for len(m.recs) < len(values) {
		m.recs = append(m.recs, lease.Record{})
	}
	t0 := cpu()
	for i, v := range values {
		m.decode(v, &m.recs[i])
		m.recs[i].Offset = first + int64(i)
	}
	t1 := cpu()
	m.events = m.events[:0]
	for i, v := range values {
		var outcome history.Outcome
		if m.events, outcome = m.log.Take(&m.recs[i], v, m.events); outcome != history.Fine {
			panic("a record does not match the history that the reader has applied") // all readers see the same records, so they must agree on the world state (invariant S1)
		}
	}
	t2 := cpu()
	if w := m.log.World(); step != nil && w.Version() != m.version {
		m.version = w.Version()
		m.planner.Plan(w)
		m.work.plans++
	}
	t3 := cpu()
	if step != nil {
		step(m.events)
	}
	t4 := cpu()
	m.work.records += int64(len(values))
	m.work.batches++
	m.work.decode += t1 - t0 - clockOverhead
	m.work.apply += t2 - t1 - clockOverhead
	m.work.plan += t3 - t2 - clockOverhead
	m.work.step += t4 - t3 - clockOverhead
	m.work.longest = max(m.work.longest, t4-t0)
}

// heap returns the bytes in use after a garbage collection.
func heap() int64 {
	runtime.GC()
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}
