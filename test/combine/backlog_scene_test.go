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
	ReadTime          time.Duration // see downloads.readTime
	OneRead           bool          // see downloads.oneRead
	Others            []backlog     // further topics, on the same brokers and network
}

// topicLetters holds the names of a scene's topics, in order.
const topicLetters = "tuvwxyzab"

// stock is one topic of a scene. The scene numbers the partitions of all its topics consecutively.
type stock struct {
	backlog
	name    string
	first   int32                // the scene's number of partition 0
	encoded map[int]encodedBatch // by size
	random  *rand.Rand

	handled, beforeLastStart int // messages; the latter when the last of its partitions got its first call
}

// partitions returns the scene's numbers of the topic's partitions.
func (s *stock) partitions() (numbers []int32) {
	for p := range int32(s.Partitions + s.Spare) {
		numbers = append(numbers, s.first+p)
	}
	return numbers
}

// lagging returns those that are not spare.
func (s *stock) lagging() []int32 { return s.partitions()[:s.Partitions] }

// spare returns the others.
func (s *stock) spare() []int32 { return s.partitions()[s.Partitions:] }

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
	readOwnWay     reading = "reader" // see catchUp.reader
)

// catchUp is a scene in which workers read a backlog through the gateway.
type catchUp struct {
	*scene
	backlog
	way  reading
	work func(ctx context.Context, partition int32) // a call of the application, for a message or a batch

	reader    func(context.Context, *marshal.Consumer) error // for readOwnWay
	postponed []int32                                        // partitions whose messages Run's handler always postpones

	topics        []*stock // the backlog itself, which is topic t, and its Others
	random        *rand.Rand
	stored        int // bytes on the wire
	largestOnWire int
	largest       int // the memory that a batch can take

	tally    sync.Mutex
	ends     []int64
	seen     [][]bool
	appended [][]time.Time
	left     int             // messages
	lastSeen []time.Time     // by partition
	took     []time.Duration // likewise: the longest time from appending a message to the end of its call
	longest  time.Duration   // see longestWait
	peak     int             // BufferedBytes of a worker
	troubles []string        // partitions that Healthy has called stuck or unreadable
	starved  string          // what Healthy has last said about MaxBufferedBytes
}

type encodedBatch struct {
	bytes, standIn []byte // see gateway.store
	messages       int
}

// playBacklog fills the topics, and runs f on the fake clock.
func playBacklog(t *testing.T, b backlog, f func(*testing.T, *catchUp)) {
	bubble(t, func(t *testing.T) {
		n := 0
		k := testutil.NewCluster(t, testutil.WithBrokers(cmp.Or(b.Brokers, 1)))
		var topics []*stock
		for i, topic := range append([]backlog{b}, b.Others...) {
			s := &stock{backlog: topic, name: topicLetters[i : i+1], first: int32(n), encoded: map[int]encodedBatch{}}
			must(t, k.CreateTopic(s.name, int32(s.Partitions+s.Spare), map[string]string{"max.message.bytes": "20000000"}))
			s.random = rand.New(rand.NewPCG(1, uint64(n+s.Partitions+s.Spare)))
			topics, n = append(topics, s), n+s.Partitions+s.Spare
		}
		c := &catchUp{
			scene: &scene{t: t, k: k, began: time.Now(), gateway: newGateway(t, k)}, backlog: b, way: runByKey,
			work: func(context.Context, int32) {}, random: topics[0].random, topics: topics,
			ends: make([]int64, n), seen: make([][]bool, n), appended: make([][]time.Time, n), lastSeen: make([]time.Time, n),
			took: make([]time.Duration, n),
		}
		c.gateway.distance = b.Distance
		c.gateway.follow(c.topicNames(), !b.WholeBatches)
		c.gateway.downloads.readTime, c.gateway.downloads.oneRead = b.ReadTime, b.OneRead
		c.placeLeaders(0)
		for _, s := range topics {
			c.fill(s, s.Batches)
		}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("the processes logged:\n%.3000s", c.logText())
			}
		})
		f(t, c)
	})
}

func (c *catchUp) topicNames() (names []string) {
	for _, s := range c.topics {
		names = append(names, s.name)
	}
	return names
}

// topicOf returns the index of a partition's topic.
func (c *catchUp) topicOf(partition int32) int {
	return slices.IndexFunc(c.topics, func(s *stock) bool { return int(partition-s.first) < s.Partitions+s.Spare })
}

// numberOf returns the scene's number of a message's partition.
func (c *catchUp) numberOf(m *marshal.Message) int32 {
	return c.topics[strings.Index(topicLetters, m.Topic)].first + m.Partition
}

// fill adds that many batches to each partition of a topic, except for the spare ones.
func (c *catchUp) fill(s *stock, batches int) {
	for _, p := range s.lagging() {
		for range batches {
			c.append(p, pick(s.random, s.Sizes...))
		}
	}
}

