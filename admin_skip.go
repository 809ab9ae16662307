package marshal

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// SkipToDeadLetter is like [Admin.Skip], but first writes the message to the group's dead-letter topic, where it
// is counted and can be replayed like any other. If the workers have published several such topics, it uses
// the latest. It needs Read on the message's topic, and Read and Write on the dead-letter topic.
//
// If the write fails, nothing is skipped. No dead letter is written for a message that is finished or skipped
// already, or if a search of up to 5 s finds a waiting one. So repeating the call is safe.
func (a *Admin) SkipToDeadLetter(ctx context.Context, group, topic string, partition int32, offset int64, o ControlOptions) (ControlResult, error) {
	a.mustBeReal()
	c := a.newCommand(group, extension.Control{Kind: extension.Skip, Key: lease.Key{Topic: topic, Partition: partition}, Offset: offset}, o)
	c.deadLetter = true
	return c.run(ctx, o)
}

// setAside writes the dead letter of the message to skip, unless it needs none.
func (c *adminCommand) setAside(ctx context.Context, dryRun bool) error {
	a, key, offset := c.admin, c.Control.Key, c.Control.Offset
	if c.finished {
		c.notes = append(c.notes, "No dead letter is written, because the message is finished or skipped already.")
		return nil
	}
	backlog, err := a.backlog(ctx, c.group, "")
	if err != nil {
		return err
	}
	m, unreadable := a.Peek(ctx, key.Topic, key.Partition, offset)
	if _, missing := errors.AsType[*NotFoundError](unreadable); unreadable != nil && !missing {
		return unreadable
	}
	m, waiting, err := backlog.Find(ctx, key, offset, m)
	switch {
	case err != nil:
		return prefixed(err)
	case m == nil:
		return fmt.Errorf("%w; a worker that still has an expired message writes its dead letter when it hands the partition over", unreadable)
	case waiting:
		c.notes = append(c.notes, "The message has a waiting dead letter already.")
		return nil
	}
	topic := backlog.Newest
	if err = deadletter.CheckLoop(m); err == nil && !dryRun {
		err = deadletters.Write(ctx, a.cluster.client, topic, m, deadletter.Failure{
			Group: c.group, Partitions: a.cluster.client.PartitionCount(key.Topic),
			Error: deadletter.Shorten(strings.TrimSuffix("skipped by an operator: "+c.Control.Reason, ": ")),
		})
	}
	if err != nil {
		return fmt.Errorf("marshal: writing to dead-letter topic %s: %w", lease.Printable(topic), err)
	}
	c.notes = append(c.notes, "The message's dead letter goes to topic "+topic+".")
	return nil
}
