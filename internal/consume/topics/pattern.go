package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/consume/fetch"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// topicPattern implements ConsumerOptions.TopicPattern. A nil one matches nothing.
type topicPattern struct {
	regexp       *regexp.Regexp
	exclude      *regexp.Regexp // may be nil
	explicit     []string       // see Config.Names
	coordination string
	deadLetters  string        // guarded by the group lock
	outdated     chan struct{} // wakes WatchPattern
	interval     time.Duration // between listings, which grows with the cluster; owned by WatchPattern
}

// Brokers flag only some of their own topics as internal, so the conventional prefix is excluded too.
func (p *topicPattern) matches(topic string) bool {
	return p != nil && !strings.HasPrefix(topic, "__") && topic != p.coordination &&
		p.regexp.MatchString(topic) && (p.exclude == nil || !p.exclude.MatchString(topic)) && !slices.Contains(p.explicit, topic)
}

// Matches reports whether a topic belongs to the consumer because of the pattern alone.
func (c *Set) Matches(topic string) bool { return c.pattern.matches(topic) }

// matchingTopics lists the cluster's topics that match the pattern, in order.
func (c *Set) matchingTopics(ctx context.Context) ([]string, error) {
	if c.pattern == nil {
		return nil, nil
	}
	names, partitions, err := c.config.Client.ListTopics(ctx)
	if err == nil {
		c.pattern.interval = fetch.ScaledInterval(c.config.WatchInterval, partitions)
	}
	return slices.DeleteFunc(names, func(name string) bool { return !c.pattern.matches(name) }), err
}

// matched returns the subscribed topics that were not given to NewConsumer, in order.
func (c *Set) matched() []string { return c.Names()[len(c.pattern.explicit):] }

// unavailable reports whether the consumer must leave a matching topic alone.
func (c *Set) unavailable(g Group, topic string) bool {
	return topic == c.pattern.deadLetters || g.Taken(topic)
}

// setMatched replaces the matched topics and reports whether that changed the subscription.
func (c *Set) setMatched(g Group, matched []string) (changed bool) {
	before := c.Names()
	matched = slices.DeleteFunc(slices.Sorted(slices.Values(matched)), func(name string) bool { return c.unavailable(g, name) })
	set := newTopicSet(slices.Concat(c.pattern.explicit, matched), slices.Concat(before, g.Claimed()))
	c.topicSet.Store(set)
	return !slices.Equal(before, set.names)
}

// DropTaken removes the matches of a new Set that other consumers have. The caller holds the group
// lock until it has registered the consumer.
func (c *Set) DropTaken(g Group) {
	if c.pattern != nil {
		c.setMatched(g, c.matched())
		c.config.Reporter.Log(logrus.InfoLevel, fmt.Sprintf("TopicPattern %#q matches %d topics", c.pattern.regexp, len(c.matched())))
	}
}

// ExcludeDeadLetters stops the pattern from matching Run's dead-letter topic. When it returns, any
// claim of that topic has stopped delivering.
func (c *Set) ExcludeDeadLetters(topic string) {
	if !c.pattern.matches(topic) {
		return
	}
	c.config.Host.Update(func(g Group) {
		c.pattern.deadLetters = topic
		if c.setMatched(g, c.matched()) {
			g.Changed()
		}
	})
}

// FollowPeer lists the topics early if another member has found a new match. Otherwise that member
// would own the whole topic until the next listing. The caller holds the group lock.
func (c *Set) FollowPeer(g Group, peer *lease.Instance) {
	if c.pattern == nil || peer == nil {
		return
	}
	set := c.topicSet.Load()
	for _, interest := range peer.Interests {
		for _, t := range interest.Topics {
			if t.Partitions > 0 && !set.tracks(t.Topic) && c.pattern.matches(t.Topic) && !c.unavailable(g, t.Topic) {
				clock.Notify(c.pattern.outdated)
				return
			}
		}
	}
}

