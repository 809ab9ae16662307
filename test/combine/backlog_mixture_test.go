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
		partitions += p.Partitions
	}
	return m.Memory / 2 / partitions
}

// finishes reports whether all messages of a topic must be handled. The blocked messages of other topics may use
// up the limit, and only messages that fit in their partition's share start then.
func (m mixture) finishes(p topicPlan) bool {
	noRoom := m.blockedBytes()+m.Memory/2 >= max(m.Memory, 4<<20) && 2*p.Message+messageOverhead > m.partitionShare()
	return (p.State == lagging || p.State == live) && !noRoom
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
	took, ample := m.play(t, m.Memory), []time.Duration(nil)
	t.Logf("the slowest messages took %v", took)
	for i, p := range m.Topics {
		if !m.isModest(p) || t.Failed() {
			continue
		}
		if ample == nil {
			ample = m.play(t, ampleMemory)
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
		if !m.finishes(p) {
			d += time.Duration(p.Partitions) * 10 * time.Second // until each is discarded
		}
	}
	return d
}

// play returns the longest time that a message of each topic has taken.
func (m mixture) play(t *testing.T, memory int) (took []time.Duration) {
	var topics []backlog
	var calls []time.Duration
	firstBatches := 0 // of partitions that were at their end, which a broker sends before the worker can decide
	for _, p := range m.Topics {
		if p.After > 0 {
			p.Batches, firstBatches = 0, firstBatches+max(p.Partitions, liveBatches)*p.Sizes[0]/max(p.Growth, 1)
		}
		if p.State == blocked {
			p.Call = hangs
		}
		topics, calls = append(topics, p.backlog), append(calls, p.Call)
	}
	playBacklog(t, topics[0].beside(topics[1:]...), func(t *testing.T, c *catchUp) {
		if c.way, c.co.MaxBufferedBytes = m.Way, memory; m.Way == readChannel {
			c.readChannelInParallel()
		}
		c.takesByTopic(calls...)
		w := c.join("a")
		m.produce(c, w)
		for i, p := range m.Topics {
			if took = append(took, 0); m.finishes(p) {
				took[i] = c.slowest(i, m.serialTime()+time.Minute)
				assert.Less(t, took[i], m.serialTime()+time.Minute, "topic %d", i)
				m.checkTurns(c, i, memory)
			}
		}
		downloaded, _ := c.gateway.downloaded()
		unasked := firstBatches + 2*c.Brokers*c.largestOnWire + min(memory, c.stored)/10
		assert.Less(t, float64(downloaded), 1.35*float64(c.stored)+c.allowance(time.Since(c.began))+float64(unasked), "downloaded %.2f times", c.downloads())
		c.checkMemoryAndHealth()
	})
	return took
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
