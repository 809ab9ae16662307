package combine

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// mixture is a random scenario of TestRandomBacklogs that has several topics with different behaviour.
type mixture struct {
	Topics []topicPlan // the first one also defines the brokers and the network
	Way    readMode
	Memory int // MaxBufferedBytes

	// MaxBytes and Postpone are set only if the network link is the bottleneck.
	MaxBytes int
	Postpone bool // Run's handler postpones blocked messages, instead of hanging
}

// topicState is what a topic of a mixture does.
type topicState string

const (
	lagging topicState = "lagging"
	live    topicState = "live"    // its batches are appended one by one
	blocked topicState = "blocked" // its handler calls never return
	paused  topicState = "paused"  // it lags, and is paused permanently a second after its backlog arrives
)

type topicPlan struct {
	backlog
	State topicState
	Call  time.Duration
	After time.Duration // the delay before its backlog arrives, or between two live batches

	SpareBatch int // the size of the live batches in its spare partitions, which are never blocked
}

const (
	liveBatches          = 8
	ampleMemory          = 1 << 30
	maxPartitionCallTime = time.Minute // the limit on the total call time of one partition
	mixtureBytes         = 40 * mB
	topicMessages        = 3000
)

func newMixture(seed uint64) mixture {
	r := rand.New(rand.NewPCG(seed, 73))
	m := mixture{Way: pick(r, runByKey, runByPartition, runByPartition, readClaims, readClaims, readChannel)}
	firstBatches := 0
	for n := pick(r, 1, 1, 1, 2, 2, 3, 4); len(m.Topics) < n; {
		p := topicPlan{State: pick(r, lagging, lagging, lagging, live, live, blocked, paused)}
		// Usually the first topic is large and has long calls, because small and quick topics starve no other topic.
		size, fewest, shortest := logUniform(r, 200, 2*mB), 1, 100*time.Microsecond
		if len(m.Topics) == 0 && !oneIn(r, 4) {
			size, fewest, shortest = logUniform(r, 20*kB, 400*kB), 12, 100*ms
			p.State = pick(r, lagging, lagging, lagging, blocked, paused)
		}
		p.Partitions = logUniform(r, fewest, min(200, mixtureBytes/n/size/2))
		p.Batches = logUniform(r, 2, min(mixtureBytes/n/size, topicMessages/2)/p.Partitions)
		p.Sizes, p.Growth = []int{size}, pick(r, 0, 0, logUniform(r, 2, 30))
		if oneIn(r, 4) {
			p.Sizes = append(p.Sizes, logUniform(r, 100, size))
		}
		p.Message = size / logUniform(r, 1, min(topicMessages/p.Partitions/p.Batches, size/100))
		p.Call = min(logUniform(r, shortest, 20*time.Second), maxPartitionCallTime/time.Duration(p.Batches*size/p.Message))
		if p.After = pick(r, 0, logUniform(r, 100*ms, 20*time.Second)); p.State == live {
			p.Batches, p.After = 1, logUniform(r, 100*ms, 10*time.Second)
		}
		m.Topics, firstBatches = append(m.Topics, p), firstBatches+p.Partitions*size
	}
	m.Memory = max(firstBatches*2/logUniform(r, 1, 10), 16<<10)
	m.Topics[0].Brokers = logUniform(r, 1, 4)
	if oneIn(r, 2) {
		m.Topics[0].Distance = distance{roundTrip: logUniform(r, 100*time.Microsecond, 100*ms), bandwidth: logUniform(r, 50*mB, 1000*mB)}
	}
	return m
}

