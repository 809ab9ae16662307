package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net"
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

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// This file measures calls for costs_test.go, and prints the results.

// unlimited is the bandwidth of the links. With a limit, responses would arrive one by one. The fake clock stops while
// a worker computes, so it would never find several to handle together.
const unlimited = math.MaxInt64

// cost is what one call has used.
type cost struct {
	call      string
	size      int
	roundTrip time.Duration

	cpu, took                   time.Duration
	requests, dials, downloaded int64
	failure                     string
}

// costRun is one workload at one size and distance.
type costRun struct {
	*testenv.Broker
	t         *testing.T
	size      int
	roundTrip time.Duration
	link      *testenv.Link // of the workers; each command has its own
	suspended atomic.Bool   // a worker has suspended delivery during the current call
	costs     []cost
}

func newCostRun(t *testing.T, size int, roundTrip time.Duration) *costRun {
	b := testenv.NewBroker(t, testutil.WithBrokers(3))
	return &costRun{Broker: b, t: t, size: size, roundTrip: roundTrip, link: b.NewLink(unlimited, roundTrip)}
}

func (r *costRun) options(client string) []marshal.Option {
	log := logrus.New()
	log.Out = io.Discard
	// With this lease, a heartbeat that is 2 s late suspends delivery.
	return []marshal.Option{marshal.WithSaramaConfig(r.link.Config(client)), marshal.WithLogger(log), marshal.WithLease(3*time.Second, 600*time.Millisecond)}
}

// member joins the group. A call counts as failed if the member suspends delivery meanwhile.
func (r *costRun) member(client string) *marshal.Marshaler {
	m, err := marshal.NewMarshaler(client, testenv.Group, r.Addrs(), r.options(client)...)
	require.NoError(r.t, err)
	var watching sync.WaitGroup
	watching.Go(func() {
		for e := range m.Events(context.Background()) {
			if e.Kind == marshal.HandOutSuspended {
				r.suspended.Store(true)
			}
		}
	})
	r.t.Cleanup(func() {
		m.Terminate()
		watching.Wait()
	})
	return m
}

// measure records the cost of a call of the library.
func (r *costRun) measure(name string, call func(context.Context) error) {
	r.measureOn(r.link, name, call)
}

func (r *costRun) measureOn(link *testenv.Link, name string, call func(context.Context) error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Hour)
	defer cancel()
	if *costSizes != "" {
		runtime.GC() // so that the call does not pay for earlier ones
	}
	r.suspended.Store(false)
	began, cpu, requests, dials, downloaded := time.Now(), testenv.CPUTime(), link.Requests(), link.Dials(), link.Downloaded()
	err := call(ctx)
	c := cost{
		call: name, size: r.size, roundTrip: r.roundTrip, cpu: testenv.CPUTime() - cpu, took: time.Since(began),
		requests: link.Requests() - requests, dials: link.Dials() - dials, downloaded: link.Downloaded() - downloaded,
	}
	if r.suspended.Load() {
		c.failure = "suspended"
	}
	if err != nil {
		c.failure = "failed"
	}
	assert.Empty(r.t, c.failure, "%s: %.300v", name, err)
	if testing.Verbose() {
		r.t.Logf("%s: %s", name, c.cell())
	}
	r.costs = append(r.costs, c)
}

// query is measure for a call that takes no context and cannot fail.
func (r *costRun) query(name string, call func()) {
	r.measure(name, func(context.Context) error {
		call()
		return nil
	})
}

// inTurn measures one call for each partition or topic, one after another.
func (r *costRun) inTurn(name string, call func(ctx context.Context, i int) error) {
	r.measure(name+", each in turn", func(ctx context.Context) error {
		for i := range r.size {
			if err := call(ctx, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// atOnce measures one call for each partition or topic, each on its own goroutine.
func (r *costRun) atOnce(name string, call func(ctx context.Context, i int) error) {
	r.measure(name+", all at once", func(ctx context.Context) error {
		errs := make([]error, r.size)
		var calls sync.WaitGroup
		for i := range errs {
			calls.Go(func() { errs[i] = call(ctx, i) })
		}
		calls.Wait()
		return cmp.Or(errs...)
	})
}

// linkedNetwork is a network on which clients dial through a link.
type linkedNetwork struct {
	*testenv.Link
	listen *memnet.Network
}

func (n linkedNetwork) Listen(kind, addr string) (net.Listener, error) {
	return n.listen.Listen(kind, addr)
}

// command measures a command. It adds the flags for the brokers and, where that applies, the group.
func (r *costRun) command(line string) {
	args := append(strings.Fields(line), "-brokers", r.Addrs()[0])
	if args[0] != "groups" && args[0] != "peek" {
		args = append(args, "-group", testenv.Group)
	}
	link := r.NewLink(unlimited, r.roundTrip)
	r.measureOn(link, "marshal "+line, func(ctx context.Context) error {
		var errs bytes.Buffer
		if code := run(context.WithValue(ctx, networkKey{}, linkedNetwork{link, memnet.Of(r.t)}), args, io.Discard, &errs); code != 0 {
			return fmt.Errorf("exit code %d: %s", code, &errs)
		}
		return nil
	})
}

// await waits for a condition. It checks rarely, because a check can visit every partition.
func (r *costRun) await(ctx context.Context, done func() bool) error {
	for !done() {
		if err := ctx.Err(); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

func (c cost) roundTrips() int64 {
	if c.roundTrip == 0 {
		return 0
	}
	return int64(c.took.Round(c.roundTrip) / c.roundTrip)
}

func (c cost) cell() string {
	text := fmt.Sprintf("%.1f / %d", c.cpu.Seconds()*1000, c.requests)
	if c.roundTrip > 0 {
		text += fmt.Sprintf(" / %d", c.roundTrips())
	}
	return strings.TrimSpace(text + " " + c.failure)
}

// minCPU is the CPU time below which the growth of a call is mostly noise.
const minCPU = 2 * time.Millisecond

// printCosts prints a Markdown table with a row for each call and distance, and a column for each size.
func printCosts(w io.Writer, workload string, sizes []int, costs []cost) {
	fmt.Fprintf(w, "\n| %s: CPU ms / requests / round trips | Link |", workload)
	for _, size := range sizes {
		fmt.Fprintf(w, " %d |", size)
	}
	fmt.Fprintf(w, " Growth of CPU | MB | Dials |\n|---|%s\n", strings.Repeat("---:|", len(sizes)+4))
	for len(costs) > 0 {
		first := costs[0]
		fmt.Fprintf(w, "| %s | %v |", first.call, first.roundTrip)
		var before, last cost
		costs = slices.DeleteFunc(costs, func(c cost) bool {
			if c.call != first.call || c.roundTrip != first.roundTrip {
				return false
			}
			fmt.Fprintf(w, " %s |", c.cell())
			before, last = last, c
			return true
		})
		fmt.Fprint(w, strings.Repeat(" |", len(sizes)-1-slices.Index(sizes, last.size)))
		growth := ""
		if before.size > 0 {
			growth = fmt.Sprintf("%.0f", float64(last.cpu)/float64(max(before.cpu, minCPU)))
		}
		fmt.Fprintf(w, " %s | %.1f | %d |\n", growth, float64(last.downloaded)/1e6, last.dials)
	}
}
