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
	// The dial backoff is ignored, because a failure here makes the caller believe stale metadata.
	f, err := c.openFetch(ctx, broker, FetchSettings{MinBytes: 1, MaxBytes: 1, LeaderOnly: true})
	if err != nil {
		return false, err
	}
	stop := context.AfterFunc(ctx, func() { _ = f.Close() })
	defer stop()
	defer f.Close()
	if err := f.Send([]FetchPart{beyondEnd(topic, id, partition)}, 0); err != nil {
		return false, err
	}
	if id == [16]byte{} || f.sent.Version < firstFetchByID {
		return false, fmt.Errorf("fetch %s by topic ID: %w", topic, ErrUnsupportedVersion)
	}
	response, err := f.Receive()
	if err != nil {
		return false, err
	}
	for _, p := range response.Parts {
		if !errors.Is(p.Err, ErrOutOfRange) && p.Err != nil {
			return false, nil
		}
	}
	return len(response.Parts) > 0, nil
}

// beyondEnd returns a fetch that gets an error code and no records.
func beyondEnd(topic string, id [16]byte, partition int32) FetchPart {
	return FetchPart{Topic: topic, TopicID: id, Partition: partition, Offset: math.MaxInt64 - 1, LeaderEpoch: -1, LastEpoch: -1, MaxBytes: 1}
}
