//go:build integration && chaos

package integration

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

// TestChaos injects faults into 19 worker processes and three real brokers, usually one at a time and
// sometimes two at once. It then checks the workers' delivery logs. MARSHAL_CHAOS_SECONDS sets the
// duration, and MARSHAL_CHAOS_SEED seeds the random choices. MARSHAL_CHAOS_FAULTS is a regular
// expression that selects faults by name.
func TestChaos(t *testing.T) {
	requireBrokers(t, threeBrokers)
	s := newFixture(t)
	s.recreated = true
	seed, err := strconv.ParseUint(os.Getenv("MARSHAL_CHAOS_SEED"), 10, 64)
	require.NoError(t, err)
	c := &chaos{fleet: newFleet(s, seed), archived: map[testutil.Place][]testutil.Span{}}
	c.setUp()
	base := c.vitals(5*time.Second, c.slots)
	begun, duration := time.Now(), s.seconds("MARSHAL_CHAOS_SECONDS", 900)
	for time.Since(begun) < duration {
		c.injectRandomFault()
		c.sleep(c.between(500*time.Millisecond, 3*time.Second))
	}
	c.sleep(10 * time.Second)
	c.compareVitals(base, c.vitals(5*time.Second, c.slots))
	c.once.end(c.losses)
	c.end()
}

type chaos struct {
	*fleet
	parts, truncated, txn, recreatedTopic string
	wholes, joined                        []string
	transactions                          *transactions
	grown                                 int32
	createdAt                             []int64                            // when each incarnation of recreatedTopic was created
	archived                              map[testutil.Place][]testutil.Span // the offsets produced to recreatedTopic before each of its deletions, under the names from testutil.NameOfLife
	truncations                           []truncation
	once                                  *onceChaos
}

// truncation records that a partition's messages below an offset were deleted.
type truncation struct {
	place testutil.Place
	below int64
	at    int64
}

const recreatedPartitions, truncatedPartitions, txnPartitions, wholePartitions = 4, 4, 4, 3

const joinedPartitions = 5 // four workers cannot split these evenly

// These values of workers.Reading make a worker use RunBatch. Package workers does not export them.
const (
	runBatch            workers.Reading = "run-batch"
	runBatchByPartition workers.Reading = "run-batch-by-partition"
)

// withHooks lists the workers that use claim hooks. They cover every way to read and to claim.
var withHooks = []string{"channel", "slow", "stuck", "whole", "run-pattern", "run-stuck", "batch-stuck", "join-batch", "join-pattern"}

func (c *chaos) setUp() {
	c.grown = 8
	c.parts, c.truncated = c.topic("parts", c.grown, nil), c.topic("cut", truncatedPartitions, nil)
	c.txn, c.recreatedTopic = c.topic("txn", txnPartitions, nil), c.topic("life", recreatedPartitions, nil)
	for i := range 4 {
		c.wholes = append(c.wholes, c.topic(fmt.Sprint("whole", i), wholePartitions, nil))
	}
	c.joined = []string{c.topic("left", joinedPartitions, nil), c.topic("right", joinedPartitions, nil)}
	topics, deadLetters := []string{c.parts, c.truncated, c.txn, c.recreatedTopic}, c.topic("letters", 1, nil)
	add := func(client string, topics []string, change func(*workers.Worker)) {
		s := &slot{client: client, topics: topics, change: func(w *workers.Worker) {
			w.Options.IsolationLevel, w.Options.StallTimeout = sarama.ReadCommitted, 3*time.Second
			change(w)
			if slices.Contains(withHooks, client) {
				w.Options.Hooks = &marshal.ClaimHooks{} // an empty value makes the worker install hooks that record their calls
			}
			w.DeadLetterTopic = deadLetters                       // the checkers report any message that becomes a dead letter as lost
			w.Options.BalanceByLoad = !w.Options.ClaimEntireTopic // off for workers that claim whole topics, so that the default assignment is tested too
			w.Options.CoPartition = slices.Equal(topics, c.joined)
		}}
		c.slots = append(c.slots, s)
		c.startNext(s)
	}
	add("fetch", topics, func(w *workers.Worker) { w.Readers = 4 })
	add("channel", topics, func(w *workers.Worker) { w.Read = workers.Channel })
	add("slow", topics, func(w *workers.Worker) { w.Read, w.Pace = workers.Messages, 4*time.Millisecond })
	add("stuck", topics, func(w *workers.Worker) { w.Readers, w.Hang, w.HangEach = 2, 8*time.Second, 40*time.Second })
	add("whole", c.wholes, func(w *workers.Worker) { w.Options.ClaimEntireTopic, w.Read = true, workers.Batches })
	add("run-a", topics, func(w *workers.Worker) { w.Read = workers.Run })
	add("run-pattern", topics, func(w *workers.Worker) { w.Read = workers.Run; byPattern(w) })
	add("run-slow", topics, func(w *workers.Worker) { w.Read, w.Pace = workers.Run, 30*time.Millisecond })
	add("run-stuck", topics, func(w *workers.Worker) { w.Read, w.Hang, w.HangEach = workers.Run, 8*time.Second, 40*time.Second })
	add("run-whole", c.wholes, func(w *workers.Worker) { w.Options.ClaimEntireTopic, w.Read = true, workers.Run })
	add("batch-stuck", topics, func(w *workers.Worker) { w.Read, w.Hang, w.HangEach = runBatch, 8*time.Second, 40*time.Second })
	add("batch-partition", topics, func(w *workers.Worker) { w.Read, w.Pace = runBatchByPartition, 30*time.Millisecond })
	add("join-batch", c.joined, func(w *workers.Worker) { w.Read, w.Pace = runBatch, 30*time.Millisecond })
	add("join-run", c.joined, func(w *workers.Worker) { w.Read = workers.Run })
	add("join-pattern", c.joined, byPattern)
	add("join-stuck", c.joined, func(w *workers.Worker) { w.Readers, w.Hang, w.HangEach = 2, 8*time.Second, 40*time.Second })
	for _, t := range c.joined {
		c.startProducing(t, 0, joinedPartitions)
	}
	c.createdAt = []int64{testutil.Now()}
	c.startProducing(c.parts, 0, c.grown)
	c.startProducing(c.truncated, 0, truncatedPartitions)
	c.startProducing(c.recreatedTopic, 0, recreatedPartitions)
	for _, t := range c.wholes {
		c.startProducing(t, 0, wholePartitions)
	}
	c.transactions = c.transact()
	c.once = c.openOnce()
	begun := testutil.Now()
	c.wait("every partition to deliver", func() bool { return c.readSince(begun) })
	c.sleep(10 * time.Second)
}

