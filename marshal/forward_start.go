package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/suggest"
)

// logStart logs the settings in effect.
func (w *forwardWorker) logStart() {
	entry := w.log.WithFields(w.settingFields())
	if w.runOptions.DeadLetterTopic != "" {
		entry.Info("forwarding messages")
	} else {
		entry.Warn("forwarding messages with no dead-letter topic, so a bad message blocks its key; set -dead-letter-topic to change that")
	}
}

// settingFields returns a log field for each setting that has a value, without secrets.
func (w *forwardWorker) settingFields() logrus.Fields {
	t, target := w.tool, w.service.URL
	text := func(flag string) string { return t.flags.Lookup(flag).Value.String() }
	fields := logrus.Fields{
		"group": w.group, "client": w.id, "topics": strings.Join(w.topics, ","), "lease": text("lease"),
		"brokers": strings.Join(t.addresses(), ","), "config": text("config"), "security": securityOf(t.sarama),
		"log_topic": text("log-topic"), "timeout": text("timeout"), "listen": w.listen,

		"start": describeStart(w.consumerOptions.StartOffset), "order": text("order"),
		"read_committed": w.consumerOptions.IsolationLevel == sarama.ReadCommitted, "exactly_once": w.consumerOptions.ExactlyOnce,
		"dead_letter_topic": w.runOptions.DeadLetterTopic, "output_topic": w.service.OutputTopic,

		"url":         target.Scheme + "://" + target.Host + target.EscapedPath(), // the rest may hold credentials
		"header_file": text("header-file"), "content_type": w.service.ContentType, "max_header_bytes": w.service.MaxHeaderBytes,
		"concurrency": w.runOptions.Concurrency, "rate": w.runOptions.RateLimit, "request_timeout": text("request-timeout"),
		"max_attempts": w.runOptions.MaxAttempts, "max_outage": text("max-outage"), "adapt_rate": !w.service.FixedRate,
	}
	for name, value := range fields {
		if value == "" {
			delete(fields, name)
		}
	}
	return fields
}

// securityOf says how connections to the brokers are secured. config may be nil.
func securityOf(config *sarama.Config) string {
	var layers []string
	if config != nil && config.Net.TLS.Enable {
		layers = append(layers, "TLS")
	}
	if config != nil && config.Net.SASL.Enable {
		layers = append(layers, "SASL/"+string(config.Net.SASL.Mechanism))
	}
	return cmp.Or(strings.Join(layers, " "), "none")
}

func describeStart(start marshal.StartOffset) string {
	switch start {
	case marshal.StartEarliest:
		return "earliest"
	case marshal.StartLatest:
		return "latest"
	}
	return time.UnixMilli(int64(start)).UTC().Format(time.RFC3339)
}

// checkGroup settles what the flags leave open until the group is known.
func (w *forwardWorker) checkGroup(ctx context.Context, admin *marshal.Admin) error {
	ctx, cancel := w.tool.limit(ctx)
	defer cancel()
	if err := w.keepExactGroup(ctx, admin); err != nil || !w.startsAtZero {
		return err
	}
	return w.checkAmbiguousStart(ctx, admin)
}

// keepExactGroup is like that of tool, and also finds a group that only Kafka remembers. Under
// another name, the forwarder would read everything again.
func (w *forwardWorker) keepExactGroup(ctx context.Context, admin *marshal.Admin) error {
	exact, trimmed := w.tool.flags.untrimmed["group"]
	if !trimmed {
		return nil
	}
	offsets, _, err := w.kafkaOffsets(ctx, exact)
	switch {
	case err != nil && !kafka.Unauthorized(err): // an ACL for the clean name need not cover the other
		return &unreadableError{err}
	case slices.ContainsFunc(offsets, hasOffset):
		return w.tool.useExactGroup(exact)
	}
	return w.tool.keepExactGroup(ctx, admin)
}

func hasOffset(c kafka.Committed) bool { return c.Err == nil && c.Offset >= 0 }

