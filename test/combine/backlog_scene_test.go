package combine

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
)

// backlog describes a topic on which a group has fallen behind.
type backlog struct {
	Partitions, Spare int // with a backlog, and further ones that start empty
	Brokers           int
	Batches           int   // in each partition
	Sizes             []int // of the batches before compression; each batch draws one
	Message           int   // the size of a value, unless its batch is smaller
	Growth            int   // by decompression with zstd, or 0 for no compression
	WholeBatches      bool  // the brokers do not cut batches short as Kafka does
	Distance          distance
}

// reading is a way to read.
type reading string

const (
	runByKey       reading = "Run by key"
	runByPartition reading = "Run by partition"
	runBatches     reading = "RunBatch"
	readMessages   reading = "Messages"
	readBatches    reading = "Batches"
	readChannel    reading = "ConsumeChannel"
	readClaims     reading = "Claims"
	readReader     reading = "Reader" // see backlogPlan.playReader
)

// catchUp is a scene in which workers read a backlog through the gateway.
type catchUp struct {
	*scene
	backlog
	way  reading
	work func(ctx context.Context, partition int32) // a call of the application, for a message or a batch

	random        *rand.Rand
	encoded       map[int]encodedBatch // by size
	stored        int                  // bytes on the wire
	largestOnWire int
	largest       int // the memory that a batch can take

	tally    sync.Mutex
	ends     []int64
	seen     [][]bool
	left     int           // messages
	lastSeen []time.Time   // by partition
	longest  time.Duration // see longestWait
	peak     int           // BufferedBytes of a worker
	troubles []string      // partitions that Healthy has called stuck or unreadable
}

type encodedBatch struct {
	bytes, standIn []byte // see gateway.store
	messages       int
}

// playBacklog fills the topic, and runs f on the fake clock.
func playBacklog(t *testing.T, b backlog, f func(*testing.T, *catchUp)) {
	bubble(t, func(t *testing.T) {
		n := b.Partitions + b.Spare
		k := testutil.NewCluster(t, testutil.WithBrokers(cmp.Or(b.Brokers, 1)))
		must(t, k.CreateTopic("t", int32(n), map[string]string{"max.message.bytes": "20000000"}))
		c := &catchUp{
			scene: &scene{t: t, k: k, began: time.Now(), gateway: newGateway(t, k)}, backlog: b, way: runByKey,
			work: func(context.Context, int32) {}, random: rand.New(rand.NewPCG(1, uint64(n))), encoded: map[int]encodedBatch{},
			ends: make([]int64, n), seen: make([][]bool, n), lastSeen: make([]time.Time, n),
		}
		c.gateway.distance = b.Distance
		c.gateway.follow("t", !b.WholeBatches)
		for p := range int32(n) {
			must(t, k.Kfake().MoveTopicPartition("t", p, p%int32(len(k.Addrs()))))
			for i := 0; i < b.Batches && int(p) < b.Partitions; i++ {
				c.append(p, pick(c.random, b.Sizes...))
			}
		}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("the processes logged:\n%.3000s", c.logText())
			}
		})
		f(t, c)
	})
}

// append adds a batch of about that size to a partition.
func (c *catchUp) append(partition int32, size int) {
	b, ok := c.encoded[size]
	if !ok {
		b.messages = max(size/c.Message, 1)
		b.bytes, b.standIn = c.encode(b.messages, size/b.messages, c.Growth), c.encode(b.messages, 0, 0)
		c.encoded[size] = b
	}
	c.tally.Lock()
	offset := c.ends[partition]
	c.ends[partition] += int64(b.messages)
	c.seen[partition] = append(c.seen[partition], make([]bool, b.messages)...)
	c.left += b.messages
	c.tally.Unlock()
	c.stored, c.largestOnWire = c.stored+len(b.bytes), max(c.largestOnWire, len(b.bytes))
	c.gateway.store("t", partition, offset, b.bytes, b.standIn)
}

