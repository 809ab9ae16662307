package kafka

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// OffsetQuery asks for a partition's start, its end, or its first offset at or after a time.
type OffsetQuery struct {
	Topic     string
	Partition int32
	At        int64 // Unix ms, or sarama.OffsetNewest, sarama.OffsetOldest, LastStable

	// ReadCommitted limits the query to offsets up to the last stable offset.
	ReadCommitted bool
}

// LastStable asks for the last stable offset, which is the end of the partition for read-committed
// consumers. No transaction below it is still open.
const LastStable int64 = -100

// OffsetResult is the result of one query. Offset is -1 after an error, and if no record exists at
// or after the time.
type OffsetResult struct {
	Offset int64
	Err    error
}

// Offsets sends the queries to their leaders in parallel, and returns the results in the order of
// qs. If a leader has moved or is unknown, it refreshes the metadata and tries once more. A query
// that still fails for that reason gets a Retriable error, so that one partition without a leader
// does not delay the others.
func (c *Client) Offsets(ctx context.Context, qs []OffsetQuery) []OffsetResult {
	ctx, done := c.beginCall(ctx)
	defer done()
	results := make([]OffsetResult, len(qs))
	todo := make([]int, len(qs))
	for i := range todo {
		todo[i] = i
	}
	for try := 0; len(todo) > 0; try++ {
		c.offsetsOnce(ctx, qs, results, todo)
		todo = slices.DeleteFunc(todo, func(i int) bool { return !StaleMetadata(results[i].Err) })
		if try == 1 || len(todo) == 0 || ctx.Err() != nil { // a refresh would fail, and blame another broker
			break
		}
		var topics []string
		for _, i := range todo {
			topics = append(topics, qs[i].Topic)
		}
		slices.Sort(topics)
		metadata, err := c.Topics(ctx, slices.Compact(topics)...)
		todo = slices.DeleteFunc(todo, func(i int) bool {
			if results[i].Err = err; err == nil {
				results[i].Err = metadata[qs[i].Topic].Err
			}
			return results[i].Err != nil
		})
	}
	for i := range results {
		results[i].Err = c.endedOr(ctx, results[i].Err)
	}
	return results
}

type topicPartition struct {
	topic     string
	partition int32
}

// leaderOffsets holds the requests for one broker. There can be several, because a request lists a
// partition only once and has one isolation level.
type leaderOffsets struct {
	addr string
	reqs []*listOffsets
}

type listOffsets struct {
	*kmsg.ListOffsetsRequest
	of     map[topicPartition]int // index of the query
	topics map[string]int         // index in Topics
}

// offsetsOnce sends the queries in todo to their known leaders, in parallel. A query without a known leader gets
// its error at once.
func (c *Client) offsetsOnce(ctx context.Context, qs []OffsetQuery, results []OffsetResult, todo []int) {
	byLeader := map[string][]int{}
	for _, i := range todo {
		p, ok := c.Leader(qs[i].Topic, qs[i].Partition)
		if addr, known := c.address(p.Leader); ok && known {
			byLeader[addr] = append(byLeader[addr], i)
		} else {
			results[i] = OffsetResult{-1, offsetError(qs[i].Topic, qs[i].Partition, ErrNotLeader)}
		}
	}
	var leaders sync.WaitGroup
	for addr, own := range byLeader {
		leaders.Go(func() {
			queries := make([]OffsetQuery, len(own))
			for n, i := range own {
				queries[n] = qs[i]
			}
			for n, result := range c.askLeader(ctx, addr, queries, len(own) < len(qs)) {
				results[own[n]] = result
			}
		})
	}
	leaders.Wait()
}

// askLeader is queryLeader, together with other calls if ctx asks for that. Only a call that needs no other broker
// shares its request, and it retries by itself. So none waits for a broker that it does not need.
func (c *Client) askLeader(ctx context.Context, addr string, qs []OffsetQuery, partial bool) []OffsetResult {
	if partial {
		return c.queryLeader(ctx, addr, qs, true)
	}
	results, err := c.merged.offsets.do(ctx, c, addr, qs, func(ctx context.Context, qs []OffsetQuery) ([]OffsetResult, error) {
		return c.queryLeader(ctx, addr, qs, false), nil
	})
	for _, q := range qs[len(results):] {
		results = append(results, OffsetResult{-1, offsetError(q.Topic, q.Partition, err)})
	}
	return results
}

