package marshal

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/consume/topics"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Topics returns the topics that the consumer subscribes to: those given to NewConsumer, followed
// by those that currently match TopicPattern. It does not block.
func (c *Consumer) Topics() []string {
	c.mustBeReal()
	return slices.Clone(c.topicSet.Names())
}

// Topics returns the sorted names of the cluster's topics, except Kafka's internal topics and the
// coordination topic. It returns nil if the Marshaler is terminated, or the request fails or takes
// over 10 s. A failure is logged.
func (m *Marshaler) Topics() []string {
	m.mustBeReal()
	ctx, cancel := context.WithTimeout(m.ctx, callLimit)
	defer cancel()
	if m.Terminated() {
		return nil
	}
	names, err := m.cluster.client.TopicNames(ctx)
	if err != nil && m.ctx.Err() == nil {
		m.emit(logrus.WarnLevel, Event{Kind: Trouble, Err: err, Text: fmt.Sprintf("cannot list topics: %v", err)})
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == m.cluster.settings.topic })
}

func (c *Consumer) newTopicSet(names []string) *topics.Set {
	return topics.New(topics.Config{
		Client: c.m.cluster.client, Host: topicHost{c}, Reporter: c.reporter(), ClientID: c.m.clientID,
		Persists: func(key string) bool { return c.health.Persists(key, time.Now()) },
		Names:    names, Pattern: c.options.TopicPattern, Exclude: c.options.ExcludePattern, Coordination: c.m.cluster.settings.topic,
		WatchInterval: c.options.WatchInterval, RetryPeriod: callLimit + c.options.RetryBackoffMax,
	})
}

// watchTopics follows TopicPattern. After a move, it first loads the topics as NewConsumer does.
func (c *Consumer) watchTopics(ctx context.Context) {
	if c.topicSet.Outdated() && c.m.group.EnsureLive(ctx) == nil {
		c.topicSet.Reload(ctx, func(ctx context.Context, set *topics.Set) error {
			if err := set.Load(ctx); err != nil || !c.readsNewFromStart() {
				return err
			}
			return set.CountInitialPartitions(ctx, c.store)
		})
	}
	c.topicSet.WatchPattern(ctx)
}

// topicHost is the topics.Host of a Consumer, and its topics.Group while the group's lock is held.
type topicHost struct{ c *Consumer }

func (h topicHost) Update(f func(topics.Group)) {
	h.c.m.group.mu.Lock()
	defer h.c.m.group.mu.Unlock()
	f(h)
}

func (h topicHost) Recreated(topic string) {
	h.c.m.group.mu.Lock()
	defer h.c.m.group.mu.Unlock()
	for _, cl := range slices.Collect(maps.Keys(h.c.byTopic[topic])) {
		if cl.restart(fmt.Errorf("%w: topic %s was re-created", ErrClaimLost, topic)) {
			h.c.drop(cl.key)
		}
	}
}

func (h topicHost) Refreshed() { h.c.starter.Wake() }

func (h topicHost) Fail(topic string, err error) {
	d := h.c.dispatcher
	d.mu.Lock()
	defer d.mu.Unlock()
	d.problem(lease.Key{Topic: topic, Partition: lease.WholeTopic}, -1, err)
}

func (h topicHost) World() (*lease.World, lease.InstanceID) {
	m := h.c.m
	if !m.group.Live() {
		return nil, m.instance
	}
	return m.group.Log().World(), m.instance
}

func (h topicHost) Consuming() bool { return h.c.phase == consuming }

func (h topicHost) Taken(topic string) bool {
	return slices.ContainsFunc(h.c.m.consumers, func(o *Consumer) bool { return o != h.c && o.occupies(topic) })
}

func (h topicHost) Claimed() (names []string) {
	for cl := range h.c.claims {
		names = append(names, cl.key.Topic)
	}
	return names
}

func (h topicHost) Changed() {
	h.c.takeKeptClaims()
	h.c.m.updateSubscriptions()
}

// topicsToRefresh returns the watched topics and the known metadata. It clears the problems of
// topics that are no longer watched.
func (c *Consumer) topicsToRefresh() ([]string, map[string]kafka.Topic) {
	names := c.watched()
	c.topicSet.ClearTopicProblems(names)
	return names, c.topicSet.Metadata()
}

// readsNewFromStart reports whether partitions created after the group first ran are an exception
// to StartOffset.
func (c *Consumer) readsNewFromStart() bool {
	return c.options.StartOffset == StartLatest || c.options.TopicPattern != nil && c.options.StartOffset != StartEarliest
}

// topicClaims tracks the topics that a consumer has claimed whole.
type topicClaims struct {
	mu      sync.Mutex
	held    map[string]bool
	channel chan map[string]bool // capacity 1; sent to under mu only, so a send never blocks
	closed  bool                 // the consumer has terminated, and held is its last map
}

