package kafka

import (
	"context"
	"slices"

	"github.com/IBM/sarama"
)

// OffsetsOrEnd is like Offsets, for a caller that will read from the results. It returns the end of a partition
// that has no record at or after the given time. It cross-checks the leader that has reported an end,
// because one that does not know it was replaced reports an old one.
func (c *Client) OffsetsOrEnd(ctx context.Context, queries []OffsetQuery) []OffsetResult {
	topics := make([]string, len(queries))
	for i, q := range queries {
		topics[i] = q.Topic
	}
	topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	before := c.cachedView(topics)
	results, anyEnd := c.listOffsetsOrEnd(ctx, queries)
	if !anyEnd {
		return results
	}
	c.ConfirmLeaders(ctx, topics...)
	// Another caller may have corrected the cache too. The ends of other partitions must stand, because
	// later ones would skip what was written during the cross-check.
	now := c.cachedView(topics)
	var again []OffsetQuery
	var index []int
	for i, q := range queries {
		if !sameLeader(before.topics[q.Topic], now.topics[q.Topic], int(q.Partition)) {
			again, index = append(again, q), append(index, i)
		}
	}
	corrected, _ := c.listOffsetsOrEnd(ctx, again)
	for i, result := range corrected {
		results[index[i]] = result
	}
	return results
}

// sameLeader reports whether a partition has the same topic ID and leader epoch in both topics.
func sameLeader(a, b Topic, partition int) bool {
	return a.ID == b.ID && partition >= 0 && partition < min(len(a.Partitions), len(b.Partitions)) &&
		a.Partitions[partition].LeaderEpoch == b.Partitions[partition].LeaderEpoch
}

// listOffsetsOrEnd reads the ends first, so that a record written before the search by time is not skipped.
func (c *Client) listOffsetsOrEnd(ctx context.Context, queries []OffsetQuery) (results []OffsetResult, anyEnd bool) {
	ends := slices.Clone(queries)
	var byTime []OffsetQuery
	var index []int
	for i, q := range queries {
		if q.At >= 0 {
			ends[i].At = sarama.OffsetNewest
			byTime, index = append(byTime, q), append(index, i)
		}
	}
	results = c.Offsets(ctx, ends)
	for i, result := range c.Offsets(ctx, byTime) {
		if result.Err != nil || result.Offset >= 0 {
			results[index[i]], ends[index[i]] = result, byTime[i]
		}
	}
	for i, q := range ends {
		anyEnd = anyEnd || q.At == sarama.OffsetNewest && results[i].Err == nil
	}
	return results, anyEnd
}
