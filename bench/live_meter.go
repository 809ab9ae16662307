package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"time"
)

// handleFunc is the handler of a live workload. The floor passes no value.
type handleFunc func(value []byte, partition int32, offset int64)

// usage is what the process has used so far.
type usage struct {
	at                 time.Time
	cpu                float64
	allocs, allocBytes uint64
	switches           int64
}

func readUsage() *usage {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail for this process
	return &usage{time.Now(), cpu(), memory.Mallocs, memory.TotalAlloc, int64(u.Nvcsw)}
}

// meter measures one run of a live workload, and calls done when it is complete.
type meter struct {
	content
	done func(result, error)

	began   time.Time
	before  atomic.Pointer[usage]
	first   atomic.Int64 // nanoseconds from began to the first measured message
	handled atomic.Int64
}

func newMeter(c content, done func(result, error)) handleFunc {
	m := &meter{content: c, done: done, began: time.Now()}
	m.before.Store(readUsage())
	switch {
	case c.Rate > 0:
		return m.tail()
	case c.Limit > 0:
		return m.turns()
	}
	return m.backlog()
}

// count counts a measured message and returns its number, from 1.
func (m *meter) count() int64 {
	n := m.handled.Add(1)
	if n == 1 {
		m.first.Store(int64(time.Since(m.began)))
	}
	return n
}

func (m *meter) result() result {
	before, now := m.before.Load(), readUsage()
	return result{
		Mode: *mode, Messages: m.handled.Load(), Seconds: now.at.Sub(m.began).Seconds(), First: time.Duration(m.first.Load()).Seconds(),
		CPU: now.cpu - before.cpu, Allocs: now.allocs - before.allocs, AllocBytes: now.allocBytes - before.allocBytes,
		Switches: now.switches - before.switches, RSS: peakRSS("self"),
	}
}

// tail measures the N records produced from a quarter of a second after every partition has
// delivered one. It is not done until each of them has arrived, and fails if one arrives twice.
func (m *meter) tail() handleFunc {
	started := make([]atomic.Bool, m.Partitions)
	latencies := make([]atomic.Int64, m.N)
	var flowing, newest, from atomic.Int64
	return func(value []byte, partition int32, offset int64) {
		latency := int64(1) // 0 means that the record has not arrived
		if value != nil {
			latency = max(time.Now().UnixNano()-int64(binary.BigEndian.Uint64(value)), 1)
		}
		n, start := offset*int64(m.Partitions)+int64(partition), from.Load()
		switch {
		case start == 0:
			newest.Store(max(newest.Load(), n))
			if !started[partition].Swap(true) && flowing.Add(1) == int64(m.Partitions) {
				from.Store(newest.Load() + int64((time.Duration(latency)+time.Second/4).Seconds()*float64(m.Rate)))
			}
		case n < start || n >= start+m.N:
		case latencies[n-start].Swap(latency) != 0:
			m.done(result{}, fmt.Errorf("partition %d delivered offset %d twice", partition, offset))
		default:
			switch m.count() {
			case 1:
				m.before.Store(readUsage())
			case m.N:
				r := m.result()
				if value != nil {
					r.P50, r.P99 = percentiles(latencies)
				}
				m.done(r, nil)
			}
		}
		time.Sleep(m.Delay)
	}
}

// percentiles returns the median and the 99th percentile in milliseconds.
func percentiles(nanoseconds []atomic.Int64) (p50, p99 float64) {
	sorted := make([]float64, len(nanoseconds))
	for i := range sorted {
		sorted[i] = float64(nanoseconds[i].Load()) / 1e6
	}
	slices.Sort(sorted)
	return sorted[(len(sorted)-1)/2], sorted[(len(sorted)-1)*99/100]
}

// backlog measures the whole topic.
func (m *meter) backlog() handleFunc {
	var sum atomic.Int64
	return func(_ []byte, partition int32, offset int64) {
		time.Sleep(m.Delay)
		sum.Add(weigh(partition, offset))
		if m.count() == m.N {
			r := m.result()
			r.Sum = sum.Load()
			m.done(r, checkAllRead(r, m.content))
		}
	}
}

// turns measures the longest time for which a partition delivers nothing, including the waits that
// have not ended after Limit messages. It is for one goroutine.
func (m *meter) turns() handleFunc {
	served := make([]time.Duration, m.Partitions)
	var longest time.Duration
	return func(_ []byte, partition int32, _ int64) {
		n := m.count()
		now := time.Since(m.began) - time.Duration(m.first.Load())
		longest = max(longest, now-slices.Min(served))
		served[partition] = now
		if n == m.Limit {
			r := m.result()
			r.Wait = longest.Seconds()
			m.done(r, nil)
		}
		time.Sleep(m.Delay)
	}
}

// consumeOnce runs one mode on the workload of the -live flag and prints the result. It leaves the
// client running, because some take seconds to close and the process is about to exit.
func consumeOnce(ctx context.Context) error {
	var c content
	if err := json.Unmarshal([]byte(*live), &c); err != nil {
		return fmt.Errorf("-live: %w", err)
	}
	consume, ok := liveModes[*mode]
	if !ok {
		return fmt.Errorf("there is no live mode %q", *mode)
	}
	if *mode == "floor" && c.Rate > 0 {
		c.Delay = 0 // it has no handlers
	}
	ended := make(chan error)
	handle := newMeter(c, func(r result, err error) {
		if err == nil {
			err = json.NewEncoder(os.Stdout).Encode(r)
		}
		ended <- err
	})
	go func() { ended <- errors.Join(errors.New("the client ended early"), consume(ctx, c, handle)) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return fmt.Errorf("not all messages arrived: %w", ctx.Err())
	}
}
