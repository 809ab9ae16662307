// Package topics keeps one consumer's list of topics and their metadata.
//
// It takes metadata responses and listings of the cluster, and tells its [Host] when a topic is
// created, grows, is deleted or is re-created. It also counts how many partitions each topic had when
// the group first ran, because later ones are read from their start. Read set.go first; pattern.go
// implements subscriptions by pattern.
package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Client is the part of kafka.Client that requests metadata.
type Client interface {
	RequestTimeout() time.Duration
	Topics(ctx context.Context, names ...string) (map[string]kafka.Topic, error)
	ListTopics(ctx context.Context) (names []string, partitions int, err error)
}

// Host is the consumer that a Set belongs to.
type Host interface {
	// Update calls f under the group lock.
	Update(f func(Group))
	// Recreated restarts the claims of a topic whose ID has changed. It is called without any lock.
	Recreated(topic string)
	// Refreshed is called without any lock, after metadata was applied.
	Refreshed()
	// Fail passes a topic's error to the consumer's readers. It must not call the Set.
	Fail(topic string, err error)
}

// Group is what a Set may do under the group lock.
type Group interface {
	// World returns the world state, or nil if it is outdated, and this member's ID in it.
	World() (w *lease.World, self lease.InstanceID)
	// Consuming reports whether the consumer is still running.
	Consuming() bool
	// Taken reports whether another consumer of the same member has the topic.
	Taken(topic string) bool
	// Claimed returns the topic of each of the consumer's claims.
	Claimed() []string
	// Changed publishes the subscription after the topics or their partition counts have changed.
	Changed()
}

// Config configures a Set.
type Config struct {
	Client   Client
	Host     Host
	Reporter event.Reporter
	Persists func(key string) bool // reports whether a problem given to Reporter has lasted
	ClientID string

	Names            []string       // the topics given to NewConsumer, which are never dropped
	Pattern, Exclude *regexp.Regexp // each may be nil
	Coordination     string         // the coordination topic, which never matches

	WatchInterval time.Duration
	RetryPeriod   time.Duration // the longest time between two refreshes while a topic has an error
}

// Set is the topics of one consumer. It is safe for concurrent use.
type Set struct {
	config   Config
	topicSet atomic.Pointer[topicSet] // replaced under the group lock
	pattern  *topicPattern            // nil without Config.Pattern
	outdated atomic.Bool              // see ForgetCluster

	mu                sync.Mutex // taken after the group lock
	metadata          map[string]kafka.Topic
	initialPartitions map[string]int32 // partition counts when the group first ran
}

// New returns a Set that has no metadata yet.
func New(config Config) *Set {
	c := &Set{config: config, metadata: map[string]kafka.Topic{}, initialPartitions: map[string]int32{}}
	c.topicSet.Store(newTopicSet(slices.Clone(config.Names), nil))
	if config.Pattern != nil {
		c.pattern = &topicPattern{
			regexp: config.Pattern, exclude: config.Exclude, explicit: c.Names(), coordination: config.Coordination, outdated: make(chan struct{}, 1),
		}
	}
	return c
}

// Load adds the matches of the pattern to a new Set, and gets the metadata of its topics.
func (c *Set) Load(ctx context.Context) error {
	matched, err := c.matchingTopics(ctx)
	if err != nil {
		return err
	}
	c.topicSet.Store(newTopicSet(slices.Concat(c.Names(), matched), nil))
	c.metadata, err = c.config.Client.Topics(ctx, c.Names()...)
	return err
}

// ReportLoaded reports the topics that Load found missing or failing. It returns true if the metadata
// should be requested again at once.
func (c *Set) ReportLoaded() (refresh bool) {
	for _, name := range c.Names() {
		switch known := c.Topic(name); {
		case known.Err != nil && !errors.Is(known.Err, kafka.ErrUnknownTopic):
			c.reportTopicError(name, known.Err)
			refresh = true
		case len(known.Partitions) == 0:
			c.reportMissingTopic(name)
		}
	}
	return refresh
}

// topicSet is an immutable list of a consumer's topics.
type topicSet struct {
	names []string
	// subscribed is true for names, and false for dropped topics whose claims may still be draining.
	subscribed map[string]bool
}

func newTopicSet(names, dropped []string) *topicSet {
	s := &topicSet{names: names, subscribed: map[string]bool{}}
	for _, name := range dropped {
		s.subscribed[name] = false
	}
	for _, name := range names {
		s.subscribed[name] = true
	}
	return s
}

func (s *topicSet) tracks(topic string) bool {
	_, ok := s.subscribed[topic]
	return ok
}

// Names returns the subscribed topics. The caller must not modify the result. It takes no lock.
func (c *Set) Names() []string { return c.topicSet.Load().names }

// Subscribes reports whether the topic is among Names. It takes no lock.
func (c *Set) Subscribes(topic string) bool { return c.topicSet.Load().subscribed[topic] }

