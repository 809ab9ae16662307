//go:build !nooptions

package main

import (
	"context"
	"errors"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
	marshalotel "github.com/kafka-marshal/marshal/contrib/otel"
	marshalprom "github.com/kafka-marshal/marshal/contrib/prometheus"
)

// setup is a program that reads a topic. It starts as the README's worker, and an option changes one thing.
type setup struct {
	consumer marshal.ConsumerOptions
	run      marshal.RunOptions
	batch    marshal.BatchOptions

	scraped  bool // the Prometheus collector is read every second
	traced   bool // by marshalotel
	bareSpan bool // the handler starts and ends a span with as many attributes, which is the least that tracing must do
	failing  bool // one message in a hundred fails once
	timeout  bool // the channel loop gives each message the manual's timeout
	emits    bool
}

// ways is a set of ways to read.
type ways uint8

const (
	withRun ways = 1 << iota
	withBatch
	withChannel
	withEmit // Run, with one output for each message
)

type option struct {
	name   string
	ways   ways
	serial bool // it allows one call for each partition, so a slow handler gets a shorter topic
	set    func(*setup)
}

// options has each option that is on the path of a message. Its value makes the option do its work, and holds no
// message back unless that is its purpose.
var options = []option{
	{name: "Concurrency 4", ways: withRun, serial: true, set: func(s *setup) { s.run.Concurrency = keyedPartitions }},
	{name: "Concurrency 4096", ways: withRun, set: func(s *setup) { s.run.Concurrency = 4096 }},
	{name: "no Timeout", ways: withRun | withBatch, set: func(s *setup) { s.run.Timeout = 0 }},
	{name: "no MaxOutage, MaxCrashes or DeadLetterTopic", ways: withRun, set: func(s *setup) {
		s.run.MaxOutage, s.run.MaxCrashes, s.run.DeadLetterTopic = 0, 0, ""
	}},
	{name: "OrderNone", ways: withRun | withBatch, set: func(s *setup) { s.run.Order = marshal.OrderNone }},
	{name: "OrderByPartition", ways: withRun, serial: true, set: func(s *setup) { s.run.Order = marshal.OrderByPartition }},
	{name: "Key", ways: withRun | withBatch, set: func(s *setup) { s.run.Key = func(m *marshal.Message) []byte { return m.Key } }},
	{name: "MaxAttempts", ways: withRun, set: func(s *setup) { s.run.MaxAttempts = 5 }},
	{name: "OnDeadLetter", ways: withRun, set: func(s *setup) {
		s.run.DeadLetterTopic, s.run.OnDeadLetter = "", func(_ context.Context, _ *marshal.Message, cause error) error { return cause }
	}},
	{name: "CancelOnLeaseExpiry", ways: withRun, set: func(s *setup) { s.run.CancelOnLeaseExpiry = true }},
	{name: "RateLimit", ways: withRun | withBatch, set: func(s *setup) { s.run.RateLimit = 1e9 }},

	{name: "Partitioner", ways: withEmit, set: func(s *setup) { s.run.Partitioner = sarama.NewHashPartitioner }},
	{name: "ExactlyOnce", ways: withEmit, set: func(s *setup) { s.consumer.ExactlyOnce = true }},

	{name: "Size 100", ways: withBatch, set: func(s *setup) { s.batch.Size = 100 }},
	{name: "Bytes 100 kB", ways: withBatch, set: func(s *setup) { s.batch.Bytes = 100_000 }},
	{name: "Wait 1 ms", ways: withBatch, set: func(s *setup) { s.batch.Wait = time.Millisecond }},
	{name: "ByPartition", ways: withBatch, set: func(s *setup) { s.batch.ByPartition = true }},

	{name: "StrictOrdering", ways: withRun | withChannel, serial: true, set: func(s *setup) { s.consumer.StrictOrdering = true }},
	{name: "MaxInFlight 100", ways: withRun | withChannel, set: func(s *setup) { s.consumer.MaxInFlight = 100 }},
	{name: "FinishedRanges", ways: withChannel, set: func(s *setup) { s.consumer.FinishedRanges = true }},
	{name: "MaxBufferedBytes 8 MiB", ways: withRun | withChannel, set: func(s *setup) { s.consumer.MaxBufferedBytes = 8 << 20 }},
	{name: "MinBytes and MaxBytes 1 MiB", ways: withRun | withChannel, set: func(s *setup) { s.consumer.MinBytes, s.consumer.MaxBytes = 1<<20, 1<<20 }},
	{name: "ReadCommitted", ways: withRun | withChannel, set: func(s *setup) { s.consumer.IsolationLevel = sarama.ReadCommitted }},
	{name: "CommitInterval 100 ms", ways: withRun | withChannel, set: func(s *setup) { s.consumer.CommitInterval = 100 * time.Millisecond }},
	{name: "StallTimeout", ways: withRun | withChannel, set: func(s *setup) { s.consumer.StallTimeout = time.Minute }},
	{name: "BalanceByLoad", ways: withRun | withBatch | withChannel, set: func(s *setup) { s.consumer.BalanceByLoad = true }},
	{name: "ClaimEntireTopic", ways: withRun | withChannel, set: func(s *setup) { s.consumer.ClaimEntireTopic = true }},
	{name: "CoPartition", ways: withRun | withChannel, set: func(s *setup) { s.consumer.CoPartition = true }},

	{name: "Prometheus", ways: withRun | withChannel, set: func(s *setup) { s.scraped = true }},
	{name: "tracing", ways: withRun | withBatch, set: func(s *setup) { s.traced = true }},
	{name: "a bare span", ways: withRun, set: func(s *setup) { s.bareSpan = true }},
	{name: "1% fail once", ways: withRun, set: func(s *setup) { s.failing = true }},
	{name: "a timeout", ways: withChannel, set: func(s *setup) { s.timeout = true }},
}

