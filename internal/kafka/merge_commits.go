package kafka

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// Kafka keeps the commit that reaches it last, and cannot tell which is newer. So merged commits follow the rules of
// merge.go, and three more:
//   - A partition is in one request at a time. Its calls take turns in the order of their arrival, and of those that
//     share a request, the last one's offset is sent.
//   - A shared request that is repeated leaves out the partitions whose callers have all given up.
//   - A request without a response may still wait in the socket of a broker that is stalled. Its partitions stay
//     reserved until the coordinator responds again.

// settleTime is how long a broker that responds again gets for the requests on its other connections.
const settleTime = 100 * time.Millisecond

// commitMerger combines and orders the commits of concurrent calls. The zero value is ready to use.
type commitMerger struct {
	mu     sync.Mutex
	queues map[queueKey]*commitQueue
}

// commitQueue holds the commits of one group.
type commitQueue struct {
	latestDelay
	running  int
	reserved partitionSet  // by requests that may still take effect
	waiting  []*commitCall // oldest first
}

type commitCall = mergedCall[Committed, error]

type partitionSet map[topicPartition]bool

func (c *Committed) key() topicPartition { return topicPartition{c.Topic, c.Partition} }

func (s partitionSet) add(cs []Committed) {
	for i := range cs {
		s[cs[i].key()] = true
	}
}

func (s partitionSet) hasAny(cs []Committed) bool {
	return slices.ContainsFunc(cs, func(c Committed) bool { return s[c.key()] })
}

// do commits cs and sets the Err of each entry, like commitInParts. ctx must come from HoldMerged.
func (m *commitMerger) do(ctx context.Context, c *Client, group string, cs []Committed) error {
	key := queueKey{stayOf(ctx, nil), group}
	m.mu.Lock()
	q := m.queue(key)
	if q.admits(cs) {
		q.running++
		q.reserved.add(cs)
		m.mu.Unlock()
		return m.send(q.noteDelays(ctx), c, key, cs, nil)
	}
	call := &commitCall{ctx: ctx, queries: slices.Clone(cs), done: make(chan struct{})}
	q.waiting = append(q.waiting, call)
	m.mu.Unlock()

	if call.await() {
		for i, err := range call.results {
			cs[i].Err = err
		}
		return call.err
	}
	m.mu.Lock()
	q.waiting = slices.DeleteFunc(q.waiting, func(other *commitCall) bool { return other == call })
	m.mu.Unlock()
	return c.endedOr(ctx, q.explain(ctx.Err()))
}

// queue requires m.mu.
func (m *commitMerger) queue(key queueKey) *commitQueue {
	if m.queues == nil {
		m.queues = map[queueKey]*commitQueue{}
	}
	if m.queues[key] == nil {
		m.queues[key] = &commitQueue{reserved: partitionSet{}}
	}
	return m.queues[key]
}

// admits reports whether a new call may send its own request now.
func (q *commitQueue) admits(cs []Committed) bool {
	if q.running+len(q.waiting) >= parallelCalls {
		return false
	}
	awaited := partitionSet{}
	for _, call := range q.waiting {
		awaited.add(call.queries)
	}
	return !q.reserved.hasAny(cs) && !awaited.hasAny(cs)
}

// send makes a request that counts as running and has reserved its partitions. It then lets the next calls go on.
func (m *commitMerger) send(ctx context.Context, c *Client, key queueKey, cs []Committed, withdrawn withdrawnFunc) error {
	began := time.Now()
	err := c.commitInParts(ctx, key.target, cs, withdrawn)
	abandoned := err != nil && ctx.Err() != nil
	mayHaveBackup := time.Since(began) >= IOLimit

	m.mu.Lock()
	defer m.mu.Unlock()
	q := m.queues[key]
	q.running--
	if len(cs) > 0 && (abandoned || mayHaveBackup) {
		cs := slices.Clone(cs)
		c.background(func() {
			ctx := q.noteDelays(key.stay.ctx)
			if abandoned {
				c.awaitCoordinator(ctx, key.target, cs[0].key())
			}
			clock.Sleep(ctx, settleTime)
			m.mu.Lock()
			defer m.mu.Unlock()
			m.sendNext(c, key, cs)
		})
		m.sendNext(c, key, nil)
	} else {
		m.sendNext(c, key, cs)
	}
	return err
}

// awaitCoordinator returns when a group's coordinator has responded to a request, or ctx has ended.
func (c *Client) awaitCoordinator(ctx context.Context, group string, tp topicPartition) {
	ctx, release := c.HoldMerged(ctx)
	defer release()
	_ = c.FetchOffsets(ctx, group, []Committed{{Topic: tp.topic, Partition: tp.partition}})
}

// sendNext frees the partitions of settled, and starts a request for the calls whose turn it is. It requires m.mu.
func (m *commitMerger) sendNext(c *Client, key queueKey, settled []Committed) {
	q := m.queues[key]
	for i := range settled {
		delete(q.reserved, settled[i].key())
	}
	if calls := q.takeReady(); len(calls) > 0 {
		q.running++
		c.background(func() { m.sendTogether(q.noteDelays(key.stay.ctx), c, key, calls) })
	} else if q.running == 0 && len(q.reserved) == 0 {
		delete(m.queues, key)
	}
}

// takeReady removes the waiting calls that can share the next request, and reserves their partitions.
func (q *commitQueue) takeReady() (ready []*commitCall) {
	if q.running >= parallelCalls {
		return nil
	}
	awaited := partitionSet{}
	q.waiting = slices.DeleteFunc(q.waiting, func(call *commitCall) bool {
		switch {
		case call.ctx.Err() != nil:
		case q.reserved.hasAny(call.queries) || awaited.hasAny(call.queries):
			awaited.add(call.queries)
			return false
		default:
			ready = append(ready, call)
		}
		return true
	})
	for _, call := range ready {
		q.reserved.add(call.queries)
	}
	return ready
}

// sendTogether commits the last offset of each partition in calls. Earlier calls for it get the same result, as if
// they had been overwritten at once.
func (m *commitMerger) sendTogether(ctx context.Context, c *Client, key queueKey, calls []*commitCall) {
	ctx, cancel := whileAnyWaits(ctx, calls)
	defer cancel()
	var cs []Committed
	index, callers := map[topicPartition]int{}, map[topicPartition][]*commitCall{}
	for _, call := range calls {
		for _, offset := range call.queries {
			tp := offset.key()
			if _, seen := index[tp]; !seen {
				index[tp], cs = len(cs), append(cs, Committed{})
			}
			cs[index[tp]], callers[tp] = offset, append(callers[tp], call)
		}
	}
	err := m.send(ctx, c, key, cs, func(tp topicPartition) bool {
		return !slices.ContainsFunc(callers[tp], func(call *commitCall) bool { return call.ctx.Err() == nil })
	})
	for _, call := range calls {
		for i := range call.queries {
			call.results = append(call.results, cs[index[call.queries[i].key()]].Err)
		}
		call.err = err
		close(call.done)
	}
}
