package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
)

// partitions is the partition count of the topics that are not keyed.
const partitions = 8

// reader reads until the sink has everything.
type reader func(ctx context.Context, s *sink) error

var modes = map[string]reader{
	"marshal-batches": marshalBatches, "marshal-fetch": marshalFetch, "marshal-messages": marshalMessages, "marshal-channel": marshalChannel,
	"franz-group": franzGroup, "franz-group-mark": franzGroupMark, "sarama-group": saramaGroup, "kafkago-reader": kafkagoReader,
	"marshal-reader": eachPartition(marshalReader), "kafkago-partition": eachPartition(kafkagoPartition),
	workerMode: keyed(marshalWorker), workerPeerMode: keyed(franzTimeout),
	"marshal-run": keyed(marshalRun), "franz-pool": keyed(franzPool), "no-kafka": keyed(noKafka),
	"marshal-run-batch": keyed(marshalRunBatch), "franz-writers": keyed(franzWriters),
	"marshal-once": emitting(marshalOnce), "marshal-emit": emitting(marshalEmit), "franz-transact": emitting(franzTransact),
	"marshal-zstd": emitting(marshalZstd), "franz-zstd": emitting(franzCopy(kgo.ZstdCompression())),
	"franz-emit":     emitting(franzCopy(kgo.NoCompression())),
	"marshal-by-key": marshalBacklog(marshal.OrderByKey, marshal.ConsumerOptions{}), "franz-by-key": franzBacklog(laneOfKey),
	"marshal-by-partition": marshalBacklog(marshal.OrderByPartition, marshal.ConsumerOptions{}), "franz-by-partition": franzBacklog(laneOfPartition),
	"marshal-minbytes": marshalBacklog(marshal.OrderByKey, largeFetches(10e6)), "marshal-no-minbytes": marshalBacklog(marshal.OrderByKey, largeFetches(1)),
}

// sink counts the messages that were read. sum adds up each offset times its partition plus one. It
// does not depend on the order, and reveals a message that was skipped, repeated or attributed to the
// wrong partition.
type sink struct {
	n, bytes, sum int64
	first         time.Time
	done          func()
}

// add counts one message, and reports whether more are expected.
func (s *sink) add(value []byte, partition int32, offset int64) bool {
	if s.n == 0 {
		s.first = time.Now()
	}
	s.n++
	s.bytes += int64(len(value))
	s.sum += weigh(partition, offset)
	if s.n == *total {
		s.done()
		return false
	}
	return s.n < *total
}

func weigh(partition int32, offset int64) int64 { return int64(partition+1) * offset }

// sumOf returns the sum of a sink that has read all messages of a topic.
func sumOf(c content) (sum int64) {
	each := c.N / int64(c.partitions())
	for p := range c.partitions() {
		sum += weigh(p, each*(each-1)/2)
	}
	return sum
}

// result holds the measurements of one run, from before it connects until it has the last message.
type result struct {
	Mode, Group          string
	Messages, Bytes, Sum int64
	Seconds              float64
	First                float64 // seconds until the first message: connecting, joining, the first fetch
	CPU                  float64 // seconds, user and system
	Allocs, AllocBytes   uint64
	RSS                  float64 // the largest resident size, MiB

	Written int64 // bytes of the record batches in the output topic; only if the workload emits

	// Only for the backlogs.
	Stored     int64   // bytes of the topic's record batches
	Downloaded int64   // bytes received on all connections
	FirstData  float64 // seconds until records began to arrive

	// Only in the live workloads.
	P50, P99 float64 // latency from the producer to the handler, ms
	Wait     float64 // the longest wait of a partition for its turn, seconds
	Switches int64   // voluntary context switches
}

// The fields of a result that are compared.
func cpuPerMillion(r result) float64 { return r.CPU / float64(r.Messages) * 1e6 }
func rate(r result) float64          { return float64(r.Messages) / r.Seconds }
func handlerRate(r result) float64   { return float64(r.Messages) / (r.Seconds - r.First) }
func allocs(r result) float64        { return float64(r.Allocs) / float64(r.Messages) }
func allocBytes(r result) float64    { return float64(r.AllocBytes) / float64(r.Messages) }
func written(r result) float64       { return float64(r.Written) }
func rss(r result) float64           { return r.RSS }
func first(r result) float64         { return r.First }
func p50(r result) float64           { return r.P50 }
func p99(r result) float64           { return r.P99 }
func wait(r result) float64          { return r.Wait }
func switches(r result) float64      { return float64(r.Switches) / float64(r.Messages) }

// group is the consumer group of this process.
var group = fmt.Sprintf("bench-%d", time.Now().UnixNano())

func readOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	if *cpuFile != "" {
		f, err := os.Create(*cpuFile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	if *live != "" {
		return consumeOnce(ctx)
	}
	read, ok := modes[*mode]
	if !ok {
		return fmt.Errorf("there is no mode %q", *mode)
	}
	finished := make(chan result, 1)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	begin, used := time.Now(), cpu()
	s := &sink{}
	s.done = func() {
		end := time.Now()
		r := result{Mode: *mode, Group: group, Messages: s.n, Bytes: s.bytes, Sum: s.sum, CPU: cpu() - used, RSS: peakRSS("self")}
		runtime.ReadMemStats(&after)
		r.Seconds, r.First = end.Sub(begin).Seconds(), s.first.Sub(begin).Seconds()
		r.Allocs, r.AllocBytes = after.Mallocs-before.Mallocs, after.TotalAlloc-before.TotalAlloc
		traffic.addTo(&r, begin)
		finished <- r
	}
	if err := read(ctx, s); err != nil {
		return err
	}
	select {
	case r := <-finished:
		return json.NewEncoder(os.Stdout).Encode(r)
	default:
		return fmt.Errorf("%s read %d of %d", *mode, s.n, *total)
	}
}

// cpu returns the CPU time that this process has used, in seconds.
func cpu() float64 {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail for this process
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}

// peakRSS returns the peak resident size of a process, in MiB. process is a PID or "self". It reads
// /proc, because getrusage would also count the memory of the parent process.
func peakRSS(process string) float64 {
	status, err := os.ReadFile("/proc/" + process + "/status")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kib float64
	_, _ = fmt.Sscan(rest, &kib) // stays 0 if the kernel does not report it
	return kib / 1024
}
