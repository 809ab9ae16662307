package topics

import (
	"context"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/event"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// ForgetCluster marks the Set as outdated while the client moves to another cluster.
func (c *Set) ForgetCluster() { c.outdated.Store(true) }

// Outdated reports whether the Set describes another cluster, and so must not be subscribed to. It takes no lock.
func (c *Set) Outdated() bool { return c.outdated.Load() }

// Reload replaces the contents of an outdated Set with those of a new one, which load fills. It retries until
// ctx ends, and must not overlap with WatchPattern.
func (c *Set) Reload(ctx context.Context, load func(context.Context, *Set) error) {
	const problem = "reload"
	defer c.config.Reporter.Clear(problem)
	limit := c.config.Client.RequestTimeout()
	backoff := kafka.Backoff{Max: time.Second}
	for began := time.Now(); c.Outdated() && ctx.Err() == nil; {
		report := func(err error) {
			c.config.Reporter.Report(problem, limit, event.Failure(began, "cannot subscribe on the new cluster", err))
		}
		fresh := New(c.config)
		attempt, cancel := context.WithTimeout(kafka.OnDelay(ctx, report), limit)
		err := load(attempt, fresh)
		cancel()
		if err == nil {
			c.config.Host.Update(func(g Group) { c.replaceWith(g, fresh) })
		} else if ctx.Err() == nil {
			report(err)
			clock.Sleep(ctx, backoff.Next())
		}
	}
}

func (c *Set) replaceWith(g Group, fresh *Set) {
	c.ClearTopicProblems(nil)
	if c.pattern != nil {
		c.setMatched(g, fresh.matched())
	}
	c.mu.Lock()
	c.metadata, c.initialPartitions = fresh.metadata, fresh.initialPartitions
	c.mu.Unlock()
	c.outdated.Store(false)
	c.ReportLoaded()
	g.Changed()
}
