package kafka

import (
	"context"
	"errors"
	"math"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/protocol/progress"
)

// EpochEnd is where a leader epoch ends in a leader's log. Records from there on have been replaced.
type EpochEnd struct {
	progress.EpochEnd
	Err error
}

// EpochEnds returns for each partition where LastEpoch ends in the log of the leader of LeaderEpoch.
func (c *Client) EpochEnds(ctx context.Context, parts []FetchPart) []EpochEnd {
	results := make([]EpochEnd, len(parts))
	for i := range results {
		results[i].Err = ErrNotLeader
	}
	c.queryEpochs(ctx, parts, func(i int, epoch int32, end int64, err error) {
		if errors.Is(err, ErrUnsupportedVersion) || err == nil && end < 0 {
			epoch, end, err = -1, math.MaxInt64, nil
		}
		results[i] = EpochEnd{progress.EpochEnd{Asked: parts[i].LeaderEpoch, Epoch: epoch, Offset: end}, err}
	})
	return results
}

// epochResult receives the outcome for the part with index i. Calls for different leaders are concurrent.
type epochResult func(i int, epoch int32, end int64, err error)

// queryEpochs sends OffsetForLeaderEpoch for the parts whose leaders are known.
func (c *Client) queryEpochs(ctx context.Context, parts []FetchPart, result epochResult) {
	ctx, done := c.beginCall(ctx)
	defer done()
	byLeader := map[string]map[topicPartition]int{}
	for i, p := range parts {
		leader, ok := c.Leader(p.Topic, p.Partition)
		if addr, known := c.address(leader.Leader); ok && known {
			if byLeader[addr] == nil {
				byLeader[addr] = map[topicPartition]int{}
			}
			byLeader[addr][topicPartition{p.Topic, p.Partition}] = i
		}
	}
	var leaders sync.WaitGroup
	for addr, indexes := range byLeader {
		leaders.Go(func() { c.queryLeaderEpochs(ctx, addr, indexes, parts, result) })
	}
	leaders.Wait()
}

// queryLeaderEpochs asks one leader about the parts at the given indexes.
func (c *Client) queryLeaderEpochs(ctx context.Context, addr string, indexes map[topicPartition]int, parts []FetchPart, result epochResult) {
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for _, i := range indexes {
		addEpochQuery(req, &parts[i])
	}
	resp, err := c.sendTo(ctx, addr, &request{msg: req, lo: 3, hi: 4})
	if err != nil {
		for _, i := range indexes {
			result(i, -1, -1, err)
		}
		return
	}
	for _, t := range resp.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, p := range t.Partitions {
			if i, ok := indexes[topicPartition{t.Topic, p.Partition}]; ok {
				result(i, p.LeaderEpoch, p.EndOffset, brokerError(p.ErrorCode, nil))
			}
		}
	}
}
