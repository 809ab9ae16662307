package kafka

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// beforeSeeds is how many brokers are tried before the seeds and the last broker that answered, even if
// those have failed. The list of brokers can be long and out of date.
const beforeSeeds = 3

// candidates returns the pools of all known brokers and seeds, the most promising first.
func (c *Client) candidates() []*pool {
	c.mu.Lock()
	brokers, seeds := slices.Collect(maps.Values(c.brokers)), slices.Clone(c.seeds)
	homeAddr, avoided := c.homeAddr, c.avoided
	c.mu.Unlock()
	for _, addrs := range [][]string{brokers, seeds} {
		rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	}
	var pools []*pool
	rank := map[string]reachability{}
	for _, addr := range slices.Concat([]string{homeAddr}, brokers, seeds) {
		if _, seen := rank[addr]; !seen && addr != "" {
			p := c.pool(addr)
			pools, rank[addr] = append(pools, p), p.reachability()
		}
	}
	rank[avoided] = max(rank[avoided], failing)
	slices.SortStableFunc(pools, func(a, b *pool) int { return cmp.Compare(rank[a.addr], rank[b.addr]) })
	tier := func(p *pool) int {
		if p.addr == homeAddr || slices.Contains(seeds, p.addr) {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(pools[min(beforeSeeds, len(pools)):], func(a, b *pool) int { return tier(a) - tier(b) })
	return pools
}

// refreshRoutes looks up all known leaders and coordinators again in the background, unless it did
// so a moment ago.
func (c *Client) refreshRoutes() {
	if !c.refreshing.CompareAndSwap(false, true) {
		return
	}
	c.background(func() {
		defer c.refreshing.Store(false)
		if len(c.candidates()) == 1 {
			return // there is no other broker to ask
		}
		ctx, release := c.Hold(c.ctx)
		defer release()
		ctx, cancel := context.WithTimeout(ctx, c.RequestTimeout())
		defer cancel()
		c.mu.Lock()
		topics, keys := slices.Collect(maps.Keys(c.topics)), slices.Collect(maps.Keys(c.coordinators))
		c.mu.Unlock()
		// Errors leave the routes as they are, and the overdue operation reports its own delay.
		_, _ = c.Topics(ctx, topics...)
		for _, key := range keys {
			c.forgetCoordinator(key)
			_, _ = c.coordinator(ctx, key)
		}
		clock.Sleep(ctx, IOLimit/4+rand.N(IOLimit/4))
	})
}

// leaderMoved reports whether a partition is known to have a leader that is not at addr.
func (c *Client) leaderMoved(tp topicPartition, addr string) bool {
	p, _ := c.Leader(tp.topic, tp.partition)
	current, known := c.address(p.Leader)
	return known && current != addr
}

// watchLeaders returns a function that reports whether a broker has left addr, or has lost a
// partition that it leads now.
func (c *Client) watchLeaders(broker int32, addr string) func() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	var led []topicPartition
	for name, t := range c.topics {
		for i, p := range t.Partitions {
			if p.Leader == broker {
				led = append(led, topicPartition{name, int32(i)})
			}
		}
	}
	return func() bool {
		current, _ := c.address(broker)
		return current != addr || slices.ContainsFunc(led, func(tp topicPartition) bool { return c.leaderMoved(tp, addr) })
	}
}

// watchCoordinators returns a function that reports whether the broker at addr has left the
// cluster, or has lost a group or transactional ID that it coordinates now.
func (c *Client) watchCoordinators(addr string) func() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	var keys []coordinatorKey
	for key, at := range c.coordinators {
		if at == addr {
			keys = append(keys, key)
		}
	}
	listed := func() bool { return slices.Contains(slices.Collect(maps.Values(c.brokers)), addr) }
	wasListed := listed()
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return wasListed && !listed() || slices.ContainsFunc(keys, func(key coordinatorKey) bool {
			at, known := c.coordinators[key]
			return at != addr && (known || !c.refreshing.Load()) // a refresh forgets it for a moment
		})
	}
}

// expireIdle closes connections that have been idle for maxIdle, also to brokers no longer in use.
func (c *Client) expireIdle() {
	c.mu.Lock()
	pools := slices.Collect(maps.Values(c.pools))
	c.mu.Unlock()
	for _, p := range pools {
		p.expire(time.Now().Add(-maxIdle))
	}
}