// byPattern replaces a worker's topics by a pattern that matches them.
func byPattern(w *workers.Worker) {
	w.Options.TopicPattern, w.Topics = regexp.MustCompile("^("+strings.Join(w.Topics, "|")+")$"), nil
}

// fault is a disruption that the test can inject. Its weight determines how often it is chosen.
type fault struct {
	name   string
	weight int
	do     func()
}

func (c *chaos) faults() []fault {
	broker := func() string { return fmt.Sprint(1 + c.rng.IntN(3)) }
	all := []fault{
		{"a worker is killed", 4, func() { c.replace(c.kill) }},
		{"a worker is killed during a replay", 3, c.replay},
		{"a worker ends by SIGTERM", 3, func() { c.replace(c.term) }},
		{"a worker is frozen", 3, func() { s := c.randomSlot(); c.freeze(s, s.stop, s.cont, c.between(time.Second, 2*c.ttl)) }},
		{"a worker's network is cut", 3, func() { s := c.randomSlot(); c.freeze(s, s.p.Cut, s.p.Cut, c.between(time.Second, 2*c.ttl)) }},
		{"a broker is killed", 2, func() {
			b := broker()
			kafkaScript(c.t, "kill", b)
			c.sleep(c.between(0, 5*time.Second))
			kafkaScript(c.t, "up", b)
		}},
		{"a broker is frozen", 2, func() {
			b := broker()
			kafkaScript(c.t, "freeze", b)
			c.sleep(c.between(time.Second, 15*time.Second))
			kafkaScript(c.t, "thaw", b)
		}},
		{"a broker is restarted", 2, func() { kafkaScript(c.t, "restart", broker()) }},
		{"leaders are moved", 2, c.moveLeaders},
		{"partitions are added", 1, c.grow},
		{"a topic is deleted and re-created", 2, c.recreateTopic},
		{"a partition's oldest records are deleted", 2, c.truncate},
		{"the brokers lose records of the coordination topic", 1, c.loseCoordinationRecords},
		{"a broker and a worker are killed", 2, func() {
			b := broker()
			kafkaScript(c.t, "kill", b)
			c.replace(c.kill)
			c.sleep(c.between(0, 5*time.Second))
			kafkaScript(c.t, "up", b)
		}},
	}
	all = append(all, c.once.faults()...)
	only, err := regexp.Compile(os.Getenv("MARSHAL_CHAOS_FAULTS"))
	require.NoError(c.t, err)
	return slices.DeleteFunc(all, func(f fault) bool { return !only.MatchString(f.name) })
}

func (c *chaos) injectRandomFault() {
	faults := c.faults()
	sum := 0
	for _, f := range faults {
		sum += f.weight
	}
	at := c.rng.IntN(sum)
	for _, f := range faults {
		if at -= f.weight; at < 0 {
			c.inject(f.name, f.do)
			c.once.awaitFlow(f.name)
			if n := len(c.losses); n > 0 && c.losses[n-1].To == 0 {
				c.losses[n-1].To = testutil.Now() + c.ttl.Nanoseconds()
			}
			return
		}
	}
}

