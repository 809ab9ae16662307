package start

import (
	"context"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/progress"
)

// newLeaderEpoch returns the partition's leader epoch if it has finished ranges from an earlier
// one. The election may have replaced their records.
func (c *Starter) newLeaderEpoch(s *start) (epoch int32, ok bool) {
	if len(s.finished.Ranges) == 0 {
		return 0, false
	}
	leader, _ := c.config.Client.Leader(s.Key.Topic, s.Key.Partition)
	return leader.LeaderEpoch, leader.LeaderEpoch > s.finished.LeaderEpoch
}

// validateRanges carries finished ranges over to the current leader epoch where the leader confirms
// that their records are intact. The first fetch drops the others.
func (c *Starter) validateRanges(ctx context.Context, starts []*start) {
	var doubted []*start
	var parts []kafka.FetchPart
	for _, s := range starts {
		if epoch, ok := c.newLeaderEpoch(s); ok {
			doubted = append(doubted, s)
			parts = append(parts, kafka.FetchPart{
				Topic: s.Key.Topic, Partition: s.Key.Partition, LeaderEpoch: epoch, LastEpoch: s.finished.LeaderEpoch,
			})
		}
	}
	if len(parts) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, kafka.IOLimit) // one slow leader must not hold up every start
	defer cancel()
	for i, end := range c.config.Client.EpochEnds(ctx, parts) {
		finished := &doubted[i].finished
		if end.Err == nil && progress.Ranges.Confirm(progress.Set{Ranges: finished.Ranges, LeaderEpoch: finished.LeaderEpoch}, end.EpochEnd).Ranges != nil {
			finished.LeaderEpoch = end.Asked
		}
	}
}