// append adds a batch of about that size to a partition.
func (c *catchUp) append(partition int32, size int) {
	s := c.topics[c.topicOf(partition)]
	b, ok := s.encoded[size]
	if !ok {
		b.messages = max(size/s.Message, 1)
		b.bytes, b.standIn = c.encode(s.random, b.messages, size/b.messages, s.Growth), c.encode(s.random, b.messages, 0, 0)
		s.encoded[size] = b
	}
	c.tally.Lock()
	offset := c.ends[partition]
	c.ends[partition] += int64(b.messages)
	c.seen[partition] = append(c.seen[partition], make([]bool, b.messages)...)
	c.appended[partition] = append(c.appended[partition], slices.Repeat([]time.Time{time.Now()}, b.messages)...)
	c.left += b.messages
	c.stored, c.largestOnWire = c.stored+len(b.bytes), max(c.largestOnWire, len(b.bytes))
	c.tally.Unlock()
	c.gateway.store(s.name, partition-s.first, offset, b.bytes, b.standIn)
}

func (c *catchUp) encode(random *rand.Rand, messages, valueBytes, growth int) []byte {
	var records []byte
	for i := range messages {
		value := make([]byte, valueBytes)
		for j := 0; growth > 0 && j < len(value)/growth; j++ {
			value[j] = byte(random.Uint32())
		}
		record := kmsg.Record{OffsetDelta: int32(i), Key: fmt.Append(nil, i), Value: value}
		body := record.AppendTo(nil)[1:] // without its length, which is 0 here
		records = append(kbin.AppendVarint(records, int32(len(body))), body...)
	}
	c.tally.Lock()
	c.largest = max(c.largest, len(records)*5/4+500) // a decompressed batch may have spare capacity
	c.tally.Unlock()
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
		p := c.numberOf(m)
		if s := c.topics[c.topicOf(p)]; c.lastSeen[p].IsZero() {
			s.beforeLastStart = s.handled
		}
		c.lastSeen[p] = time.Now()
	}
	c.tally.Unlock()
	if slices.Contains(c.postponed, c.numberOf(messages[0])) {
		return marshal.Postpone(time.Hour)
	}
	if c.work(ctx, c.numberOf(messages[0])); ctx.Err() != nil {
		return ctx.Err()
	}
	c.tally.Lock()
	defer c.tally.Unlock()
	for _, m := range messages {
		if p := c.numberOf(m); !c.seen[p][m.Offset] {
			s := c.topics[c.topicOf(p)]
			c.seen[p][m.Offset], c.left = true, c.left-1
			s.handled, c.took[p] = s.handled+1, max(c.took[p], time.Since(c.appended[p][m.Offset]))
		}
	}
	return nil
}

// forget expects the messages of a partition of t again, after a seek to its start.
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
		for _, b := range c.gateway.downloads.logs[topicPartition{"t", partition}] {
			c.stored += len(b.bytes)
		}
	})
}

// placeLeaders spreads the partitions over the brokers, starting with the given one.
func (c *catchUp) placeLeaders(first int32) {
	for _, s := range c.topics {
		for _, p := range s.partitions() {
			must(c.t, c.k.Kfake().MoveTopicPartition(s.name, p-s.first, (p+first)%int32(len(c.k.Addrs()))))
		}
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
	p.c, err = p.m.NewConsumer(c.topicNames(), c.co)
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
	case readOwnWay:
		return c.reader(ctx, consumer)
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
		if strings.Contains(health, "wait for memory") {
			c.starved = health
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

// slowest returns the longest time that a message of a topic has taken, from when it was appended. It waits
// until all have been handled, and returns more than limit if that takes longer.
func (c *catchUp) slowest(topic int, limit time.Duration) time.Duration {
	return c.slowestOf(c.topics[topic].partitions(), limit)
}

// slowestOf is like slowest, for some partitions.
func (c *catchUp) slowestOf(partitions []int32, limit time.Duration) (took time.Duration) {
	began := time.Now()
	for _, p := range partitions {
		if c.awaitPartition(p, int(c.ends[p]), limit-time.Since(began)); time.Since(began) > limit {
			return time.Since(began)
		}
	}
	c.tally.Lock()
	defer c.tally.Unlock()
	for _, p := range partitions {
		took = max(took, c.took[p])
	}
	return took
}

// longestWait returns the longest time that a partition with a backlog has gone without a message.
func (c *catchUp) longestWait() time.Duration {
	c.tally.Lock()
	defer c.tally.Unlock()
	return c.longest
}

// downloads returns the bytes downloaded, as a multiple of the topics' size.
func (c *catchUp) downloads() float64 {
	bytes, _ := c.gateway.downloaded()
	return float64(bytes) / float64(c.stored)
}

// allowance returns what a worker may download again, beside a fifth of its backlog, while partitions wait for memory.
func (c *catchUp) allowance(waiting time.Duration) float64 {
	return float64(cmp.Or(c.co.MaxBufferedBytes, 64<<20)) / 64 * waiting.Seconds()
}

// checkMemoryAndHealth checks the bound in the godoc of MaxBufferedBytes, and that waiting was not taken for a fault.
func (c *catchUp) checkMemoryAndHealth() {
	c.t.Helper()
	c.tally.Lock()
	defer c.tally.Unlock()
	fetches := 2 * cmp.Or(c.Brokers, 1)
	limit := cmp.Or(c.co.MaxBufferedBytes, 64<<20)
	const overhead = 1000 // of a message
	oneEach := 0
	for _, s := range c.topics {
		oneEach += (s.Message + overhead) * (s.Partitions + s.Spare)
	}
	if strings.HasPrefix(string(c.way), "Run") && oneEach > limit/16 {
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