// queryLeader sends queries to their leader. partial means that the caller has others too.
func (c *Client) queryLeader(ctx context.Context, addr string, qs []OffsetQuery, partial bool) []OffsetResult {
	g, results := &leaderOffsets{addr: addr}, make([]OffsetResult, len(qs))
	for i, q := range qs {
		p, _ := c.Leader(q.Topic, q.Partition)
		g.add(q, p.LeaderEpoch, i)
	}
	obsolete := func() bool {
		for _, r := range g.reqs {
			for tp := range r.of {
				if c.leaderMoved(tp, g.addr) {
					return true
				}
			}
		}
		// An unreachable broker must not hold up the results from the others.
		return partial && c.pool(g.addr).reachability() == unreachable
	}
	var err error
	for _, r := range g.reqs {
		if err == nil {
			var resp kmsg.Response
			if resp, err = c.sendTo(ctx, g.addr, &request{msg: r.ListOffsetsRequest, lo: 2, hi: 8, obsolete: obsolete}); err == nil {
				r.read(resp.(*kmsg.ListOffsetsResponse), qs, results)
			}
		}
		for tp, i := range r.of {
			if err := cmp.Or(err, results[i].Err); err != nil {
				results[i] = OffsetResult{-1, offsetError(tp.topic, tp.partition, withACLHint(err, "Read", "topic", tp.topic))}
			}
		}
	}
	return results
}

// add puts query i into the first request that has its isolation level and does not list its
// partition yet.
func (g *leaderOffsets) add(q OffsetQuery, epoch int32, i int) {
	tp := topicPartition{q.Topic, q.Partition}
	level := int8(sarama.ReadUncommitted)
	if q.At == LastStable {
		q.At, q.ReadCommitted = sarama.OffsetNewest, true
	}
	if q.ReadCommitted {
		level = int8(sarama.ReadCommitted)
	}
	at := slices.IndexFunc(g.reqs, func(r *listOffsets) bool { _, has := r.of[tp]; return !has && r.IsolationLevel == level })
	if at < 0 {
		at = len(g.reqs)
		g.reqs = append(g.reqs, &listOffsets{ListOffsetsRequest: kmsg.NewPtrListOffsetsRequest(), of: map[topicPartition]int{}, topics: map[string]int{}})
		g.reqs[at].IsolationLevel = level
	}
	r := g.reqs[at]
	r.of[tp] = i
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.CurrentLeaderEpoch, p.Timestamp = q.Partition, epoch, q.At
	t, listed := r.topics[q.Topic]
	if !listed {
		t, r.topics[q.Topic] = len(r.Topics), len(r.Topics)
		r.Topics = append(r.Topics, kmsg.NewListOffsetsRequestTopic())
		r.Topics[t].Topic = q.Topic
	}
	r.Topics[t].Partitions = append(r.Topics[t].Partitions, p)
}

// read stores the results of a response. A partition that the response omits gets ErrIncomplete.
func (r *listOffsets) read(resp *kmsg.ListOffsetsResponse, qs []OffsetQuery, results []OffsetResult) {
	for _, i := range r.of {
		results[i] = OffsetResult{-1, ErrIncomplete}
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			i, ok := r.of[topicPartition{t.Topic, p.Partition}]
			if !ok {
				continue
			}
			results[i] = OffsetResult{p.Offset, nil}
			if err := brokerError(p.ErrorCode, nil); err != nil {
				results[i] = OffsetResult{-1, err}
			} else if p.Offset < 0 && qs[i].At < 0 { // only a search by time can find nothing
				results[i] = OffsetResult{-1, fmt.Errorf("%w: the broker does not know the offset yet", ErrNotLeader)}
			}
		}
	}
}
