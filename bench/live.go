package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// liveContents returns the workloads that resemble a running service: a consumer at the end of the
// topic, a pool of slow handlers, a distant broker. The first two modes are Marshal and its peer.
func liveContents() []content {
	window, scale := 5*time.Second, int64(3)
	if *quick {
		window, scale = 1500*time.Millisecond, 1
	}
	all := []string{"marshal-channel", "franz-group", "sarama-group", "kafkago-reader", "floor"}
	cs := []content{ // those that depend least on a warm broker come first
		// turn_wait is the longest time that a partition delivers nothing, while one goroutine works through a backlog.
		{Name: "turn_wait", Partitions: 6, N: 60_000, Limit: 50 + 50*scale, Delay: 35 * time.Millisecond, Modes: all[:1]},
		{Name: "backlog_pool", Partitions: 8, N: 120_000 * scale, Workers: 1000, Delay: 10 * time.Millisecond, Modes: all},
		{Name: "tail_5k_run", Partitions: 12, Rate: 5000, Modes: []string{"marshal-run", "franz-pool"}},
		{Name: "tail_2k_pool", Partitions: 12, Rate: 2000, Workers: 128, Delay: 20 * time.Millisecond, Modes: all},
		{Name: "tail_5k", Partitions: 12, Rate: 5000, Modes: all},
		{Name: "tail_200", Partitions: 12, Rate: 200, Modes: all},
		{Name: "tail_5k_500p", Partitions: 500, Rate: 5000, Modes: all},
		{Name: "backlog_secure", Partitions: 8, N: 1_000_000 * scale, Secure: true, Modes: all[:2]},
		{Name: "batches_secure", Partitions: 8, N: 1_000_000 * scale, Secure: true, Modes: []string{"marshal-batches", "franz-group"}},
		{Name: "tail_5k_secure", Partitions: 12, Rate: 5000, Secure: true, Modes: all[:2]},
	}
	cs = append(cs, callContents()...)
	for i := range cs {
		c := &cs[i]
		c.Size, c.Codec = 100, "none"
		if c.Rate > 0 {
			c.N = int64(float64(c.Rate) * window.Seconds())
		}
	}
	return slices.DeleteFunc(cs, func(c content) bool { return !c.wanted() || c.Secure && *secure == "" })
}

// compareLive measures the selected live workloads.
func compareLive(ctx context.Context) (all []readings, err error) {
	cs := liveContents()
	if slices.ContainsFunc(cs, func(c content) bool { return c.Rate > 0 }) && !*embedded && !*warmed {
		// Small requests run through other parts of the broker than a backlog does.
		warm := content{Name: "warm_tail", Size: 100, Partitions: 24, Rate: 5000, N: 40_000, Modes: []string{"marshal-channel", "franz-group"}}
		if !*quick {
			warm.N *= 4
		}
		if _, err := readLive(ctx, warm, 1); err != nil {
			return nil, err
		}
	}
	for _, c := range cs {
		n := *rounds
		if c.Limit > 0 {
			n = 1
		} else if *quick && (c.Rate == 0 || c.Partitions > 100) {
			n = min(n, keyedRounds) // the other tails vary by a quarter from round to round, so they keep all rounds
		}
		rs, err := readLive(ctx, c, n)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.Name, err)
		}
		rs.printVerdicts()
		all = append(all, rs)
	}
	return all, nil
}

// readLive runs the modes of c in turn. Those that no threshold depends on run only once.
func readLive(ctx context.Context, c content, rounds int) (readings, error) {
	rs := readings{content: c}
	err := withTopic(ctx, c, func(ctx context.Context) error {
		if c.Secure || c.Partitions > 100 { // the broker is slow at first with TLS or many new partitions
			// Kafka first writes to a partition's indexes after index.interval.bytes (4 KiB), which takes a few seconds of traffic.
			warm := c
			warm.N = max(c.N, 5*int64(c.Rate))
			if _, err := runMode(ctx, nearest, warm); err != nil {
				return err
			}
		}
		for i := range rounds {
			round := map[string]result{}
			for _, mode := range c.modesOfRound(i) {
				if i < rounds-1 && (mode == "sarama-group" || mode == "kafkago-reader") || *quick && mode == "floor" && i < rounds-keyedRounds {
					continue
				}
				r, err := runMode(ctx, mode, c)
				if err != nil {
					return fmt.Errorf("round %d, %s: %w", i+1, mode, err)
				}
				round[mode] = r
				fmt.Printf("%s round %d  %-16s %7.0f/s  %7.2f CPU µs  p50 %6.3f ms  p99 %6.3f ms  %6.2f allocs  %5.2f switches  first after %.2f s\n",
					c.Name, i+1, mode, handlerRate(r), cpuPerMillion(r), r.P50, r.P99, allocs(r), switches(r), r.First)
			}
			rs.Rounds = append(rs.Rounds, round)
		}
		return nil
	})
	return rs, err
}

// withTopic calls use while the topic of c exists, with its backlog or its producer.
func withTopic(ctx context.Context, c content, use func(context.Context) error) (err error) {
	fmt.Printf("writing %s\n", c)
	backlog := c
	if c.Rate > 0 {
		backlog.N = 0
	}
	if err := fill(ctx, backlog); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, remove(c)) }()
	if c.Rate == 0 {
		return use(ctx)
	}
	producer, err := kgo.NewClient(kgo.SeedBrokers(addresses()...), kgo.DefaultProduceTopic(c.topic()), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.UnknownTopicRetries(-1))
	if err != nil {
		return err
	}
	defer producer.Close()
	var first []*kgo.Record // shows that every partition is ready
	for n := range int64(c.Partitions) {
		first = append(first, liveRecord(c, n))
	}
	if err := producer.ProduceSync(ctx, first...).FirstErr(); err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go produce(ctx, producer, c, stop)
	return errors.Join(use(ctx), context.Cause(ctx))
}

// produce writes c.Rate records a second until ctx ends.
func produce(ctx context.Context, producer *kgo.Client, c content, fail func(error)) {
	due := time.Now()
	for n := int64(c.Partitions); ctx.Err() == nil; n++ {
		due = due.Add(time.Second / time.Duration(c.Rate))
		time.Sleep(time.Until(due))
		producer.Produce(ctx, liveRecord(c, n), func(_ *kgo.Record, err error) {
			if err != nil {
				fail(err)
			}
		})
	}
}

// liveRecord returns the nth record of a topic. Its value starts with the current time. Partitions
// take turns, so a consumer can compute n from the partition and the offset.
func liveRecord(c content, n int64) *kgo.Record {
	value := make([]byte, c.Size)
	binary.BigEndian.PutUint64(value, uint64(time.Now().UnixNano()))
	return &kgo.Record{Partition: int32(n % int64(c.Partitions)), Key: fmt.Appendf(nil, "%0*d", keyBytes, n%10_000), Value: value}
}
