package combine

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// mixture is a plan of TestRandomBacklogs with unlike topics.
type mixture struct {
	Topics []topicPlan // the first also has the brokers and the network
	Way    reading
	Memory int // MaxBufferedBytes

	// These are set only if the link is the limit.
	MaxBytes int
	Postpone bool // Run's handler postpones blocked messages, instead of hanging
}

// topicState is what a topic of a mixture does.
type topicState string

const (
	lagging topicState = "lagging"
	live    topicState = "live"    // its batches are appended one by one
	blocked topicState = "blocked" // its calls never return
	paused  topicState = "paused"  // it lags, and is paused for good a second after it has its backlog
)

type topicPlan struct {
	backlog
	State topicState
	Call  time.Duration
	After time.Duration // when it gets its backlog, or between two live batches

	SpareBatch int // the size of the live batches that its spare partitions get, whose calls are never blocked
}

const (
	liveBatches   = 8
	ampleMemory   = 1 << 30
	longestTopic  = time.Minute // of the calls of one partition
	mixtureBytes  = 40 * mB
	topicMessages = 3000
)

func newMixture(seed uint64) mixture {
	r := rand.New(rand.NewPCG(seed, 73))
	m := mixture{Way: pick(r, runByKey, runByPartition, runByPartition, readClaims, readClaims, readChannel)}
	firstBatches := 0
	for n := pick(r, 1, 1, 1, 2, 2, 3, 4); len(m.Topics) < n; {
		p := topicPlan{State: pick(r, lagging, lagging, lagging, live, live, blocked, paused)}
		// Mostly the first topic is a large one with long calls, because small and quick topics starve no other.
		size, fewest, shortest := magnitude(r, 200, 2*mB), 1, 100*time.Microsecond
		if len(m.Topics) == 0 && !oneIn(r, 4) {
			size, fewest, shortest = magnitude(r, 20*kB, 400*kB), 12, 100*ms
			p.State = pick(r, lagging, lagging, lagging, blocked, paused)
		}
		p.Partitions = magnitude(r, fewest, min(200, mixtureBytes/n/size/2))
		p.Batches = magnitude(r, 2, min(mixtureBytes/n/size, topicMessages/2)/p.Partitions)
		p.Sizes, p.Growth = []int{size}, pick(r, 0, 0, magnitude(r, 2, 30))
		if oneIn(r, 4) {
			p.Sizes = append(p.Sizes, magnitude(r, 100, size))
		}
		p.Message = size / magnitude(r, 1, min(topicMessages/p.Partitions/p.Batches, size/100))
		p.Call = min(magnitude(r, shortest, 20*time.Second), longestTopic/time.Duration(p.Batches*size/p.Message))
		if p.After = pick(r, 0, magnitude(r, 100*ms, 20*time.Second)); p.State == live {
			p.Batches, p.After = 1, magnitude(r, 100*ms, 10*time.Second)
		}
		m.Topics, firstBatches = append(m.Topics, p), firstBatches+p.Partitions*size
	}
	m.Memory = max(firstBatches*2/magnitude(r, 1, 10), 16<<10)
	m.Topics[0].Brokers = magnitude(r, 1, 4)
	if oneIn(r, 2) {
		m.Topics[0].Distance = distance{roundTrip: magnitude(r, 100*time.Microsecond, 100*ms), bandwidth: magnitude(r, 50*mB, 1000*mB)}
	}
	return m
}