// The modes without an option. An option's mode is one of these, optionSeparator and its name.
const (
	runBase     = "Run"
	batchBase   = "RunBatch"
	channelBase = "ConsumeChannel"
	emitBase    = "Emit"
)

type way struct {
	is   ways
	base string
	read func(context.Context, *marshal.Consumer, setup, *unorderedSink) error
}

var allWays = []way{
	{withRun, runBase, readWithRun}, {withBatch, batchBase, readWithBatch}, {withChannel, channelBase, readWithChannel}, {withEmit, emitBase, readWithRun},
}

func init() {
	optionContents = optionTopics
	for _, w := range allWays {
		modes[w.base] = w.reader(func(*setup) {})
		for _, o := range options {
			modes[w.base+optionSeparator+o.name] = w.reader(o.set)
		}
	}
}

// optionModes returns the base mode of a way, and those of its options that wanted accepts.
func optionModes(is ways, base string, wanted func(option) bool) []string {
	all := []string{base}
	for _, o := range options {
		if o.ways&is != 0 && wanted(o) {
			all = append(all, base+optionSeparator+o.name)
		}
	}
	return all
}

// optionTopics returns a topic for each way to read and each kind of message, with a quick handler and with a slow one.
// A read takes about a second.
func optionTopics() (cs []content) {
	const slow = 10 * time.Millisecond
	every := func(option) bool { return true }
	serial := func(o option) bool { return o.serial }
	concurrent := func(o option) bool { return !o.serial }
	messageKinds := []string{runBase, batchBase, channelBase, workerPeerMode}
	cs = []content{
		{Name: "run", N: 1_000_000, Modes: optionModes(withRun, runBase, every)},
		{Name: "run_10ms", N: 25_000, Delay: slow, Modes: optionModes(withRun, runBase, concurrent)},
		{Name: "batch", N: 2_000_000, Modes: optionModes(withBatch, batchBase, every)},
		{Name: "batch_10ms", N: 400_000, Delay: slow, Modes: optionModes(withBatch, batchBase, every)},
		{Name: "channel", N: 1_000_000, Modes: optionModes(withChannel, channelBase, every)},
		{Name: "channel_10ms", N: 25_000, Delay: slow, Modes: optionModes(withChannel, channelBase, concurrent)},
		{Name: "emit", N: 400_000, Inputs: keyedPartitions, Modes: optionModes(withEmit, emitBase, every)},
		{Name: "emit_10ms", N: 25_000, Inputs: keyedPartitions, Delay: slow, Modes: optionModes(withEmit, emitBase, every)},
		{Name: "serial_10ms", N: 800, Delay: slow, Modes: append(optionModes(withRun, runBase, serial)[1:], optionModes(withChannel, channelBase, serial)[1])},
		{Name: "peer", N: 1_000_000, Modes: []string{workerPeerMode}},
		{Name: "peer_10ms", N: 25_000, Delay: slow, Modes: []string{workerPeerMode}},
		{Name: "headers", N: 400_000, Headers: 10, Modes: messageKinds},
		{Name: "headers_10ms", N: 25_000, Headers: 10, Delay: slow, Modes: messageKinds},
		{Name: "10k", N: 50_000, Size: 10_000, Modes: messageKinds},
		{Name: "10k_10ms", N: 25_000, Size: 10_000, Delay: slow, Modes: messageKinds},
	}
	for i := range cs {
		c := &cs[i]
		c.Name, c.Size, c.Codec, c.Keys, c.allRounds = optionsPrefix+c.Name, max(c.Size, 100), "none", 10_000, true
	}
	return cs
}