func (c *catchUp) encode(messages, valueBytes, growth int) []byte {
	var records []byte
	for i := range messages {
		value := make([]byte, valueBytes)
		for j := 0; growth > 0 && j < len(value)/growth; j++ {
			value[j] = byte(c.random.Uint32())
		}
		record := kmsg.Record{OffsetDelta: int32(i), Key: fmt.Append(nil, i), Value: value}
		body := record.AppendTo(nil)[1:] // without its length, which is 0 here
		records = append(kbin.AppendVarint(records, int32(len(body))), body...)
	}
	c.largest = max(c.largest, len(records)*5/4+500) // a decompressed batch may have spare capacity
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{
		Magic: 2, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, PartitionLeaderEpoch: -1,
		NumRecords: int32(messages), LastOffsetDelta: int32(messages - 1), FirstTimestamp: now, MaxTimestamp: now, Records: records,
	}
	if growth > 0 {
		encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(1<<16))
		must(c.t, err)
		const zstdCodec = 4
		batch.Attributes, batch.Records = zstdCodec, encoder.EncodeAll(records, nil)
	}
	const afterLength = 49 // bytes of the header
	batch.Length = int32(afterLength + len(batch.Records))
	return testenv.FixChecksum(batch.AppendTo(nil))
}

// handle does the application's work for some messages.
func (c *catchUp) handle(ctx context.Context, messages ...*marshal.Message) error {
	c.tally.Lock()
	for _, m := range messages {
		c.lastSeen[m.Partition] = time.Now()
	}
	c.tally.Unlock()
	if c.work(ctx, messages[0].Partition); ctx.Err() != nil {
		return ctx.Err()
	}
	c.tally.Lock()
	defer c.tally.Unlock()
	for _, m := range messages {
		if seen := &c.seen[m.Partition][m.Offset]; !*seen {
			*seen, c.left = true, c.left-1
		}
	}
	return nil
}

// forget expects the messages of a partition again, after a seek to its start.
func (c *catchUp) forget(partition int32) {
	c.tally.Lock()
	defer c.tally.Unlock()
	c.lastSeen[partition] = time.Now()
	for i, seen := range c.seen[partition] {
		if seen {
			c.seen[partition][i], c.left = false, c.left+1
		}
	}
	c.gateway.locked(func() {
		for _, b := range c.gateway.downloads.logs[partition] {
			c.stored += len(b.bytes)
		}
	})
}

// moveLeaders gives each partition to the next broker.
func (c *catchUp) moveLeaders() {
	for p := range int32(len(c.ends)) {
		must(c.t, c.k.Kfake().MoveTopicPartition("t", p, (p+1)%int32(len(c.k.Addrs()))))
	}
}

// takes makes each call last for d.
func (c *catchUp) takes(d time.Duration) {
	c.work = func(ctx context.Context, _ int32) { _ = sleep(ctx, d) }
}

// join starts a worker.
func (c *catchUp) join(id string) *process {
	p := &process{link: link{k: c.k, via: c.gateway}, id: id, done: make(chan struct{})}
	var err error
	p.m, err = member(&p.link, id, id, c.scene)
	must(c.t, err)
	p.c, err = p.m.NewConsumer([]string{"t"}, c.co)
	must(c.t, err)
	ctx, cancel := context.WithCancel(bg)
	p.cancel = cancel
	go func() {
		defer close(p.done)
		defer p.m.Terminate()
		var wg sync.WaitGroup
		wg.Go(func() { c.watch(ctx, p.c) })
		if err := c.read(ctx, p.c, &wg); err != nil && ctx.Err() == nil {
			c.t.Errorf("%s of %s: %v", c.way, id, err)
		}
		wg.Wait()
	}()
	c.t.Cleanup(p.stop)
	return p
}

// read reads until ctx ends.
func (c *catchUp) read(ctx context.Context, consumer *marshal.Consumer, wg *sync.WaitGroup) error {
	finish := func(m *marshal.Message, err error) bool {
		if err != nil && ctx.Err() == nil {
			c.t.Errorf("%s: %v", c.way, err)
		}
		if err == nil && c.handle(ctx, m) == nil {
			_ = m.Commit() // a handover may have taken the partition
		}
		return ctx.Err() == nil
	}
	options := c.ro
	switch c.way {
	case runByPartition:
		options.Order = marshal.OrderByPartition
		fallthrough
	case runByKey:
		return consumer.Run(ctx, func(call context.Context, m *marshal.Message) error { return c.handle(call, m) }, options)
	case runBatches:
		return consumer.RunBatch(ctx, func(call context.Context, ms []*marshal.Message) error { return c.handle(call, ms...) }, marshal.BatchOptions{}, options)
	case readMessages:
		consumer.Messages(ctx)(finish)
	case readBatches:
		for batch, err := range consumer.Batches(ctx) {
			if err != nil {
				return err
			}
			ms := make([]*marshal.Message, len(batch.Messages))
			for i := range ms {
				ms[i] = &batch.Messages[i]
			}
			if c.handle(ctx, ms...) == nil {
				_ = batch.Commit()
			}
		}
	case readChannel:
		for channel := consumer.ConsumeChannel(); ctx.Err() == nil; {
			select {
			case m := <-channel:
				finish(m, nil)
			case <-ctx.Done():
			}
		}
	case readClaims:
		for claim, err := range consumer.Claims(ctx) {
			if err != nil {
				return err
			}
			wg.Go(func() {
				claim.Messages(ctx)(func(m *marshal.Message, err error) bool { return err == nil && finish(m, nil) })
			})
		}
	}
	return nil
}