// newLinkMixture generates a random scenario whose bottleneck is the network link. Its first topic has
// a backlog that needs many fetch requests, and its handler calls are quick. Meanwhile, new batches
// arrive in partitions that started empty, in any topic.
func newLinkMixture(seed uint64) mixture {
	r := rand.New(rand.NewPCG(seed, 87))
	m := mixture{Way: pick(r, runByKey, runByKey, runByPartition, readClaims, readChannel), MaxBytes: logUniform(r, 100*kB, 2*mB), Postpone: oneIn(r, 2)}
	m.Memory = m.MaxBytes * logUniform(r, 2, 32)
	bytes, lasts := min(m.MaxBytes*logUniform(r, 40, 400), mixtureBytes), logUniform(r, 10*time.Second, 3*time.Minute)
	for n := pick(r, 2, 2, 3, 4); len(m.Topics) < n; {
		p := topicPlan{State: pick(r, lagging, lagging, blocked, blocked, blocked, paused), Call: logUniform(r, 10*time.Microsecond, 10*ms)}
		stored := logUniform(r, m.Memory/8, m.Memory) / (n - 1)
		if len(m.Topics) == 0 {
			p.State, p.After, stored = lagging, pick(r, 0, logUniform(r, time.Second, 20*time.Second)), bytes
		} else if p.State == lagging {
			p.Call, stored = logUniform(r, 10*time.Microsecond, time.Second), logUniform(r, bytes/50, bytes/2)
		}
		size := min(logUniform(r, max(m.MaxBytes/30, stored/topicMessages), m.MaxBytes), m.Memory/8, stored)
		p.Partitions = logUniform(r, 1, min(100, stored/size))
		p.Batches, p.Sizes, p.Growth = stored/size/p.Partitions, []int{size}, pick(r, 0, 0, 0, logUniform(r, 2, 10))
		p.Message = size / logUniform(r, 1, min(topicMessages/p.Partitions/p.Batches, size/100))
		p.Call = min(p.Call, maxPartitionCallTime/time.Duration(p.Batches*size/p.Message))
		if p.State == blocked || p.State == lagging && oneIn(r, 3) {
			p.Spare, p.SpareBatch = logUniform(r, 1, 10), logUniform(r, size/30, size)
		}
		m.Topics = append(m.Topics, p)
	}
	first := &m.Topics[0]
	first.Brokers = logUniform(r, 1, 4)
	bandwidth := max(int(float64(bytes/max(first.Growth, 1))/lasts.Seconds()), m.MaxBytes/2)
	first.Distance = distance{roundTrip: logUniform(r, 100*time.Microsecond, 100*ms), bandwidth: bandwidth, gradual: true}
	return m
}

// transfer returns how long the link needs for that many bytes.
func (m mixture) transfer(bytes int) time.Duration {
	if bandwidth := m.Topics[0].Distance.bandwidth; bandwidth > 0 {
		return time.Duration(bytes) * time.Second / time.Duration(bandwidth)
	}
	return 0
}

// liveInterval returns the time between two live batches of a spare partition. The last one arrives
// when about half of the first topic has been downloaded.
func (m mixture) liveInterval() time.Duration {
	p := m.Topics[0]
	return (p.After + m.transfer(p.Partitions*p.Batches*p.Sizes[0]/max(p.Growth, 1))/2) / liveBatches
}

// leavesRoomForBatches reports whether a batch fits in memory in addition to all blocked and paused
// topics. Otherwise memory is the bottleneck, and the topic that uses the most may wait for a minute.
func (m mixture) leavesRoomForBatches() bool {
	kept, largest := 0, 0
	for _, p := range m.Topics {
		batch := p.Sizes[0] + messageOverhead*(p.Sizes[0]/p.Message)
		if largest = max(largest, batch); p.State == blocked || p.State == paused {
			kept += p.Partitions * p.Batches * batch
		}
	}
	return kept+largest <= m.Memory*3/4
}

// checkLink runs a scenario whose bottleneck is the network link. It checks the delay of new batches in
// the healthy partitions of a topic whose other partitions are blocked. Such a batch may wait for a few
// rounds of fetch requests, and for its topic's share of the bandwidth. It must not wait until a
// backlog has been read.
func (m mixture) checkLink(t *testing.T) {
	defer func() {
		if t.Failed() {
			t.Logf("the plan: %+v", m)
		}
	}()
	took, live := m.run(t, m.Memory)
	t.Logf("the slowest messages took %v, and live ones %v", took, live)
	round := m.transfer(min(2*m.Topics[0].Brokers*m.MaxBytes, m.Memory)) + 2*m.Topics[0].Distance.roundTrip
	for i, p := range m.Topics {
		if p.State == blocked && m.hasRoom(p) && m.leavesRoomForBatches() {
			// All of a partition's new batches may arrive before the partition is fetched. The fetch
			// then asks for as many bytes as one batch of the topic's backlog has.
			bytes := p.Spare * max(liveBatches*p.SpareBatch, p.Sizes[0]) / max(p.Growth, 1)
			own := m.transfer(len(m.Topics)*bytes) + time.Duration(liveBatches*(p.SpareBatch/p.Message+1))*p.Call
			pileUp := liveBatches * max(round-m.liveInterval(), 0) // a request may fetch only one live batch
			assert.Less(t, live[i], 6*round+own+pileUp+3*time.Second, "live batches of topic %d; a round takes %v", i, round)
		}
	}
}

