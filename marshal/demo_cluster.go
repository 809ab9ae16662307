package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// This file has all that the demo creates and deletes on a cluster, which may be in production.

const (
	demoPrefix = "demo-" // of the group, its topic and its transactional ID, so that prefixed ACLs can cover them

	stepLimit    = 30 * time.Second // for one step of the preparation
	cleanupLimit = 15 * time.Second
	// creationGrace is how long an interrupted demo waits for its topic. A request that is under way could
	// otherwise create the topic after the demo has deleted it.
	creationGrace = 5 * time.Second
)

// connect returns a new client.
func (s *stage) connect(ctx context.Context) (*kafka.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, *s.timeout)
	defer cancel()
	client, err := kafka.Dial(kafka.OnDelay(ctx, s.noteUnreachable), "demo", s.addresses(), s.sarama)
	if err != nil {
		return nil, errors.Unwrap(s.dialError(err)) // the demo's exit code is 1 for every failure
	}
	return client, nil
}

// survey looks at the coordination topic and names the demo's group. It changes nothing.
func (s *stage) survey(ctx context.Context) error {
	topics, err := s.client.Topics(ctx, s.logTopic)
	if err != nil {
		return err
	}
	sizes := make([]int64, lease.Shards)
	if s.logMissing = errors.Is(topics[s.logTopic].Err, kafka.ErrUnknownTopic); !s.logMissing {
		if err := s.ensureLogTopic(ctx); err != nil {
			return err
		}
		sizes = s.shardSizes(ctx)
	}
	s.group = quietGroup(sizes)
	s.topic = s.group
	return nil
}

// shardSizes returns the number of records in each partition of the coordination topic. A partition that does
// not respond counts as the largest.
func (s *stage) shardSizes(ctx context.Context) []int64 {
	var queries []kafka.OffsetQuery
	for shard := range int32(lease.Shards) {
		queries = append(queries, kafka.OffsetQuery{Topic: s.logTopic, Partition: shard, At: sarama.OffsetOldest},
			kafka.OffsetQuery{Topic: s.logTopic, Partition: shard, At: sarama.OffsetNewest})
	}
	var sizes []int64
	for bounds := range slices.Chunk(s.client.Offsets(ctx, queries), 2) {
		size := bounds[1].Offset - bounds[0].Offset
		if cmp.Or(bounds[0].Err, bounds[1].Err) != nil {
			size = math.MaxInt64
		}
		sizes = append(sizes, size)
	}
	return sizes
}

// quietGroup returns a new group ID that hashes to one of the smallest partitions of the coordination topic.
// Workers read all records of their partition, so this keeps the demo's records away from real groups, and
// theirs out of its final check.
func quietGroup(shardSizes []int64) string {
	for smallest := slices.Min(shardSizes); ; {
		group := fmt.Sprintf("%s%x-%s", demoPrefix, time.Now().Unix(), strings.ToLower(rand.Text()[:6]))
		if shardSizes[lease.ShardOf(group)] == smallest {
			return group
		}
	}
}

// announce says what the demo is about to do to the cluster.
func (s *stage) announce(context.Context) error {
	where := "an embedded broker"
	if s.own == nil {
		where = printable(strings.Join(s.addresses(), ","))
	}
	fmt.Fprintf(s.stdout, "demo: will create topic %s (%d partitions) on %s, and delete it at the end\n", s.topic, demoPartitions, where)
	if s.logMissing {
		fmt.Fprintf(s.stdout, "demo: will create the coordination topic %s (%d partitions) as a worker would, and keep it\n", s.logTopic, lease.Shards)
	} else {
		fmt.Fprintf(s.stdout, "demo: will write to the existing coordination topic %s, and keep it\n", s.logTopic)
	}
	if s.own == nil {
		fmt.Fprintf(s.stdout, "demo: group %s will then show as stopped, until retention removes its records; -log-topic can keep it apart from yours\n", s.group)
	}
	return nil
}

// createDataTopic creates the topic that the workers read.
func (s *stage) createDataTopic(ctx context.Context) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	creation, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(creationGrace, cancel) })()
	s.data, s.mustDelete, err = s.client.CreateScratchTopic(creation, kafka.TopicSpec{Name: s.topic, Partitions: demoPartitions, Retention: time.Hour})
	return err
}

// createLogTopic creates the coordination topic if it is missing. That topic stays, so the data topic is its
// rehearsal: both ask for the same settings, and a cluster's policy may have overruled some.
func (s *stage) createLogTopic(ctx context.Context) error {
	if !s.logMissing {
		return nil
	}
	settings, _ := s.client.TopicSettings(ctx, s.topic) // a worker also goes ahead without them
	if unsafe := kafka.UnsafeSetting(settings); unsafe != "" {
		return fmt.Errorf("not creating the coordination topic %s: the cluster gave the demo's topic %s, which workers refuse; "+
			"have an administrator create it as docs/kafka-setup.md says", s.logTopic, unsafe)
	}
	return s.ensureLogTopic(ctx)
}

// ensureLogTopic checks the coordination topic as a worker does. Unlike a worker, it never adds partitions.
func (s *stage) ensureLogTopic(ctx context.Context) error {
	spec := kafka.TopicSpec{Name: s.logTopic, Partitions: lease.Shards, Retention: kafka.LogRetention, MayCreate: s.logMissing}
	topic, warnings, err := s.client.EnsureTopic(ctx, spec, nil)
	s.log = topic
	if len(topic.Partitions) > 0 {
		settings, unreadable := s.client.TopicSettings(ctx, s.logTopic)
		s.support.logTopic = describeTopic(topic, settings, unreadable)
	}
	if s.own == nil { // advice on the embedded broker's replicas would be noise
		s.support.warnings = warnings
	}
	return err
}

// deleteDataTopic deletes the demo's own topic, also after a failure or an interrupt. If it cannot, it says so,
// but the verdict stands.
func (s *stage) deleteDataTopic(ctx context.Context) {
	if !s.mustDelete {
		return
	}
	s.mustDelete = false
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupLimit)
	defer cancel()
	if err := s.client.DeleteTopic(ctx, s.topic); err != nil {
		fmt.Fprintf(s.stdout, "demo: warning: %s; delete it with: kafka-topics.sh --bootstrap-server %s --delete --topic %s\n",
			printable(err.Error()), printable(s.addresses()[0]), s.topic)
		return
	}
	fmt.Fprintf(s.stdout, "demo: deleted topic %s\n", s.topic)
}

// permissions lists the ACLs that the demo needs. The error of a refused request names only one, and for a
// name that the next run will not use.
func (s *stage) permissions() string {
	return fmt.Sprintf(`The demo needs these permissions:
  Create, Write, Read and Delete on topics with the prefix %[1]s
  Read on groups with the prefix %[1]s
  Read and Write on topic %[2]s, and Create if it does not exist
To check everything, it also needs:
  DescribeConfigs on topic %[2]s
  Write on transactional IDs with the prefix %[1]s`, demoPrefix, s.logTopic)
}
