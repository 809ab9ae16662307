package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	outputPartitions = 16
	// copiedMessages makes a round without a delay last several seconds. A shorter one largely measures
	// the clients' start, so a quick run uses this size too.
	copiedMessages = 3_200_000
	// transactionInterval is how long franz-go keeps a transaction open. It is the same as Marshal's.
	transactionInterval = 100 * time.Millisecond
)

// onceContents returns the topics that are copied to another, one output for each message.
func onceContents() []content {
	cs := []content{
		{Name: "once_10ms", Inputs: 4, N: 32_000, Delay: 10 * time.Millisecond, Modes: []string{"marshal-once", "marshal-emit"}},
		{Name: "once_noop", Inputs: 4, N: copiedMessages, Modes: []string{"marshal-once", "franz-transact"}},
		{Name: "once_noop_128", Inputs: 128, N: copiedMessages, Modes: []string{"marshal-once", "franz-transact"}},
		{Name: "emit_zstd", Inputs: 4, N: 640_000, Codec: "zstd", Modes: []string{"marshal-zstd", "franz-zstd"}},
	}
	for i := range cs {
		cs[i].Size, cs[i].Codec, cs[i].Keys = 100, cmp.Or(cs[i].Codec, "none"), 12_800
	}
	return cs
}

// onceBars returns the thresholds for Message.Emit, with and without ConsumerOptions.ExactlyOnce.
func onceBars() []bar {
	ratio := func(m measured, of func(result) float64, topic, peer string) float64 {
		return median(m.topic(topic).ratios(of, "marshal-once", peer))
	}
	compressed := func(of func(result) float64) func(measured) float64 {
		return func(m measured) float64 { return median(m.topic("emit_zstd").ratios(of, "marshal-zstd", "franz-zstd")) }
	}
	return []bar{
		{name: "rate_once", unit: "ratio", limit: 0.8, least: true, value: func(m measured) float64 {
			return ratio(m, handlerRate, "once_10ms", "marshal-emit")
		}},
		{name: "cpu_once", unit: "ratio", limit: 1.25, value: func(m measured) float64 { // NaN unless both were measured
			return max(ratio(m, cpuPerMillion, "once_noop", "franz-transact"), ratio(m, cpuPerMillion, "once_noop_128", "franz-transact"))
		}},
		// This includes both clients' start, because franz-go decodes up to 50 MB before it delivers the first message.
		{name: "rate_once_noop", unit: "ratio", limit: 0.7, least: true, value: func(m measured) float64 {
			return min(ratio(m, rate, "once_noop", "franz-transact"), ratio(m, rate, "once_noop_128", "franz-transact"))
		}},
		{name: "cpu_emit", unit: "ratio", limit: 1.15, value: compressed(cpuPerMillion)},
		{name: "bytes_emit", unit: "ratio", limit: 1.1, value: compressed(written)},
	}
}

func onceTable(all []readings) string {
	return keyedTable(all, "marshal-once", "marshal-emit", "franz-transact")
}

func emitTable(all []readings) string { return keyedTable(all, "marshal-zstd", "franz-zstd") }

func outputTopic(input string) string { return input + outputSuffix }

const outputSuffix = "-out"

// emitting adapts a mode that returns when its outputs are committed. The measurement ends then, and not
// with the last call of the handler.
func emitting(read func(context.Context, *keyedSink) error) reader {
	return func(ctx context.Context, s *sink) error {
		done := s.done
		s.done = func() {}
		err := keyed(read)(ctx, s)
		if err == nil && s.n == *total {
			done()
		}
		return err
	}
}