// replay replays the first three messages of each partition of one topic, and kills a worker meanwhile.
// An owner that does not use Run refuses the replay.
func (c *chaos) replay() {
	log, _ := testenv.CaptureLogs(c.t)
	cluster, err := marshal.DialContext(c.within(patience), "operator", c.addrs, marshal.WithTopic(cmp.Or(c.coordination, marshal.MarshalTopic)), marshal.WithLogger(log))
	require.NoError(c.t, err)
	defer cluster.Terminate()
	var wg sync.WaitGroup
	var handled atomic.Int64
	for p := range c.grown {
		wg.Go(func() {
			for offset := range int64(3) {
				result, err := cluster.Admin().ReplayMessage(c.within(patience), c.group, c.parts, p, offset, marshal.ReplayOptions{})
				assert.NoError(c.t, err)
				handled.Add(int64(result.Handled))
			}
		})
	}
	c.replace(c.kill)
	wg.Wait()
	c.t.Logf("%d messages were replayed", handled.Load())
}

// replace stops a random worker by calling end. After a while, it starts a new process with the same client ID.
func (c *chaos) replace(end func(*workers.Process)) {
	s := c.randomSlot()
	end(s.p)
	c.sleep(c.between(0, 3*time.Second))
	c.startNext(s)
}

// moveLeaders shuffles the replicas of a random topic, and elects the preferred leaders.
func (c *chaos) moveLeaders() {
	topic := []string{c.parts, c.truncated, c.txn, c.wholes[0]}[c.rng.IntN(4)]
	n := c.partitions(topic)
	assignment := make([][]int32, n)
	for p := range assignment {
		for _, r := range c.rng.Perm(3) {
			assignment[p] = append(assignment[p], int32(r+1))
		}
	}
	c.retryAdmin("the reassignment of "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return admin.AlterPartitionReassignments(topic, assignment)
	})
	c.retryAdmin("the election of leaders for "+topic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		return elect(admin, sarama.PreferredElection, topic, n)
	})
}

// grow adds two partitions to the topic c.parts, up to a total of 20.
func (c *chaos) grow() {
	if c.grown >= 20 {
		return
	}
	from := c.grown
	c.grown += 2
	c.retryAdmin("the new partitions", func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		err := admin.CreatePartitions(c.parts, c.grown, nil, false)
		if c.partitions(c.parts) == int(c.grown) { // an earlier attempt may have succeeded without a response
			return nil
		}
		return err
	})
	c.wait("leaders for the new partitions", func() bool { return c.partitions(c.parts) == int(c.grown) })
	c.startProducing(c.parts, from, c.grown)
}

// recreateTopic deletes a topic and creates another with the same name.
func (c *chaos) recreateTopic() {
	c.stopProducing(c.recreatedTopic)
	c.archiveProduced()
	c.retryAdmin("the deletion of "+c.recreatedTopic, func(_ sarama.Client, admin sarama.ClusterAdmin) error {
		err := admin.DeleteTopic(c.recreatedTopic)
		if errors.Is(err, sarama.ErrUnknownTopicOrPartition) { // an earlier attempt may have succeeded without a response
			return nil
		}
		return err
	})
	c.wait("the topic to disappear", func() bool { return c.partitions(c.recreatedTopic) == 0 })
	c.create(c.recreatedTopic, recreatedPartitions, nil)
	c.createdAt = append(c.createdAt, testutil.Now())
	c.startProducing(c.recreatedTopic, 0, recreatedPartitions)
}

// archiveProduced moves the offsets produced to the current incarnation of recreatedTopic into c.archived.
func (c *chaos) archiveProduced() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p := range int32(recreatedPartitions) {
		place := testutil.Place{Topic: c.recreatedTopic, Partition: p}
		c.archived[testutil.Place{Topic: testutil.NameOfLife(c.recreatedTopic, len(c.createdAt)-1), Partition: p}] = c.produced[place]
		delete(c.produced, place)
	}
}

// truncate deletes a partition's records up to an offset near its end, which may be beyond what the group has read.
func (c *chaos) truncate() {
	p := int32(c.rng.IntN(truncatedPartitions))
	place := testutil.Place{Topic: c.truncated, Partition: p}
	var below int64
	c.retryAdmin("the deletion of records", func(client sarama.Client, admin sarama.ClusterAdmin) error {
		if below == 0 { // a retry must delete up to the same offset
			end, err := client.GetOffset(c.truncated, p, sarama.OffsetNewest)
			if err != nil {
				return err
			}
			below = max(end-int64(c.rng.IntN(40)), 1)
		}
		return admin.DeleteRecords(c.truncated, map[int32]int64{p: below})
	})
	c.truncations = append(c.truncations, truncation{place, below, testutil.Now()})
}

// compareVitals checks that no worker uses many more goroutines, files or memory than at the start.
func (c *chaos) compareVitals(base, now map[string]workers.Vitals) {
	const more = 64 << 20
	for _, client := range slices.Sorted(maps.Keys(base)) {
		b, n := base[client], now[client]
		c.t.Logf("%s: goroutines %d -> %d, files %d -> %d, RSS %d -> %d MiB", client, b.Goroutines, n.Goroutines, b.Files, n.Files, b.RSS>>20, n.RSS>>20)
		// Owning more or different partitions costs only buffers. Each further broker that a worker
		// uses adds two connections and their goroutines.
		assert.LessOrEqual(c.t, n.Goroutines, b.Goroutines+20, client)
		assert.LessOrEqual(c.t, n.Files, b.Files+10, client)
		assert.LessOrEqual(c.t, n.RSS, b.RSS+more, client)
	}
}
