package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file has the requests that only "marshal demo" makes, to try a cluster out.

// CreateScratchTopic creates a data topic that the caller will delete again, and waits until every partition
// has a leader. It chooses the replication factor and the settings as for a coordination topic. It
// fails if the topic exists.
//
// mayExist reports whether this call may have created the topic, which it can also have after an error.
func (c *Client) CreateScratchTopic(ctx context.Context, s TopicSpec) (t Topic, mayExist bool, err error) {
	ctx, done := c.beginCall(ctx)
	defer done()
	e := &ensure{c: c, spec: s}
	err = retryTemporary(ctx, func() error {
		topics, err := c.Topics(ctx, s.Name)
		if t = topics[s.Name]; err != nil {
			return err
		}
		switch {
		case errors.Is(t.Err, ErrUnknownTopic):
			err := e.create(ctx)
			if err == nil || errors.Is(err, sarama.ErrTopicAlreadyExists) { // the response to a repeated request
				mayExist = true
				return temporary{t.Err}
			}
			_, responded := errors.AsType[*BrokerError](err)
			mayExist = mayExist || errors.Is(err, sarama.ErrRequestTimedOut) || !responded && !errors.Is(err, ErrUnsupportedVersion)
			return temporaryIf(Retriable(err), withACLHint(err, "Create", "topic", s.Name))
		case Unauthorized(t.Err):
			return fmt.Errorf("%w: grant Create, Write, Read and Delete on it", ErrTopicAuthorization)
		case t.Err != nil:
			return temporaryIf(Retriable(t.Err), t.Err)
		case !mayExist:
			return sarama.ErrTopicAlreadyExists
		case len(t.Partitions) < int(s.Partitions), slices.ContainsFunc(t.Partitions, func(p Partition) bool { return p.Leader < 0 }):
			return temporary{ErrNotLeader}
		}
		return nil
	})
	if err != nil {
		err = c.endedOr(ctx, fmt.Errorf("cannot create topic %s: %w", s.Name, err))
	}
	return t, mayExist, err
}

// DeleteTopic deletes a topic, and retries until ctx ends. A topic that does not exist is no error.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	ctx, done := c.beginCall(ctx)
	defer done()
	err := retryTemporary(ctx, func() error {
		_, err := c.Topics(ctx) // finds the controller
		if err == nil {
			err = c.requestDelete(ctx, name)
		}
		if errors.Is(err, ErrUnknownTopic) {
			return nil
		}
		return temporaryIf(Retriable(err), err)
	})
	if err != nil {
		return c.endedOr(ctx, fmt.Errorf("cannot delete topic %s: %w", name, withACLHint(err, "Delete", "topic", name)))
	}
	return nil
}

// requestDelete sends one DeleteTopics request.
func (c *Client) requestDelete(ctx context.Context, name string) error {
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames, req.TimeoutMillis = []string{name}, int32(adminWait/time.Millisecond)
	resp, err := c.sendToController(ctx, req, 0, 5)
	if err != nil {
		return err
	}
	for _, t := range resp.(*kmsg.DeleteTopicsResponse).Topics {
		if t.Topic != nil && *t.Topic == name {
			return brokerError(t.ErrorCode, t.ErrorMessage)
		}
	}
	return ErrIncomplete
}

// UnsafeSetting returns a setting, as name=value, for which EnsureTopic would refuse a topic, or "".
func UnsafeSetting(settings map[string]string) string {
	var unsafe string
	for _, name := range []string{cleanupPolicy, uncleanElection} {
		if _, err := (topicSetup{configs: map[string]string{name: settings[name]}}).check(adminCommands{}); err != nil {
			unsafe = cmp.Or(unsafe, setting{name, settings[name]}.String())
		}
	}
	return unsafe
}

// CheckRead returns an error that names the ACL if the client may not fetch from a partition. It ignores other
// failures, which a reader retries.
func (c *Client) CheckRead(ctx context.Context, t Topic, partition int32) error {
	f, err := c.openFetch(ctx, t.Partitions[partition].Leader, FetchSettings{MinBytes: 1, MaxBytes: 1, LeaderOnly: true})
	if err != nil {
		return nil
	}
	defer context.AfterFunc(ctx, func() { _ = f.Close() })()
	defer f.Close()
	if err := f.Send([]FetchPart{beyondEnd(t.Name, t.ID, partition)}, 0); err != nil {
		return nil
	}
	response, err := f.Receive()
	if err == nil && len(response.Parts) > 0 && Unauthorized(response.Parts[0].Err) {
		return response.Parts[0].Err
	}
	return nil
}