func newTopicClaims() *topicClaims {
	return &topicClaims{held: map[string]bool{}, channel: make(chan map[string]bool, 1)}
}

// set updates the claimed topics. A change replaces an unread map in the channel.
func (t *topicClaims) set(held map[string]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if maps.Equal(t.held, held) {
		return
	}
	t.held = held
	select {
	case <-t.channel:
	default:
	}
	t.channel <- maps.Clone(held)
}

// get returns the claimed topics. It checks the lease itself, because after a freeze the application can
// run before the loop has called set. It does so under mu, or it could pair a new lease with an old map.
func (t *topicClaims) get(leaseValid func() bool) map[string]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && !leaseValid() {
		return map[string]bool{}
	}
	return maps.Clone(t.held)
}

func (t *topicClaims) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	close(t.channel)
}

// publishTopicClaims brings TopicClaims up to date if claims have changed. That visits all of them, so it is not
// done for each change. The caller holds the group's lock.
func (m *Marshaler) publishTopicClaims() {
	if m.topicClaimsStale {
		m.topicClaimsStale = false
		for _, c := range m.consumers {
			c.publishTopicClaims()
		}
	}
}

// publishTopicClaims lists the topics that no other member can own now. After Terminate(false) the kept
// topics stay listed. The caller holds the group's lock.
func (c *Consumer) publishTopicClaims() {
	if !c.options.ClaimEntireTopic || c.phase == keeping {
		return
	}
	held := map[string]bool{}
	if c.m.leaseValid() {
		for cl := range c.claims {
			if cl.key.Partition == lease.WholeTopic && !cl.awaitsRelease() {
				held[cl.key.Topic] = true
			}
		}
	}
	c.topicClaims.set(held)
}

// TopicClaims returns a channel that receives the full set of claimed topics whenever it changes. It
// carries nothing without ClaimEntireTopic. Every value in a map is true, and a new map replaces one
// that was not received.
//
// A topic is listed only while the lease is valid, and in a handover only until its drain ends. So a worker
// stops listing a topic before another can start. If the lease is confirmed again before another worker has
// taken over, the topic returns.
//
// A process can freeze after it has received a map, or while one waits in the channel. So check
// [Consumer.GetCurrentTopicClaims] before each piece of work, and fence writes with [Claim.Token]. "Leader and
// standby" in docs/recipes.md runs a job on the topic's owner.
//
// Every call returns the same channel, which is closed when the consumer has terminated. The last
// map is empty after Terminate(true) or Close, and lists the kept topics after Terminate(false) if the
// lease is then valid.
//
// This name is kept from the original Marshal. It is still the way to watch the set of claimed topics.
// To run code when a claim starts or ends, use [ClaimHooks].
func (c *Consumer) TopicClaims() <-chan map[string]bool {
	c.mustBeReal()
	return c.topicClaims.channel
}

// GetCurrentTopicClaims returns the topics that [Consumer.TopicClaims] lists. It checks the lease at the
// call, so the map is empty if that has expired, even just after the process was frozen. After Terminate it
// returns the channel's last map. It does not block. It returns an error without ClaimEntireTopic.
//
// The lease can expire while the caller acts on the result, so fence writes with [Claim.Token].
//
// This name is kept from the original Marshal. It is still the way to get the set of claimed topics.
func (c *Consumer) GetCurrentTopicClaims() (map[string]bool, error) {
	must(c != nil, zeroConsumer)
	if !c.options.ClaimEntireTopic {
		return nil, errors.New("marshal: GetCurrentTopicClaims requires ClaimEntireTopic")
	}
	return c.topicClaims.get(c.m.leaseValid), nil
}

// mixedWith returns the topics on which a member and this consumer disagree about ClaimEntireTopic.
// One of the two may get nothing of them. The caller holds the group's lock.
func (c *Consumer) mixedWith(i *lease.Instance) (topics []string) {
	if c.phase != consuming || i == nil || i.Status != lease.Alive {
		return nil
	}
	for _, interest := range i.Interests {
		if interest.Whole == c.options.ClaimEntireTopic {
			continue
		}
		for _, t := range interest.Topics {
			if c.topicSet.Subscribes(t.Topic) {
				topics = append(topics, t.Topic)
			}
		}
	}
	return topics
}

// mixtures returns the errors that Healthy reports for such topics.
func (c *Consumer) mixtures() (errs []error) {
	first := map[string]string{} // a member's name, by topic
	c.m.group.mu.Lock()
	if c.m.group.Live() {
		for i := range c.m.group.Log().World().Instances() {
			for _, topic := range c.mixedWith(i) {
				if _, seen := first[topic]; !seen {
					first[topic] = i.Name()
				}
			}
		}
	}
	c.m.group.mu.Unlock()
	for _, topic := range slices.Sorted(maps.Keys(first)) {
		errs = append(errs, errors.New("marshal: "+mixture(topic, first[topic])))
	}
	return errs
}