// newLinkMixture draws a mixture whose limit is the link. Its first topic is a backlog with quick calls that
// needs many requests. The spare partitions of any topic get live batches meanwhile.
func newLinkMixture(seed uint64) mixture {
	r := rand.New(rand.NewPCG(seed, 87))
	m := mixture{Way: pick(r, runByKey, runByKey, runByPartition, readClaims, readChannel), MaxBytes: magnitude(r, 100*kB, 2*mB), Postpone: oneIn(r, 2)}
	m.Memory = m.MaxBytes * magnitude(r, 2, 32)
	bytes, lasts := min(m.MaxBytes*magnitude(r, 40, 400), mixtureBytes), magnitude(r, 10*time.Second, 3*time.Minute)
	for n := pick(r, 2, 2, 3, 4); len(m.Topics) < n; {
		p := topicPlan{State: pick(r, lagging, lagging, blocked, blocked, blocked, paused), Call: magnitude(r, 10*time.Microsecond, 10*ms)}
		stored := magnitude(r, m.Memory/8, m.Memory) / (n - 1)
		if len(m.Topics) == 0 {
			p.State, p.After, stored = lagging, pick(r, 0, magnitude(r, time.Second, 20*time.Second)), bytes
		} else if p.State == lagging {
			p.Call, stored = magnitude(r, 10*time.Microsecond, time.Second), magnitude(r, bytes/50, bytes/2)
		}
		size := min(magnitude(r, max(m.MaxBytes/30, stored/topicMessages), m.MaxBytes), m.Memory/8, stored)
		p.Partitions = magnitude(r, 1, min(100, stored/size))
		p.Batches, p.Sizes, p.Growth = stored/size/p.Partitions, []int{size}, pick(r, 0, 0, 0, magnitude(r, 2, 10))
		p.Message = size / magnitude(r, 1, min(topicMessages/p.Partitions/p.Batches, size/100))
		p.Call = min(p.Call, longestTopic/time.Duration(p.Batches*size/p.Message))
		if p.State == blocked || p.State == lagging && oneIn(r, 3) {
			p.Spare, p.SpareBatch = magnitude(r, 1, 10), magnitude(r, size/30, size)
		}
		m.Topics = append(m.Topics, p)
	}
	first := &m.Topics[0]
	first.Brokers = magnitude(r, 1, 4)
	bandwidth := max(int(float64(bytes/max(first.Growth, 1))/lasts.Seconds()), m.MaxBytes/2)
	first.Distance = distance{roundTrip: magnitude(r, 100*time.Microsecond, 100*ms), bandwidth: bandwidth, gradual: true}
	return m
}

// transfer returns how long the link needs for that many bytes.
func (m mixture) transfer(bytes int) time.Duration {
	if bandwidth := m.Topics[0].Distance.bandwidth; bandwidth > 0 {
		return time.Duration(bytes) * time.Second / time.Duration(bandwidth)
	}
	return 0
}

// liveInterval returns the time between two batches of a spare partition. They end halfway through the first topic.
func (m mixture) liveInterval() time.Duration {
	p := m.Topics[0]
	return (p.After + m.transfer(p.Partitions*p.Batches*p.Sizes[0]/max(p.Growth, 1))/2) / liveBatches
}

// leavesRoomForBatches reports whether a batch fits beside all that is blocked or paused. Otherwise the memory is
// the limit, and the topic that has most of it may wait for a minute.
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

// checkLink plays a mixture whose limit is the link. A live batch of a blocked topic may wait for a few rounds of
// requests, and for its topic's part of the link, but not for a backlog.
func (m mixture) checkLink(t *testing.T) {
	defer func() {
		if t.Failed() {
			t.Logf("the plan: %+v", m)
		}
	}()
	took, live := m.play(t, m.Memory)
	t.Logf("the slowest messages took %v, and live ones %v", took, live)
	round := m.transfer(min(2*m.Topics[0].Brokers*m.MaxBytes, m.Memory)) + 2*m.Topics[0].Distance.roundTrip
	for i, p := range m.Topics {
		if p.State == blocked && m.hasRoom(p) && m.leavesRoomForBatches() {
			// A partition may get all its batches before its turn, and its request is for a batch as large as the topic's.
			bytes := p.Spare * max(liveBatches*p.SpareBatch, p.Sizes[0]) / max(p.Growth, 1)
			own := m.transfer(len(m.Topics)*bytes) + time.Duration(liveBatches*(p.SpareBatch/p.Message+1))*p.Call
			pileUp := liveBatches * max(round-m.liveInterval(), 0) // a request may be for only one of them
			assert.Less(t, live[i], 6*round+own+pileUp+3*time.Second, "live batches of topic %d; a round takes %v", i, round)
		}
	}
}

const messageOverhead = 400 // in memory, and about as much for a batch

// blockedBytes returns the memory that Run holds for good: a message of each partition that is blocked or paused.
func (m mixture) blockedBytes() (held int) {
	for _, p := range m.Topics {
		if (p.State == blocked || p.State == paused) && (m.Way == runByKey || m.Way == runByPartition) {
			held += p.Partitions * (p.Sizes[0]/(p.Sizes[0]/p.Message) + messageOverhead)
		}
	}
	return held
}

// partitionShare returns the part of the limit that each partition may use for unfinished messages.
func (m mixture) partitionShare() int {
	partitions := 0
	for _, p := range m.Topics {
		partitions += p.Partitions + p.Spare
	}
	return m.Memory / 2 / partitions
}

// hasRoom reports whether the messages of a topic can start. Blocked messages may use up the limit, and only
// messages that fit in their partition's share start then.
func (m mixture) hasRoom(p topicPlan) bool {
	return m.blockedBytes()+m.Memory/2 < max(m.Memory, 4<<20) || 2*p.Message+messageOverhead <= m.partitionShare()
}