const messageOverhead = 400 // bytes of memory per message, and about as much per batch

// blockedBytes returns the memory that Run never releases: one message of each partition that is blocked or paused.
func (m mixture) blockedBytes() (held int) {
	for _, p := range m.Topics {
		if (p.State == blocked || p.State == paused) && (m.Way == runByKey || m.Way == runByPartition) {
			held += p.Partitions * (p.Sizes[0]/(p.Sizes[0]/p.Message) + messageOverhead)
		}
	}
	return held
}

// partitionShare returns the part of MaxBufferedBytes that each partition may use for unfinished messages.
func (m mixture) partitionShare() int {
	partitions := 0
	for _, p := range m.Topics {
		partitions += p.Partitions + p.Spare
	}
	return m.Memory / 2 / partitions
}

// hasRoom reports whether there is memory to start the messages of a topic. Blocked messages may use up
// MaxBufferedBytes. After that, only messages that fit in their partition's share can start.
func (m mixture) hasRoom(p topicPlan) bool {
	return m.blockedBytes()+m.Memory/2 < max(m.Memory, 4<<20) || 2*p.Message+messageOverhead <= m.partitionShare()
}

// finishes reports whether all messages of a topic must be handled.
func (m mixture) finishes(p topicPlan) bool {
	return (p.State == lagging || p.State == live) && m.hasRoom(p)
}

// needsLessThanItsShare reports whether a topic needs less than its share of the memory. The topics
// share three quarters of MaxBufferedBytes. For each partition that has messages, a topic needs room
// for one batch and its decoded messages. If a topic's batches arrive one by one and its handler is
// slow, all of them may be in memory at once.
func (m mixture) needsLessThanItsShare(p topicPlan) bool {
	batch, busy := p.Sizes[0]*5/4+messageOverhead*(p.Sizes[0]/p.Message+1), p.Partitions
	if p.State == live {
		busy = min(busy, liveBatches)
	}
	if m.Way == runByKey { // the messages of later batches run concurrently too
		busy = max(p.Partitions*p.Batches, liveBatches)
	}
	shared := m.Memory * 3 / 4
	// A worker limits how fast it discards fetched batches, so a very large batch cannot be discarded
	// in time. The topics can then rely only on the eighth of the memory that is reserved for
	// partitions with small requests.
	if slices.ContainsFunc(m.Topics, func(other topicPlan) bool { return other.Sizes[0] > m.Memory/8 }) {
		shared = m.Memory / 8
	}
	if m.blockedBytes() >= m.Memory && batch > m.partitionShare()/8 { // no memory is left to share
		return false
	}
	return m.finishes(p) && 2*busy*batch <= shared/len(m.Topics)
}

// check runs the scenario. Each topic that needs less than its share of the memory must be about as
// fast as in a second run with ample memory.
func (m mixture) check(t *testing.T) {
	defer func() {
		if t.Failed() {
			t.Logf("the plan: %+v", m)
		}
	}()
	took, _ := m.run(t, m.Memory)
	var ample []time.Duration
	t.Logf("the slowest messages took %v", took)
	for i, p := range m.Topics {
		if !m.needsLessThanItsShare(p) || t.Failed() {
			continue
		}
		if ample == nil {
			ample, _ = m.run(t, ampleMemory)
		}
		// The topic has no memory for prefetching, so each batch may cost a round trip.
		roundTrips := time.Duration(20+2*p.Batches) * m.Topics[0].Distance.roundTrip
		assert.Less(t, took[i], ample[i]*3/2+roundTrips+3*time.Second, "topic %d, which takes %v with ample memory", i, ample[i])
	}
}

// serialTime returns how long the mixture would take with one batch in memory at a time.
func (m mixture) serialTime() (d time.Duration) {
	for _, p := range m.Topics {
		batches := max(p.Partitions*p.Batches, liveBatches)
		d += liveBatches*p.After + time.Duration(batches)*(4*m.Topics[0].Distance.roundTrip+time.Duration(p.Sizes[0]/p.Message)*p.Call)
		d += m.transfer(batches*p.Sizes[0] + liveBatches*p.Spare*p.SpareBatch)
		if !m.finishes(p) {
			d += time.Duration(p.Partitions) * 10 * time.Second // until each partition's batches are discarded
		}
	}
	return d
}

