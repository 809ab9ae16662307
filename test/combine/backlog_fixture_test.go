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
	Partitions, Spare int // Partitions have a backlog; Spare partitions start empty
	Brokers           int
	Batches           int   // in each partition
	Sizes             []int // batch sizes before compression; each batch gets one of them at random
	Message           int   // the size of a value, unless its batch is smaller
	Growth            int   // the zstd compression ratio, or 0 for no compression
	WholeBatches      bool  // unlike Kafka, the brokers do not truncate the last batch
	Distance          distance
	ReadTime          time.Duration // see downloads.readTime
	OneRead           bool          // see downloads.oneRead
	Others            []backlog     // further topics, on the same brokers and network
}

// topicLetters holds the one-letter names of the fixture's topics, in order.
const topicLetters = "tuvwxyzab"

// backlogTopic is one topic of a backlogFixture. The fixture numbers the partitions of all its topics consecutively.
type backlogTopic struct {
	backlog
	name    string
	first   int32                // the fixture's number for partition 0
	encoded map[int]encodedBatch // by size
	random  *rand.Rand

	handled, beforeLastStart int // how many messages have been handled so far, and how many by the time that every partition had had a handler call
}

// partitions returns the fixture's numbers for the topic's partitions.
func (s *backlogTopic) partitions() (numbers []int32) {
	for p := range int32(s.Partitions + s.Spare) {
		numbers = append(numbers, s.first+p)
	}
	return numbers
}

// lagging returns the partitions that get a backlog.
func (s *backlogTopic) lagging() []int32 { return s.partitions()[:s.Partitions] }

// spare returns the partitions that start empty.
func (s *backlogTopic) spare() []int32 { return s.partitions()[s.Partitions:] }

// readMode is the API with which the application reads.
type readMode string

const (
	runByKey       readMode = "Run by key"
	runByPartition readMode = "Run by partition"
	runBatches     readMode = "RunBatch"
	readMessages   readMode = "Messages"
	readBatches    readMode = "Batches"
	readChannel    readMode = "ConsumeChannel"
	readClaims     readMode = "Claims"
	readReader     readMode = "Reader" // see backlogPlan.runReader
	readCustom     readMode = "reader" // see backlogFixture.reader
)

// backlogFixture is a fixture in which workers read a backlog through the gateway.
type backlogFixture struct {
	*fixture
	backlog
	way  readMode
	work func(ctx context.Context, partition int32) // the application's work for a message or a batch

	reader    func(context.Context, *marshal.Consumer) error // for readCustom
	postponed []int32                                        // partitions whose messages Run's handler always postpones

	topics        []*backlogTopic // the backlog itself, which is topic t, and its Others
	random        *rand.Rand
	stored        int // bytes on the wire
	largestOnWire int
	largest       int // the most memory that a batch can take

	statsMu      sync.Mutex
	ends         []int64
	seen         [][]bool
	appended     [][]time.Time
	left         int             // messages that have not been handled
	lastSeen     []time.Time     // by partition
	took         []time.Duration // by partition: the longest time from appending a message to the end of its call
	longest      time.Duration   // see longestWait
	peak         int             // the highest BufferedBytes of any worker
	healthErrors []string        // Healthy's errors about stuck or unreadable partitions
	memoryError  string          // Healthy's latest error about MaxBufferedBytes
}

type encodedBatch struct {
	bytes, standIn []byte // see gateway.store
	messages       int
}