// finishes reports whether all messages of a topic must be handled.
func (m mixture) finishes(p topicPlan) bool {
	return (p.State == lagging || p.State == live) && m.hasRoom(p)
}

// isModest reports whether a topic needs less than its share. That is a batch and its messages for each partition
// that is busy, out of the three quarters of the limit that are shared. A slow live topic may be busy with all batches.
func (m mixture) isModest(p topicPlan) bool {
	batch, busy := p.Sizes[0]*5/4+messageOverhead*(p.Sizes[0]/p.Message+1), p.Partitions
	if p.State == live {
		busy = min(busy, liveBatches)
	}
	if m.Way == runByKey { // the messages of further batches run at once too
		busy = max(p.Partitions*p.Batches, liveBatches)
	}
	shared := m.Memory * 3 / 4
	// The allowance cannot pay for discarding such a batch in time, so only the eighth for light partitions is certain.
	if slices.ContainsFunc(m.Topics, func(other topicPlan) bool { return other.Sizes[0] > m.Memory/8 }) {
		shared = m.Memory / 8
	}
	if m.blockedBytes() >= m.Memory && batch > m.partitionShare()/8 { // nothing more is left to share
		return false
	}
	return m.finishes(p) && 2*busy*batch <= shared/len(m.Topics)
}

// check plays the mixture, and compares its modest topics with a second play that has ample memory.
func (m mixture) check(t *testing.T) {
	defer func() {
		if t.Failed() {
			t.Logf("the plan: %+v", m)
		}
	}()
	took, _ := m.play(t, m.Memory)
	var ample []time.Duration
	t.Logf("the slowest messages took %v", took)
	for i, p := range m.Topics {
		if !m.isModest(p) || t.Failed() {
			continue
		}
		if ample == nil {
			ample, _ = m.play(t, ampleMemory)
		}
		// It has no memory to fetch ahead, so each batch may cost a round trip.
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
			d += time.Duration(p.Partitions) * 10 * time.Second // until each is discarded
		}
	}
	return d
}

// play returns the longest time that a message of each topic has taken, and one of its spare partitions.
func (m mixture) play(t *testing.T, memory int) (took, live []time.Duration) {
	var topics []backlog
	var calls []time.Duration
	firstBatches := 0 // of partitions that were at their end, which a broker sends before the worker can decide
	for _, p := range m.Topics {
		if p.After > 0 {
			p.Batches, firstBatches = 0, firstBatches+max(p.Partitions, liveBatches)*p.Sizes[0]/max(p.Growth, 1)
		}
		topics, calls = append(topics, p.backlog), append(calls, p.Call)
	}
	playBacklog(t, topics[0].beside(topics[1:]...), func(t *testing.T, c *catchUp) {
		if c.way, c.co.MaxBufferedBytes, c.co.MaxBytes = m.Way, memory, m.MaxBytes; m.Way == readChannel {
			c.readChannelInParallel()
		}
		c.takesByTopic(calls...)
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
				m.checkTurns(c, i, memory)
			}
			if live = append(live, 0); m.hasRoom(p) {
				live[i] = c.slowestOf(c.topics[i].spare(), m.serialTime()+time.Minute)
				assert.Less(t, live[i], m.serialTime()+time.Minute, "live batches of topic %d", i)
			}
		}
		downloaded, _ := c.gateway.downloaded()
		unasked := firstBatches + 2*c.Brokers*c.largestOnWire + min(memory, c.stored)/10
		assert.Less(t, float64(downloaded), 1.35*float64(c.stored)+c.allowance(time.Since(c.began))+float64(unasked), "downloaded %.2f times", c.downloads())
		c.checkMemoryAndHealth()
	})
	return took, live
}

// checkTurns checks that no partition of a topic had to wait while the others read their whole backlog. A request
// for small batches may be for many, and a quick partition may overtake, so that applies to large, slow batches.
func (m mixture) checkTurns(c *catchUp, topic, memory int) {
	p, perBatch := m.Topics[topic], m.Topics[topic].Sizes[0]/m.Topics[topic].Message
	batchTime := p.Call
	if m.Way != runByKey {
		batchTime *= time.Duration(perBatch)
	}
	if p.State != lagging || len(p.Sizes) > 1 || p.Sizes[0] < max(memory/len(c.ends), 16*kB) || batchTime < 2*time.Second {
		return
	}
	c.tally.Lock()
	defer c.tally.Unlock()
	assert.LessOrEqual(c.t, c.topics[topic].beforeLastStart/perBatch, 2*p.Partitions+memory/p.Sizes[0], "batches of topic %d before its last partition started", topic)
}

// produce appends the batches that are not there from the start, and pauses topics.
func (m mixture) produce(c *catchUp, w *process) {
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