// run runs the mixture. For each topic, it returns the longest time that any message took, and the
// longest time that a message of a spare partition took.
func (m mixture) run(t *testing.T, memory int) (took, live []time.Duration) {
	var topics []backlog
	var calls []time.Duration
	firstBatches := 0 // bytes that a broker sends for caught-up partitions before the worker can limit them
	for _, p := range m.Topics {
		if p.After > 0 {
			p.Batches, firstBatches = 0, firstBatches+max(p.Partitions, liveBatches)*p.Sizes[0]/max(p.Growth, 1)
		}
		topics, calls = append(topics, p.backlog), append(calls, p.Call)
	}
	withBacklog(t, topics[0].withTopics(topics[1:]...), func(t *testing.T, c *backlogFixture) {
		if c.way, c.co.MaxBufferedBytes, c.co.MaxBytes = m.Way, memory, m.MaxBytes; m.Way == readChannel {
			c.readChannelInParallel()
		}
		c.setCallTimes(calls...)
		for i, p := range m.Topics {
			if p.State == blocked {
				c.block(c.topics[i].lagging(), m.Postpone && (m.Way == runByKey || m.Way == runByPartition))
			}
		}
		w := c.join("a")
		m.produce(c, w)
		for i, p := range m.Topics {
			if took = append(took, 0); m.finishes(p) {
				took[i] = c.slowest(i, m.serialTime()+time.Minute)
				assert.Less(t, took[i], m.serialTime()+time.Minute, "topic %d", i)
				m.checkFairness(c, i, memory)
			}
			if live = append(live, 0); m.hasRoom(p) {
				live[i] = c.slowestOf(c.topics[i].spare(), m.serialTime()+time.Minute)
				assert.Less(t, live[i], m.serialTime()+time.Minute, "live batches of topic %d", i)
			}
		}
		downloaded, _ := c.gateway.downloaded()
		unasked := firstBatches + 2*c.Brokers*c.largestOnWire + min(memory, c.stored)/10
		assert.Less(t, float64(downloaded), 1.35*float64(c.stored)+c.refetchAllowance(time.Since(c.began))+float64(unasked), "downloaded %.2f times", c.downloads())
		c.checkMemoryAndHealth()
	})
	return took, live
}

// checkFairness checks that no partition of a topic had to wait while the others read their whole
// backlog. It applies only to large, slow batches, because one request may fetch many small batches,
// and a quick partition may overtake others.
func (m mixture) checkFairness(c *backlogFixture, topic, memory int) {
	p, perBatch := m.Topics[topic], m.Topics[topic].Sizes[0]/m.Topics[topic].Message
	batchTime := p.Call
	if m.Way != runByKey {
		batchTime *= time.Duration(perBatch)
	}
	if p.State != lagging || len(p.Sizes) > 1 || p.Sizes[0] < max(memory/len(c.ends), 16*kB) || batchTime < 2*time.Second {
		return
	}
	c.statsMu.Lock()
	defer c.statsMu.Unlock()
	assert.LessOrEqual(c.t, c.topics[topic].beforeLastStart/perBatch, 2*p.Partitions+memory/p.Sizes[0], "batches of topic %d before its last partition started", topic)
}

// produce appends the batches that are not there from the start, and pauses topics.
func (m mixture) produce(c *backlogFixture, w *process) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, p := range m.Topics {
		s, r := c.topics[i], rand.New(rand.NewPCG(uint64(i), 0))
		wg.Go(func() {
			for j := 0; p.Spare > 0 && j < liveBatches; j++ {
				time.Sleep(m.liveInterval())
				for _, partition := range s.spare() {
					c.append(partition, p.SpareBatch)
				}
			}
		})
		wg.Go(func() {
			for j := 0; p.State == live && j < liveBatches; j++ {
				time.Sleep(p.After)
				c.append(pick(r, s.partitions()...), pick(r, p.Sizes...))
			}
			if p.State != live && p.After > 0 {
				time.Sleep(p.After)
				c.fill(s, p.Batches)
			}
			if p.State == paused {
				time.Sleep(time.Second)
				w.c.Pause(s.name)
			}
		})
	}
}