// withBacklog fills the topics, and runs f on the fake clock.
func withBacklog(t *testing.T, b backlog, f func(*testing.T, *backlogFixture)) {
	bubble(t, func(t *testing.T) {
		n := 0
		k := testutil.NewCluster(t, testutil.WithBrokers(cmp.Or(b.Brokers, 1)))
		var topics []*backlogTopic
		for i, topic := range append([]backlog{b}, b.Others...) {
			s := &backlogTopic{backlog: topic, name: topicLetters[i : i+1], first: int32(n), encoded: map[int]encodedBatch{}}
			must(t, k.CreateTopic(s.name, int32(s.Partitions+s.Spare), map[string]string{"max.message.bytes": "20000000"}))
			s.random = rand.New(rand.NewPCG(1, uint64(n+s.Partitions+s.Spare)))
			topics, n = append(topics, s), n+s.Partitions+s.Spare
		}
		c := &backlogFixture{
			fixture: &fixture{t: t, k: k, began: time.Now(), gateway: newGateway(t, k)}, backlog: b, way: runByKey,
			work: func(context.Context, int32) {}, random: topics[0].random, topics: topics,
			ends: make([]int64, n), seen: make([][]bool, n), appended: make([][]time.Time, n), lastSeen: make([]time.Time, n),
			took: make([]time.Duration, n),
		}
		c.gateway.distance = b.Distance
		c.gateway.trackFetches(c.topicNames(), !b.WholeBatches)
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

func (c *backlogFixture) topicNames() (names []string) {
	for _, s := range c.topics {
		names = append(names, s.name)
	}
	return names
}

// topicOf returns the index of a partition's topic.
func (c *backlogFixture) topicOf(partition int32) int {
	return slices.IndexFunc(c.topics, func(s *backlogTopic) bool { return int(partition-s.first) < s.Partitions+s.Spare })
}

// numberOf returns the fixture's number for a message's partition.
func (c *backlogFixture) numberOf(m *marshal.Message) int32 {
	return c.topics[strings.Index(topicLetters, m.Topic)].first + m.Partition
}

// fill adds that many batches to each partition of a topic, except for the spare ones.
func (c *backlogFixture) fill(s *backlogTopic, batches int) {
	for _, p := range s.lagging() {
		for range batches {
			c.append(p, pick(s.random, s.Sizes...))
		}
	}
}

// append adds a batch of about that size to a partition.
func (c *backlogFixture) append(partition int32, size int) {
	s := c.topics[c.topicOf(partition)]
	b, ok := s.encoded[size]
	if !ok {
		b.messages = max(size/s.Message, 1)
		b.bytes, b.standIn = c.encode(s.random, b.messages, size/b.messages, s.Growth), c.encode(s.random, b.messages, 0, 0)
		s.encoded[size] = b
	}
	c.statsMu.Lock()
	offset := c.ends[partition]
	c.ends[partition] += int64(b.messages)
	c.seen[partition] = append(c.seen[partition], make([]bool, b.messages)...)
	c.appended[partition] = append(c.appended[partition], slices.Repeat([]time.Time{time.Now()}, b.messages)...)
	c.left += b.messages
	c.stored, c.largestOnWire = c.stored+len(b.bytes), max(c.largestOnWire, len(b.bytes))
	c.statsMu.Unlock()
	c.gateway.store(s.name, partition-s.first, offset, b.bytes, b.standIn)
}

func (c *backlogFixture) encode(random *rand.Rand, messages, valueBytes, growth int) []byte {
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
	c.statsMu.Lock()
	c.largest = max(c.largest, len(records)*5/4+500) // a decompressed batch may have spare capacity
	c.statsMu.Unlock()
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
func (c *backlogFixture) handle(ctx context.Context, messages ...*marshal.Message) error {
	c.statsMu.Lock()
	for _, m := range messages {
		p := c.numberOf(m)
		if s := c.topics[c.topicOf(p)]; c.lastSeen[p].IsZero() {
			s.beforeLastStart = s.handled
		}
		c.lastSeen[p] = time.Now()
	}
	c.statsMu.Unlock()
	if slices.Contains(c.postponed, c.numberOf(messages[0])) {
		return marshal.Postpone(time.Hour)
	}
	if c.work(ctx, c.numberOf(messages[0])); ctx.Err() != nil {
		return ctx.Err()
	}
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	for _, m := range messages {
		if p := c.numberOf(m); !c.seen[p][m.Offset] {
			s := c.topics[c.topicOf(p)]
			c.seen[p][m.Offset], c.left = true, c.left-1
			s.handled, c.took[p] = s.handled+1, max(c.took[p], time.Since(c.appended[p][m.Offset]))
		}
	}
	return nil
}

// expectRedelivery marks the messages of a partition of the topic "t" as unhandled, after a seek to the
// partition's start.
func (c *backlogFixture) expectRedelivery(partition int32) {
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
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
func (c *backlogFixture) placeLeaders(first int32) {
	for _, s := range c.topics {
		for _, p := range s.partitions() {
			must(c.t, c.k.Kfake().MoveTopicPartition(s.name, p-s.first, (p+first)%int32(len(c.k.Addrs()))))
		}
	}
}

// setCallTime makes each handler call take d.
func (c *backlogFixture) setCallTime(d time.Duration) {
	c.work = func(ctx context.Context, _ int32) { _ = sleep(ctx, d) }
}

// join starts a worker.
func (c *backlogFixture) join(id string) *process {
	p := &process{k: c.k, via: c.gateway, id: id, done: make(chan struct{})}
	var err error
	p.m, err = joinGroup(&p.link, id, id, c.fixture)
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

// read runs the application until ctx ends.
func (c *backlogFixture) read(ctx context.Context, consumer *marshal.Consumer, wg *sync.WaitGroup) error {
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
	case readCustom:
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
func (c *backlogFixture) watch(ctx context.Context, consumer *marshal.Consumer) {
	for began := time.Now(); sleep(ctx, 50*ms+time.Since(began)/50) == nil; {
		// Stats visits one partition after another, so it is exact only while no other goroutine runs.
		time.Sleep(time.Nanosecond)
		buffered := 0
		for _, p := range consumer.Stats().Partitions {
			buffered += p.BufferedBytes
		}
		health := fmt.Sprint(consumer.Healthy())
		c.statsMu.Lock()
		c.peak = max(c.peak, buffered)
		if strings.Contains(health, "is stuck at") || strings.Contains(health, "cannot be read") {
			c.healthErrors = append(c.healthErrors, health)
		}
		if strings.Contains(health, "wait for memory") {
			c.memoryError = health
		}
		for p, at := range c.lastSeen {
			if end := c.ends[p]; p < c.Partitions && end > 0 && !c.seen[p][end-1] {
				c.longest = max(c.longest, time.Since(cmp.Or(at, began)))
			}
		}
		c.statsMu.Unlock()
	}
}

// await waits until every message has been handled, and fails the test if that takes longer than limit.
func (c *backlogFixture) await(limit time.Duration) (took time.Duration) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(5*ms + took/200) {
		took = time.Since(began)
		c.statsMu.Lock()
		left := c.left
		c.statsMu.Unlock()
		if left == 0 {
			return took
		} else if took > limit {
			c.t.Fatalf("%d messages are left after %v", left, limit)
		}
	}
}

// awaitPartition waits until the first n messages of a partition have been handled, and returns how
// long that took. After a timeout, it returns more than limit.
func (c *backlogFixture) awaitPartition(partition int32, n int, limit time.Duration) time.Duration {
	began := time.Now()
	within(limit, func() bool {
		c.statsMu.Lock()
		defer c.statsMu.Unlock()
		return !slices.Contains(c.seen[partition][:n], false)
	})
	return time.Since(began)
}

// slowest waits until all messages of a topic have been handled, and returns the longest time that one
// took from being appended. After a timeout, it returns more than limit.
func (c *backlogFixture) slowest(topic int, limit time.Duration) time.Duration {
	return c.slowestOf(c.topics[topic].partitions(), limit)
}

// slowestOf is like slowest, for some partitions.
func (c *backlogFixture) slowestOf(partitions []int32, limit time.Duration) (took time.Duration) {
	began := time.Now()
	for _, p := range partitions {
		if c.awaitPartition(p, int(c.ends[p]), limit-time.Since(began)); time.Since(began) > limit {
			return time.Since(began)
		}
	}
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	for _, p := range partitions {
		took = max(took, c.took[p])
	}
	return took
}

// longestWait returns the longest time that a partition with a backlog has gone without a message.
func (c *backlogFixture) longestWait() time.Duration {
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	return c.longest
}

// downloads returns the bytes downloaded, as a multiple of the topics' size.
func (c *backlogFixture) downloads() float64 {
	bytes, _ := c.gateway.downloaded()
	return float64(bytes) / float64(c.stored)
}

// refetchAllowance returns how many bytes a worker may download a second time while partitions wait for
// memory for the given time. That is in addition to a fifth of its backlog.
func (c *backlogFixture) refetchAllowance(waiting time.Duration) float64 {
	return float64(cmp.Or(c.co.MaxBufferedBytes, 64<<20)) / 64 * waiting.Seconds()
}

// checkMemoryAndHealth checks the bound in the godoc of MaxBufferedBytes. It also checks that Healthy
// did not report a partition that waits for memory as stuck or unreadable.
func (c *backlogFixture) checkMemoryAndHealth() {
	c.t.Helper()
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	fetches := 2 * cmp.Or(c.Brokers, 1)
	limit := cmp.Or(c.co.MaxBufferedBytes, 64<<20)
	const overhead = 1000 // bytes per message
	oneEach := 0
	for _, s := range c.topics {
		oneEach += (s.Message + overhead) * (s.Partitions + s.Spare)
	}
	if strings.HasPrefix(string(c.way), "Run") && oneEach > limit/16 {
		exceedShares := oneEach > limit/2
		if limit = max(limit, 4<<20); exceedShares { // one large message per partition may fill the limit, in addition to the fetched batches
			limit += min(oneEach, limit)
		}
	}
	if bound := limit + fetches*c.largest; c.peak > bound {
		c.t.Errorf("BufferedBytes reached %d, want at most %d", c.peak, bound)
	}
	if len(c.healthErrors) > 0 {
		c.t.Errorf("Healthy reported a stuck or unreadable partition: %.500s", c.healthErrors[0])
	}
}
