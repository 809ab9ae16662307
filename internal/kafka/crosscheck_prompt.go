package kafka

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// hedgeAfter is how long a witness has, besides the time to connect, before the next one is asked too.
	hedgeAfter = 100 * time.Millisecond
	// reuseCheck is how long the result of ConfirmLeadersPromptly stands. Fencing a broker takes longer.
	reuseCheck = time.Second
)

// promptCheck is the latest result of ConfirmLeadersPromptly.
type promptCheck struct {
	at        time.Time
	topics    map[string]bool
	witnessed bool
}

// ConfirmLeadersPromptly is ConfirmLeaders for a query that a person waits for, or that is often repeated. It does
// not wait for a silent broker, and reports false if no other has confirmed or corrected the home's view. It
// leaves out the topics that are not cached, because their leaders will come from the home.
func (c *Client) ConfirmLeadersPromptly(ctx context.Context, topics ...string) (witnessed bool) {
	topics = slices.Sorted(maps.Keys(c.cachedView(topics).topics))
	c.mu.Lock()
	last := c.promptCheck
	recent := time.Since(last.at) < reuseCheck && !slices.ContainsFunc(topics, func(t string) bool { return !last.topics[t] })
	c.mu.Unlock()
	if recent {
		return last.witnessed
	}
	wait, cancel := withHalfTheTime(ctx)
	defer cancel()
	select {
	case shared := <-c.promptChecks.DoChan(strings.Join(topics, ","), func() (any, error) { return c.checkPromptly(ctx, topics), nil }):
		return shared.Val.(bool)
	case <-wait.Done():
		return false
	}
}

// checkPromptly runs one check for ConfirmLeadersPromptly, and keeps its result.
func (c *Client) checkPromptly(ctx context.Context, topics []string) (witnessed bool) {
	checking, cancel := withHalfTheTime(ctx)
	defer cancel()
	outdated, witnessed := c.crossCheck(checking, topics, false)
	if outdated {
		_, _ = c.Topics(ctx, topics...) // as in ConfirmLeaders
	}
	if ctx.Err() != nil {
		return witnessed
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.promptCheck.at) >= reuseCheck {
		c.promptCheck = promptCheck{at: time.Now(), topics: map[string]bool{}, witnessed: true}
	}
	c.promptCheck.witnessed = c.promptCheck.witnessed && witnessed
	for _, t := range topics {
		c.promptCheck.topics[t] = true
	}
	return witnessed
}

// views yields the views of some brokers as they arrive. It asks one at a time, and the next one too if that
// is overdue. It waits for overdue ones only while patient returns true. Requests go on in the background,
// so that a silent broker is known to be failing the next time.
func (c *Client) views(ctx context.Context, addrs, topics []string, patient func() bool) iter.Seq[view] {
	type answer struct {
		view
		ok bool
	}
	topics = slices.Clone(topics)
	return func(yield func(view) bool) {
		answers := make(chan answer, len(addrs))
		for asked, answered := 0, 0; answered < len(addrs); {
			if asked < len(addrs) {
				addr := addrs[asked]
				asked++
				c.background(func() {
					ctx, done := c.Hold(context.WithoutCancel(ctx))
					defer done()
					v, ok := c.viewAt(ctx, addr, topics)
					answers <- answer{v, ok}
				})
			}
			var overdue <-chan time.Time
			if asked < len(addrs) || !patient() {
				overdue = time.After(hedgeAfter + 2*c.SlowestDial())
			}
			select {
			case a := <-answers:
				answered++
				if a.ok && !yield(a.view) {
					return
				}
			case <-overdue:
				if asked == len(addrs) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}
