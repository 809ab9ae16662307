package main

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// remove deletes a topic, even after the run was cancelled, so that the broker never has more than one
// to keep in memory.
func remove(c content) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...))
	if err != nil {
		return err
	}
	defer cl.Close()
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.TimeoutMillis = 10_000
	request.TopicNames = []string{c.topic()}
	t := kmsg.NewDeleteTopicsRequestTopic()
	t.Topic = new(c.topic())
	request.Topics = append(request.Topics, t)
	response, err := request.RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

// committedBy returns how many messages of a topic a group has committed in Kafka.
func committedBy(ctx context.Context, group string, c content) (n int64, err error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addresses()...))
	if err != nil {
		return 0, err
	}
	defer cl.Close()
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Group = group
	t := kmsg.NewOffsetFetchRequestTopic()
	t.Topic = c.topic()
	for p := range c.partitions() {
		t.Partitions = append(t.Partitions, p)
	}
	request.Topics = append(request.Topics, t)
	response, err := request.RequestWith(ctx, cl)
	if err != nil {
		return 0, err
	}
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		return 0, fmt.Errorf("offsets of %s: %w", group, err)
	}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			n += max(p.Offset, 0)
		}
	}
	return n, nil
}