// WatchPattern keeps the matched topics up to date until ctx ends, and returns at once without a
// pattern. It is separate from the fetcher's metadata refresh, which runs many times a second during
// a failover, because listing all topics is costly.
func (c *Set) WatchPattern(ctx context.Context) {
	if c.pattern == nil {
		return
	}
	const problem = "topic list"
	limit := c.config.Client.RequestTimeout()
	pause := min(c.config.WatchInterval/2, time.Second) // the least time between two listings
	timer := time.NewTimer(c.pattern.interval)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-c.pattern.outdated:
		}
		began := time.Now()
		report := func(err error) {
			c.config.Reporter.Report(problem, limit+pause, event.Failure(began, "cannot list the topics for TopicPattern", err))
		}
		attempt, cancel := context.WithTimeout(kafka.OnDelay(ctx, report), limit)
		err := c.refreshMatches(attempt)
		cancel()
		timer.Reset(c.pattern.interval - time.Since(began))
		if err == nil {
			c.config.Reporter.Clear(problem)
		} else if ctx.Err() == nil {
			report(err)
			clock.Notify(c.pattern.outdated)
		}
		clock.Sleep(ctx, pause)
	}
}

// refreshMatches subscribes to new matches and drops deleted ones. A broker's list can be stale, so
// each difference is confirmed by requesting that topic's metadata.
func (c *Set) refreshMatches(ctx context.Context) error {
	listed, err := c.matchingTopics(ctx)
	if err != nil {
		return err
	}
	var differing []string
	c.config.Host.Update(func(g Group) {
		differing = slices.DeleteFunc(slices.Concat(listed, c.matched()), func(name string) bool {
			_, found := slices.BinarySearch(listed, name)
			return found == c.Subscribes(name) || c.unavailable(g, name)
		})
	})
	var topics map[string]kafka.Topic
	if len(differing) > 0 {
		if topics, err = c.config.Client.Topics(ctx, differing...); err != nil {
			return err
		}
	}
	added, gone := map[string]kafka.Topic{}, map[string]error{}
	for name, t := range topics {
		switch subscribed := c.Subscribes(name); {
		case !subscribed && t.Err == nil:
			added[name] = t
		case subscribed && (errors.Is(t.Err, kafka.ErrUnknownTopic) || kafka.Unauthorized(t.Err)):
			gone[name] = t.Err
		}
	}
	if len(added) > 0 {
		c.ApplyMetadata(added)
	}
	c.config.Host.Update(func(g Group) { c.changeMatches(g, slices.Sorted(maps.Keys(added)), gone) })
	c.forgetDropped()
	return nil
}

// changeMatches applies and reports the result of a listing.
func (c *Set) changeMatches(g Group, added []string, gone map[string]error) {
	matched := slices.DeleteFunc(slices.Concat(c.matched(), added), func(name string) bool { return gone[name] != nil })
	if !g.Consuming() || !c.setMatched(g, matched) {
		return
	}
	emit := func(level logrus.Level, topic, text string) { c.config.Reporter.Emit(level, topicChanged(topic, text)) }
	for _, name := range added {
		if c.Subscribes(name) {
			emit(logrus.InfoLevel, name, "subscribed to topic "+name+", which matches TopicPattern")
		}
	}
	for name, err := range gone {
		if kafka.Unauthorized(err) { // Kafka does not say whether it still exists
			emit(logrus.WarnLevel, name, "unsubscribed from topic "+name+": "+err.Error())
		} else {
			emit(logrus.InfoLevel, name, "unsubscribed from topic "+name+", which was deleted")
		}
	}
	g.Changed()
}

// forgetDropped clears the problems of dropped topics. It keeps their metadata until their claims
// have ended, so that a re-creation in that time is noticed.
func (c *Set) forgetDropped() {
	set := c.topicSet.Load()
	c.ClearTopicProblems(set.names)
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.metadata, func(name string, _ kafka.Topic) bool { return !set.tracks(name) })
	maps.DeleteFunc(c.initialPartitions, func(name string, _ int32) bool { return !set.subscribed[name] })
}

// ranBefore reports whether the group already follows this subscription. A match that the group does
// not know is then a new topic, although it existed when this consumer started.
func (p *topicPattern) ranBefore(w *lease.World, self lease.InstanceID) bool {
	seen := map[string]bool{}
	ours := func(topic string) bool {
		first := !seen[topic]
		seen[topic] = true
		return first && (slices.Contains(p.explicit, topic) || p.matches(topic))
	}
	for in := range w.Instances() {
		for _, interest := range in.Interests {
			unmatched := len(interest.Topics) == 0 // only a pattern can subscribe to nothing
			if in.ID != self && (unmatched || slices.ContainsFunc(interest.Topics, func(t lease.TopicInterest) bool { return ours(t.Topic) })) {
				return true
			}
		}
	}
	for key, progress := range w.AllProgress() {
		if progress.Client != "" && ours(key.Topic) {
			return true
		}
	}
	return false
}