// franzTransact copies with a GroupTransactSession, on one goroutine. Like Marshal, it does not compress.
func franzTransact(ctx context.Context, s *keyedSink) error {
	session, err := kgo.NewGroupTransactSession(withLink(
		kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.TransactionalID(group),
		kgo.DefaultProduceTopic(outputTopic(*topic)), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	if err != nil {
		return err
	}
	defer session.Close()
	producing := context.WithoutCancel(ctx) // ctx ends with the last message
	for ctx.Err() == nil {
		if err := session.Begin(); err != nil {
			return err
		}
		for begun := time.Now(); ctx.Err() == nil && time.Since(begun) < transactionInterval; {
			fetches := session.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			fetches.EachRecord(func(r *kgo.Record) {
				session.Produce(producing, &kgo.Record{Key: r.Key, Value: r.Value}, nil) // countOutputs finds a failure
				s.handle(r.Key, r.Partition, r.Offset)
			})
		}
		if committed, err := session.End(producing, kgo.TryCommit); !committed {
			return errors.Join(errors.New("a transaction was aborted"), err)
		}
	}
	return nil
}

// franzCopy returns a mode that copies at least once with a consumer group and an idempotent
// producer, on one goroutine. The group commits a poll's offsets only after the next poll, so
// flushing in between makes that safe.
func franzCopy(codec kgo.CompressionCodec) func(context.Context, *keyedSink) error {
	return func(ctx context.Context, s *keyedSink) error {
		client, err := kgo.NewClient(withLink(
			kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
			kgo.DefaultProduceTopic(outputTopic(*topic)), kgo.ProducerBatchCompression(codec))...)
		if err != nil {
			return err
		}
		defer client.Close()
		producing := context.WithoutCancel(ctx) // ctx ends with the last message
		for ctx.Err() == nil {
			fetches := client.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			fetches.EachRecord(func(r *kgo.Record) {
				client.Produce(producing, &kgo.Record{Key: r.Key, Value: r.Value}, nil) // countOutputs finds a failure
				s.handle(r.Key, r.Partition, r.Offset)
			})
			if err := client.Flush(producing); err != nil {
				return err
			}
		}
		return client.CommitUncommittedOffsets(producing)
	}
}

// withLink adds franz-go's options for the link, if the workload has one.
//
// After a retriable Produce error, franz-go waits for new metadata, by default for up to 5 s. With
// several busy brokers, that can happen in every transaction.
func withLink(options ...kgo.Opt) []kgo.Opt {
	if *link == "" {
		return options
	}
	return append(options, kgo.Dialer(traffic.DialContext), kgo.MetadataMinAge(10*time.Millisecond))
}

// runWithOutputs is runMode. If the workload emits, it gets a new output topic, which must end up with
// one output for each message.
func runWithOutputs(ctx context.Context, mode string, c content, more ...string) (result, error) {
	if !c.emits() {
		return runMode(ctx, mode, c, more...)
	}
	out := content{Name: c.Name + outputSuffix, Partitions: outputPartitions, Codec: "none"}
	if err := fill(ctx, out); err != nil {
		return result{}, err
	}
	r, err := runMode(ctx, mode, c, more...)
	if err == nil {
		r.Bytes = r.Messages * int64(c.Size)
		var n int64
		if n, r.Written, err = countOutputs(ctx, out.topic()); err == nil && n != c.N {
			err = fmt.Errorf("%d messages have %d committed outputs", c.N, n)
		}
	}
	return r, errors.Join(err, remove(out))
}

// bytesRead is a hook that adds up the sizes of the record batches that a client reads.
type bytesRead struct{ atomic.Int64 }

func (b *bytesRead) OnFetchBatchRead(_ kgo.BrokerMetadata, _ string, _ int32, m kgo.FetchBatchMetrics) {
	const header = 61
	b.Add(int64(header + m.CompressedBytes))
}

// countOutputs counts the committed records of a topic in which no partition is empty, and their bytes.
func countOutputs(ctx context.Context, topic string) (n, bytes int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var read bytesRead
	cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), kgo.WithHooks(&read))
	if err != nil {
		return 0, 0, err
	}
	defer cl.Close()
	for ended := map[int32]bool{}; len(ended) < outputPartitions; {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return n, 0, fmt.Errorf("after %d outputs: %w", n, err)
		}
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			for _, r := range p.Records {
				if !r.Attrs.IsControl() {
					n++
				}
				if r.Offset+1 == p.HighWatermark {
					ended[p.Partition] = true
				}
			}
		})
	}
	return n, read.Load(), nil
}