// unorderedSink is the handler of the modes in this file. Not all of them keep the order of keys.
type unorderedSink struct {
	*keyedSink
	sum atomic.Int64
}

func (s *unorderedSink) count(ms ...*marshal.Message) {
	var sum int64
	for _, m := range ms {
		sum += weigh(m.Partition, m.Offset)
	}
	s.sum.Add(sum)
	if s.handled.Add(int64(len(ms))) == *total {
		s.sink.n, s.sink.sum = *total, s.sum.Load()
		s.sink.done()
		s.stop()
	}
}

// reader returns the mode that reads in this way, after set has changed the README's worker.
func (w way) reader(set func(*setup)) reader {
	read := func(ctx context.Context, sink *keyedSink) error {
		s := setup{emits: w.is == withEmit}
		s.consumer, s.run = workerOptions()
		set(&s)
		m, c, err := openWith(s.consumer)
		if err != nil {
			return err
		}
		defer m.Terminate()
		if s.scraped {
			go scrape(ctx, c)
		}
		return w.read(ctx, c, s, &unorderedSink{keyedSink: sink})
	}
	if w.is == withEmit {
		return emitting(read)
	}
	return keyed(read)
}

func scrape(ctx context.Context, c *marshal.Consumer) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(marshalprom.NewCollector(c))
	for every := time.Tick(time.Second); ctx.Err() == nil; <-every {
		if _, err := registry.Gather(); err != nil {
			log.Fatal(err)
		}
	}
}

func samplingNothing() trace.TracerProvider {
	return sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.NeverSample()))
}

var errFirstAttempt = errors.New("the first attempt fails")

func readWithRun(ctx context.Context, c *marshal.Consumer, s setup, sink *unorderedSink) error {
	tracer, out := samplingNothing().Tracer("bench"), outputTopic(*topic)
	handler := func(ctx context.Context, m *marshal.Message) error {
		if s.bareSpan {
			attributes := slices.Repeat([]attribute.KeyValue{attribute.Int64("offset", m.Offset)}, 10)
			_, span := tracer.Start(ctx, "process", trace.WithAttributes(attributes...))
			defer span.End()
		}
		sink.write()
		if s.failing && m.Offset%100 == 0 && marshal.Attempt(ctx) == 1 {
			return errFirstAttempt
		}
		sink.count(m)
		if s.emits {
			return m.Emit(marshal.Output{Topic: out, Key: m.Key, Value: m.Value})
		}
		return nil
	}
	if s.traced {
		handler = marshalotel.Trace(c, handler, marshalotel.WithTracerProvider(samplingNothing()))
	}
	return c.Run(ctx, handler, s.run)
}

func readWithBatch(ctx context.Context, c *marshal.Consumer, s setup, sink *unorderedSink) error {
	handler := func(_ context.Context, ms []*marshal.Message) error {
		sink.write()
		sink.count(ms...)
		return nil
	}
	if s.traced {
		handler = marshalotel.TraceBatch(c, handler, marshalotel.WithTracerProvider(samplingNothing()))
	}
	s.run.Concurrency = 0 // the default suits batches
	return c.RunBatch(ctx, handler, s.batch, s.run)
}

// readWithChannel is the README's loop. With a slow handler, a pool of goroutines runs it.
func readWithChannel(ctx context.Context, c *marshal.Consumer, s setup, sink *unorderedSink) error {
	context.AfterFunc(ctx, func() { c.Terminate(true) })
	process := func(m *marshal.Message) {
		if s.timeout {
			_, cancel := context.WithTimeout(m.Context(), workerTimeout)
			defer cancel()
		}
		sink.write()
		sink.count(m)
	}
	errs := make([]error, 1)
	if *delay > 0 {
		errs = make([]error, workerConcurrency)
	}
	var readers sync.WaitGroup
	for i := range errs {
		readers.Go(func() {
			for m := range c.ConsumeChannel() {
				process(m)
				if errs[i] = c.Commit(m); errs[i] != nil {
					return
				}
			}
		})
	}
	readers.Wait()
	return errors.Join(errs...)
}