// kafkaOffsets returns what Kafka has stored for a group, for each partition of -topic. missing names
// one of the topics that do not exist, if any.
func (w *forwardWorker) kafkaOffsets(ctx context.Context, group string) (offsets []kafka.Committed, missing string, err error) {
	client, err := w.tool.client(ctx)
	if err != nil {
		return nil, "", err
	}
	defer client.Close()
	topics, err := client.Topics(ctx, w.topics...)
	if err != nil {
		return nil, "", err
	}
	for _, name := range w.topics {
		if err := topics[name].Err; errors.Is(err, kafka.ErrUnknownTopic) {
			missing = name
		} else if err != nil {
			return nil, "", err
		}
		for p := range int32(len(topics[name].Partitions)) {
			offsets = append(offsets, kafka.Committed{Topic: name, Partition: p})
		}
	}
	if len(offsets) > 0 {
		err = client.FetchOffsets(ctx, group, offsets)
	}
	return offsets, missing, err
}

const ambiguousStart = "-start 0 is ambiguous: write earliest to read the backlog, or 0s to skip it"

// checkAmbiguousStart refuses -start 0, unless it has no effect because the group has a committed
// offset for every partition. A group that once started with it can therefore still restart.
func (w *forwardWorker) checkAmbiguousStart(ctx context.Context, admin *marshal.Admin) error {
	fresh, err := w.withoutOffset(ctx, admin)
	switch {
	case err != nil:
		return &unreadableError{fmt.Errorf("%s. Cannot find out whether it applies to any partition: %w", ambiguousStart, err)}
	case fresh != "":
		return usagef("%s. Group %s has no committed offset for %s", ambiguousStart, printable(w.group), fresh)
	}
	w.log.Warn(ambiguousStart + ". Every partition has a committed offset, so it is read as earliest")
	return nil
}

// withoutOffset names a partition for which the group has no offset in Kafka or in the coordination
// topic, or a topic that does not exist. It returns "" if there is neither.
func (w *forwardWorker) withoutOffset(ctx context.Context, admin *marshal.Admin) (string, error) {
	offsets, missingTopic, err := w.kafkaOffsets(ctx, w.group)
	if err != nil {
		return "", err
	}
	if missingTopic != "" {
		return missingTopic + ", which does not exist", nil
	}
	if offsets = slices.DeleteFunc(offsets, hasOffset); len(offsets) == 0 {
		return "", nil
	}
	state, err := admin.State(ctx, w.group)
	if _, missing := errors.AsType[*marshal.NotFoundError](err); err != nil && !missing {
		return "", err
	}
	recorded := map[string]bool{}
	for i := range state.Keys {
		first, next := partitions(&state.Keys[i].KeyState)
		for n, offset := range next {
			recorded[keyName(state.Keys[i].Topic, first+int32(n))] = offset >= 0
		}
	}
	for _, c := range offsets {
		if name := keyName(c.Topic, c.Partition); !recorded[name] {
			return name, c.Err
		}
	}
	return "", nil
}

// checkOutputTopic warns if the output topic is missing. Run does that for the dead-letter topic.
func (w *forwardWorker) checkOutputTopic(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, *w.tool.timeout)
	defer cancel()
	if err := w.findOutputTopic(limited); err != nil && ctx.Err() == nil {
		w.log.Warnf("output topic %s is not available, so replies will block their keys: %v", w.service.OutputTopic, err)
	}
}

// findOutputTopic returns an error if the output topic is missing or not visible.
func (w *forwardWorker) findOutputTopic(ctx context.Context) error {
	name := w.service.OutputTopic
	client, err := w.tool.client(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	switch err = client.NewWriter().Check(ctx, name); {
	case errors.Is(err, kafka.ErrUnknownTopic):
		err = errors.New("it is missing: create it or correct -output-topic")
	case kafka.Unauthorized(err):
		err = fmt.Errorf("it is missing or forbidden (%w)", err)
	default:
		return err
	}
	names, _ := client.TopicNames(ctx) // only for the hint
	names = slices.DeleteFunc(names, func(other string) bool {
		return other == *w.tool.topic || other == w.runOptions.DeadLetterTopic || slices.Contains(w.topics, other)
	})
	return fmt.Errorf("%w%s", err, suggest.Hint(name, suggest.Similar(name, names)))
}
