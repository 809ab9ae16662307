package main

import (
	"context"
	"hash/maphash"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

// The README's worker has these settings, and so has its peer.
const (
	workerConcurrency = 256
	workerTimeout     = 30 * time.Second
)

const (
	workerMode     = "marshal-worker"
	workerPeerMode = "franz-timeout"
)

// workerContents returns the topics on which the README's worker is compared with franz-go.
func workerContents() []content {
	cs := []content{
		{Name: "worker_noop", N: 2_000_000},
		{Name: "worker_done", N: 1_000_000, UsesContext: true},
		{Name: "worker_10ms", N: 75_000, UsesContext: true, Delay: 10 * time.Millisecond},
	}
	for i := range cs {
		c := &cs[i]
		c.Size, c.Codec, c.Keys, c.Modes, c.allRounds = 100, "none", 10_000, []string{workerMode, workerPeerMode}, true
	}
	return cs
}

// workerBars returns the thresholds of the README's worker.
func workerBars() []bar {
	cpu := func(topic string, limit float64) bar {
		return bar{name: "cpu_" + topic, unit: "ratio", limit: limit, value: func(m measured) float64 {
			return median(m.topic(topic).ratios(cpuPerMillion, workerMode, workerPeerMode))
		}}
	}
	return []bar{cpu("worker_noop", 0.6), cpu("worker_done", 1.3), cpu("worker_10ms", 1.5)}
}

func workerTable(all []readings) string { return keyedTable(all, workerMode, workerPeerMode) }

// workerOptions returns the options of the README's worker. No message fails, so the dead-letter topic need not exist.
func workerOptions() (marshal.ConsumerOptions, marshal.RunOptions) {
	return marshal.ConsumerOptions{DrainTimeout: workerTimeout + 5*time.Second}, marshal.RunOptions{
		Concurrency: workerConcurrency, Timeout: workerTimeout, MaxOutage: time.Hour, MaxCrashes: 3, DeadLetterTopic: *topic + ".dlq",
	}
}

// useContext does to a call's context what any I/O does, if the workload asks for that.
func useContext(ctx context.Context) {
	if *usesContext {
		_ = ctx.Done()
	}
}

func marshalWorker(ctx context.Context, s *keyedSink) error {
	consumer, run := workerOptions()
	m, c, err := openWith(consumer)
	if err != nil {
		return err
	}
	defer m.Terminate()
	return c.Run(ctx, func(ctx context.Context, m *marshal.Message) error {
		useContext(ctx)
		s.handle(m.Key, m.Partition, m.Offset)
		return nil
	}, run)
}

// franzTimeout hashes keys to goroutines, and gives each call a timeout. Each goroutine has a parent context of its
// own, so that they share no lock. The group autocommits what it has polled, so a crash can lose messages.
func franzTimeout(ctx context.Context, s *keyedSink) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.AutoCommitInterval(time.Second))
	if err != nil {
		return err
	}
	defer cl.Close()
	var lanes [workerConcurrency]chan *kgo.Record
	for i := range lanes {
		lane := make(chan *kgo.Record, 256)
		defer close(lane)
		lanes[i] = lane
		go func() {
			parent, stop := context.WithCancel(ctx)
			defer stop()
			for r := range lane {
				ctx, cancel := context.WithTimeout(parent, workerTimeout)
				useContext(ctx)
				s.handle(r.Key, r.Partition, r.Offset)
				cancel()
			}
		}()
	}
	seed := maphash.MakeSeed()
	return pollUntilDone(ctx, cl, func(fetches kgo.Fetches) {
		fetches.EachRecord(func(r *kgo.Record) { lanes[maphash.Bytes(seed, r.Key)%workerConcurrency] <- r })
	})
}