// Tracks reports whether the topic is subscribed or was dropped recently. It takes no lock.
func (c *Set) Tracks(topic string) bool { return c.topicSet.Load().tracks(topic) }

// Topic returns the latest metadata of a topic, or the zero value if there is none.
func (c *Set) Topic(name string) kafka.Topic {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.metadata[name]
}

// Metadata returns a copy of the latest metadata, by topic.
func (c *Set) Metadata() map[string]kafka.Topic {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.metadata)
}

// MayInclude reports whether the Set has metadata for a topic, or would subscribe to it if it existed.
func (c *Set) MayInclude(topic string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, known := c.metadata[topic]
	return known || c.pattern.matches(topic)
}

// IfCurrent calls f and returns its result, unless the topic has another ID by now. A re-creation is
// then reported to the Host only after f has returned. f must not call the Set.
func (c *Set) IfCurrent(topic string, id lease.TopicID, f func() bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return id.Same(c.metadata[topic].ID) && f()
}

// ApplyMetadata handles topics that were created, grown, deleted or re-created. It reports whether
// the metadata covered every topic.
func (c *Set) ApplyMetadata(topics map[string]kafka.Topic) (all bool) {
	if c.Outdated() { // its topics would look re-created
		return false
	}
	changed := false
	all = true
	var recreated []string
	c.mu.Lock()
	for name, now := range topics {
		if now.Err != nil && !errors.Is(now.Err, kafka.ErrUnknownTopic) {
			all = false // keep what was known
			c.reportTopicError(name, now.Err)
			continue
		}
		c.config.Reporter.Clear(topicErrorKey + name)
		was, asked := c.metadata[name]
		if asked && len(was.Partitions) != len(now.Partitions) {
			changed = true
			c.emitTopicChange(name, len(was.Partitions), len(now.Partitions))
		} else if asked && len(now.Partitions) == 0 {
			c.reportMissingTopic(name)
		}
		if fetch.Recreated(was, now) {
			recreated = append(recreated, name)
			c.initialPartitions[name] = 0
		}
		if now.ID == [16]byte{} {
			now.ID = was.ID // deleted: keep the ID to detect a re-creation
		}
		c.metadata[name] = now
	}
	c.mu.Unlock()
	if changed || recreated != nil {
		c.config.Host.Update(func(g Group) {
			if g.Consuming() {
				g.Changed()
			}
		})
	}
	for _, name := range recreated {
		c.config.Reporter.Emit(logrus.WarnLevel, topicChanged(name, "topic "+name+" was re-created; its partitions start over"))
		c.config.Host.Recreated(name)
	}
	c.config.Host.Refreshed()
	return all
}

func topicChanged(topic, text string) event.Event {
	return event.Event{Kind: event.TopicChanged, Topic: topic, Partition: lease.WholeTopic, Text: text}
}

// emitTopicChange reports a topic that was created, grown or deleted.
func (c *Set) emitTopicChange(name string, was, now int) {
	if now == 0 {
		c.reportMissingTopic(name)
		return
	}
	c.config.Reporter.Clear(missing + name)
	text := fmt.Sprintf("topic %s has %d partitions now (previously %d)", name, now, was)
	if was == 0 {
		text = fmt.Sprintf("topic %s now exists, with %d partitions", name, now)
	}
	c.config.Reporter.Emit(logrus.InfoLevel, topicChanged(name, text))
}

// The prefixes of problem keys, which the topic's name follows.
const (
	missing       = "topic "
	topicErrorKey = "metadata of "
)

// reportMissingTopic warns that a topic does not exist, at once and then every minute.
func (c *Set) reportMissingTopic(name string) {
	if c.pattern.matches(name) { // it is dropped instead
		clock.Notify(c.pattern.outdated)
		return
	}
	c.config.Reporter.Remind(missing+name, topicChanged(name, fmt.Sprintf("topic %s does not exist; checking again every %v", name, c.config.WatchInterval)))
}

// reportTopicError reports an error in a topic's metadata, usually a missing ACL.
func (c *Set) reportTopicError(topic string, err error) {
	if !kafka.Retriable(err) || c.config.Persists(topicErrorKey+topic) {
		c.config.Host.Fail(topic, err)
	}
	e := event.Failure(time.Now(), "cannot get metadata for topic "+topic, err)
	e.Topic, e.Partition, e.Client = topic, lease.WholeTopic, c.config.ClientID
	c.config.Reporter.Report(topicErrorKey+topic, c.config.RetryPeriod, e)
}

// ClearTopicProblems clears the problems of all topics but the watched ones.
func (c *Set) ClearTopicProblems(watched []string) {
	set := newTopicSet(watched, nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.metadata {
		if !set.tracks(name) {
			c.config.Reporter.Clear(missing + name)
			c.config.Reporter.Clear(topicErrorKey + name)
		}
	}
}
