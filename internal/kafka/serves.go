package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
)

// Serves reports whether a broker serves a partition of the topic with the given ID. It asks with a
// Fetch request, because metadata can be stale. It returns ErrUnsupportedVersion if the ID is
// unknown or the broker cannot fetch by ID.
func (c *Client) Serves(ctx context.Context, broker int32, topic string, id [16]byte, partition int32) (bool, error) {
	served, err := c.servedTopics(ctx, broker, []FetchPart{beyondEnd(topic, id, partition)})
	return len(served) > 0, err
}

// servedTopics is Serves for one partition each of several topics, which come from beyondEnd.
func (c *Client) servedTopics(ctx context.Context, broker int32, parts []FetchPart) (served []string, err error) {
	// The dial backoff is ignored, because a failure here makes the caller believe stale metadata.
	f, err := c.openFetch(ctx, broker, FetchSettings{MinBytes: 1, MaxBytes: 1, LeaderOnly: true})
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = f.Close() })
	defer stop()
	defer f.Close()
	if err := f.Send(parts, 0); err != nil {
		return nil, err
	}
	if f.sent.Version < firstFetchByID { // also if an ID is unknown
		return nil, fmt.Errorf("fetch %s by topic ID: %w", parts[0].Topic, ErrUnsupportedVersion)
	}
	response, err := f.Receive()
	if err != nil {
		return nil, err
	}
	for _, p := range response.Parts {
		if p.Err == nil || errors.Is(p.Err, ErrOutOfRange) {
			served = append(served, p.Topic)
		}
	}
	return served, nil
}

// beyondEnd returns a fetch that gets an error code and no records.
func beyondEnd(topic string, id [16]byte, partition int32) FetchPart {
	return FetchPart{Topic: topic, TopicID: id, Partition: partition, Offset: math.MaxInt64 - 1, LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1}
}