// watch samples the memory and the health of a consumer, less often as time passes.
func (c *catchUp) watch(ctx context.Context, consumer *marshal.Consumer) {
	for began := time.Now(); sleep(ctx, 50*ms+time.Since(began)/50) == nil; {
		// Stats visits one partition after another, so it is exact only while nothing else happens.
		time.Sleep(time.Nanosecond)
		buffered := 0
		for _, p := range consumer.Stats().Partitions {
			buffered += p.BufferedBytes
		}
		health := fmt.Sprint(consumer.Healthy())
		c.tally.Lock()
		c.peak = max(c.peak, buffered)
		if strings.Contains(health, "is stuck at") || strings.Contains(health, "cannot be read") {
			c.troubles = append(c.troubles, health)
		}
		for p, at := range c.lastSeen {
			if end := c.ends[p]; p < c.Partitions && end > 0 && !c.seen[p][end-1] {
				c.longest = max(c.longest, time.Since(cmp.Or(at, began)))
			}
		}
		c.tally.Unlock()
	}
}

// await waits until every message has been handled, and fails the test if that takes longer than limit.
func (c *catchUp) await(limit time.Duration) (took time.Duration) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(5*ms + took/200) {
		took = time.Since(began)
		c.tally.Lock()
		left := c.left
		c.tally.Unlock()
		if left == 0 {
			return took
		} else if took > limit {
			c.t.Fatalf("%d messages are left after %v", left, limit)
		}
	}
}

// awaitPartition returns how long it takes until the first n messages of a partition have been handled, or
// more than limit.
func (c *catchUp) awaitPartition(partition int32, n int, limit time.Duration) time.Duration {
	began := time.Now()
	within(limit, func() bool {
		c.tally.Lock()
		defer c.tally.Unlock()
		return !slices.Contains(c.seen[partition][:n], false)
	})
	return time.Since(began)
}

// longestWait returns the longest time that a partition with a backlog has gone without a message.
func (c *catchUp) longestWait() time.Duration {
	c.tally.Lock()
	defer c.tally.Unlock()
	return c.longest
}

// downloads returns the bytes downloaded, as a multiple of the topic's size.
func (c *catchUp) downloads() float64 {
	bytes, _ := c.gateway.downloaded()
	return float64(bytes) / float64(c.stored)
}

// checkMemoryAndHealth checks the bound in the godoc of MaxBufferedBytes, and that waiting was not taken for a fault.
func (c *catchUp) checkMemoryAndHealth() {
	c.t.Helper()
	c.tally.Lock()
	defer c.tally.Unlock()
	fetches := 2 * cmp.Or(c.Brokers, 1)
	limit := cmp.Or(c.co.MaxBufferedBytes, 64<<20)
	const overhead = 1000 // of a message
	if oneEach := (c.Message + overhead) * len(c.ends); strings.HasPrefix(string(c.way), "Run") && oneEach > limit/16 {
		exceedShares := oneEach > limit/2
		if limit = max(limit, 4<<20); exceedShares { // such messages may fill the limit by themselves, beside the batches
			limit += min(oneEach, limit)
		}
	}
	if bound := limit + fetches*c.largest; c.peak > bound {
		c.t.Errorf("BufferedBytes has reached %d, and may be %d", c.peak, bound)
	}
	if len(c.troubles) > 0 {
		c.t.Errorf("Healthy has returned: %.500s", c.troubles[0])
	}
}
