package main

import (
	"context"
	"fmt"
	"hash/maphash"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

// concurrency is the number of handlers that every client runs. A no-op handler gets Run's default:
// 1,000 threads with nothing to wait for would only slow the JVM down.
func concurrency(delay time.Duration) int {
	if delay == 0 {
		return 64
	}
	return 1000
}

// keyedSink is the handler of the modes in this file. Calls for different keys may be concurrent.
type keyedSink struct {
	sink    *sink
	stop    context.CancelFunc
	keys    []keyProgress
	started sync.Once
	handled atomic.Int64
}

type keyProgress struct{ next, sum int64 }

// keyed adapts a mode that calls the handler until its context ends.
func keyed(read func(context.Context, *keyedSink) error) reader {
	return func(ctx context.Context, s *sink) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		return read(ctx, &keyedSink{sink: s, stop: stop, keys: make([]keyProgress, *keyCount)})
	}
}

func (s *keyedSink) handle(key []byte, partition int32, offset int64) {
	s.write()
	s.record(key, partition, offset)
}

// write stands for one request to a database, for a message or a batch.
func (s *keyedSink) write() {
	s.started.Do(func() { s.sink.first = time.Now() })
	time.Sleep(*delay)
	compute(*steps)
}

// record counts a message and checks the order of its key.
func (s *keyedSink) record(key []byte, partition int32, offset int64) {
	k := &s.keys[keyNumber(key)]
	if offset < k.next {
		log.Fatalf("%s: key %s: offset %d finished after offset %d", *mode, key, offset, k.next-1)
	}
	k.next = offset + 1
	k.sum += weigh(partition, offset)
	if s.handled.Add(1) == *total {
		s.sink.n = *total
		for _, k := range s.keys {
			s.sink.sum += k.sum
		}
		s.sink.done()
		s.stop()
	}
}

func keyNumber(key []byte) (n int) {
	for _, digit := range key {
		n = 10*n + int(digit-'0')
	}
	return n
}

func marshalRun(ctx context.Context, s *keyedSink) error {
	m, c, err := open()
	if err != nil {
		return err
	}
	defer m.Terminate()
	return c.Run(ctx, func(_ context.Context, m *marshal.Message) error {
		s.handle(m.Key, m.Partition, m.Offset)
		return nil
	}, marshal.RunOptions{Concurrency: concurrency(*delay)})
}

// noKafka is the upper bound for a rate: each goroutine has its own key and never waits for work.
func noKafka(_ context.Context, s *keyedSink) error {
	var wg sync.WaitGroup
	step := int64(concurrency(*delay))
	for worker := range step {
		wg.Go(func() {
			key := fmt.Appendf(nil, "%0*d", keyBytes, worker)
			for i := worker; i < *total; i += step {
				s.handle(key, int32(i%keyedPartitions), i/keyedPartitions)
			}
		})
	}
	wg.Wait()
	return nil
}

func franzPool(ctx context.Context, s *keyedSink) error {
	return feedKeyedPool(ctx, sarama.OffsetOldest, func(r *kgo.Record) { s.handle(r.Key, r.Partition, r.Offset) })
}

// feedKeyedPool feeds a keyed pool from a franz-go group. Keys are hashed to goroutines. Polls overlap,
// and each is marked for commit once it and all earlier ones are finished. That is at-least-once
// delivery in key order for one channel send per record, with no allocation.
func feedKeyedPool(ctx context.Context, start int64, handle func(*kgo.Record)) error {
	var unmarked sync.WaitGroup // polls
	cl, err := kgo.NewClient(
		kgo.SeedBrokers(addresses()...), kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(group), kgo.ConsumeResetOffset(kgo.NewOffset().At(start)),
		kgo.AutoCommitMarks(), kgo.AutoCommitInterval(time.Second), kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
			unmarked.Wait()
			if err := cl.CommitMarkedOffsets(ctx); err != nil {
				log.Print("franz-pool: ", err)
			}
		}))
	if err != nil {
		return err
	}
	defer cl.CloseAllowingRebalance()

	type poll struct {
		unfinished sync.WaitGroup
		last       []*kgo.Record // of each partition
	}
	type job struct {
		record *kgo.Record
		poll   *poll
	}
	lanes := make([]chan job, concurrency(*delay))
	for i := range lanes {
		lane := make(chan job, 256)
		defer close(lane)
		lanes[i] = lane
		go func() {
			for j := range lane {
				handle(j.record)
				j.poll.unfinished.Done()
			}
		}()
	}
	polls := make(chan *poll, 8)
	defer close(polls)
	go func() {
		for p := range polls {
			p.unfinished.Wait()
			cl.MarkCommitRecords(p.last...)
			unmarked.Done()
		}
	}()

	seed := maphash.MakeSeed()
	return pollUntilDone(ctx, cl, func(fetches kgo.Fetches) {
		p := new(poll)
		p.unfinished.Add(fetches.NumRecords())
		fetches.EachPartition(func(part kgo.FetchTopicPartition) {
			for _, r := range part.Records {
				lanes[maphash.Bytes(seed, r.Key)%uint64(len(lanes))] <- job{r, p}
			}
			if n := len(part.Records); n > 0 {
				p.last = append(p.last, part.Records[n-1])
			}
		})
		unmarked.Add(1)
		polls <- p
		cl.AllowRebalance()
	})
}
