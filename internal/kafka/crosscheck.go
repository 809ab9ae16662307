package kafka

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A broker that has lost its controller goes on answering with what it last knew, and keeps serving the
// partitions that it led. No error reveals that. The client gets its metadata from one broker, its home,
// so it has to compare that broker's view with another's. The other view is used only if it proves to be
// the current one, because the other broker may just as well be the one that is cut off.

// maxWitnesses is the most brokers that one cross-check tries besides the home: one to compare, one to
// confirm a difference, and a spare.
const maxWitnesses = 3

// CrossCheck asks a second broker about the cluster and some topics. If the home broker is behind, later
// metadata requests go to one that is not. CrossCheck reports whether the cached metadata of the topics
// is outdated, in which case the caller should call Topics.
//
// It usually takes one request. It keeps the home if too few brokers respond in time, and uses at most
// half of the time that ctx has left.
func (c *Client) CrossCheck(ctx context.Context, topics ...string) (outdated bool) {
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	results, _ := c.merged.checks.do(ctx, c, "", topics, func(ctx context.Context, topics []string) ([]bool, error) {
		outdated, _ := c.crossCheck(ctx, topics, true)
		return slices.Repeat([]bool{outdated}, len(topics)), nil
	})
	return slices.Contains(results, true) // there are none if the time has run out
}

// crossCheck also reports whether the brokers that responded have settled the matter. Unless it is patient, it
// waits for a silent broker only if another has dissented.
func (c *Client) crossCheck(ctx context.Context, topics []string, patient bool) (outdated, witnessed bool) {
	ctx, done := c.Hold(OnDelay(ctx, func(error) {})) // the caller does not depend on these brokers
	defer done()

	// Each witness is compared with homeView. That starts as the cached metadata, which saves a request
	// if the first witness agrees.
	homeView := c.cachedView(topics)
	witnesses := c.witnesses(homeView)
	var dissenting []view // those that differ from homeView, but do not supersede it
	for v := range c.views(ctx, witnesses, topics, func() bool { return patient || len(dissenting) > 0 }) {
		// The first difference may only mean that the cache is old, so ask the home itself.
		if len(dissenting) == 0 && !v.equal(homeView) {
			fresh, responded := c.viewAt(ctx, homeView.addr, topics)
			if !responded {
				return c.cacheDiffers(v, topics), true
			}
			homeView = fresh
		}

		agrees := v.equal(homeView)
		switch {
		case agrees && !homeView.lists(homeView.addr):
			// The home is a bootstrap address, which can lead to this very witness, so that proves nothing.
			// Make the witness the home, and compare it with the next one.
			c.moveHome(v)
			homeView.addr = v.addr
		case agrees:
			c.keepWitness(v.addr, dissenting)
			return c.cacheDiffers(v, topics), true
		case v.supersedes(homeView, slices.ContainsFunc(dissenting, v.equal)):
			c.moveHome(v)
			c.disregard(homeView, v)
			return c.cacheDiffers(v, topics), true
		default:
			dissenting = append(dissenting, v)
		}
	}
	return c.cacheDiffers(homeView, topics), len(witnesses) == 0
}

// withHalfTheTime halves the time that ctx has left, so that the caller's own request can still follow a check.
func withHalfTheTime(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(deadline)/2)
}

// ConfirmLeaders cross-checks the cached leaders of some topics, and refreshes them if they are outdated.
func (c *Client) ConfirmLeaders(ctx context.Context, topics ...string) {
	if c.CrossCheck(ctx, topics...) {
		_, _ = c.Topics(ctx, topics...) // it fails only for reasons that fail the caller's next request too
	}
}

// cachedView returns the cached metadata as the view of the home broker.
func (c *Client) cachedView(topics []string) view {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := view{addr: c.homeAddr, brokers: maps.Clone(c.brokers), topics: map[string]Topic{}}
	for _, name := range topics {
		if t, ok := c.topics[name]; ok {
			t.Partitions = slices.Clone(t.Partitions)
			v.topics[name] = t
		}
	}
	return v
}

func (c *Client) cacheDiffers(v view, topics []string) bool {
	return !v.sameTopics(c.cachedView(topics))
}

// witnesses returns the listed brokers to compare with the home. It starts with the same one each time, so that
// a healthy cluster costs only one more connection.
func (c *Client) witnesses(home view) []string {
	listed := slices.Compact(slices.Sorted(maps.Values(home.brokers)))
	if len(listed) < 2 { // one broker, or a proxy for all
		return nil
	}
	c.mu.Lock()
	witness := c.witness
	c.mu.Unlock()
	var addrs []string
	for _, p := range c.candidates() {
		switch _, isListed := slices.BinarySearch(listed, p.addr); {
		case p.addr == home.addr || !isListed:
		case p.addr == witness && p.reachability() == connected:
			addrs = slices.Insert(addrs, 0, p.addr)
		default:
			addrs = append(addrs, p.addr)
		}
	}
	return addrs[:min(len(addrs), maxWitnesses)]
}

// viewAt asks one broker for its view, and reports whether it has responded.
func (c *Client) viewAt(ctx context.Context, addr string, topics []string) (view, bool) {
	p := c.pool(addr)
	if n := p.tryAcquire(ctx, need{}); n != nil {
		p.release(n)
	} else if p.reachability() >= failing {
		// The client may be unable to reach this broker at all, so no caller waits for it twice.
		p.probe()
		return view{}, false
	}
	resp, err := c.requestPromptly(ctx, p, metadataRequest(topics))
	if err != nil {
		if ctx.Err() == nil {
			p.markFailing()
		}
		return view{}, false
	}
	v := view{addr: addr, brokers: map[int32]string{}, topics: map[string]Topic{}}
	for _, b := range resp.Brokers {
		v.brokers[b.NodeID] = hostPort(b.Host, b.Port)
	}
	for name, t := range readTopics(resp) {
		if t.Err == nil {
			v.topics[name] = t
		}
	}
	return v, len(v.brokers) > 0
}

// requestPromptly sends a metadata request, and gives up once the dial or the response is well overdue.
func (c *Client) requestPromptly(ctx context.Context, p *pool, req *kmsg.MetadataRequest) (*kmsg.MetadataResponse, error) {
	dialing, cancel := context.WithTimeout(ctx, IOLimit+c.SlowestDial())
	defer cancel()
	n, err := p.acquire(dialing, need{})
	if err != nil {
		return nil, err
	}
	p.release(n)
	ctx, cancel = context.WithTimeout(ctx, 2*IOLimit+2*time.Duration(c.latestResponse.Load()))
	defer cancel()
	resp, err := c.sendTo(ctx, p.addr, &request{msg: req, lo: 4, hi: 12})
	metadata, _ := resp.(*kmsg.MetadataResponse)
	return metadata, err
}

// keepWitness notes a broker that agrees with the home, and avoids the first one that did not.
func (c *Client) keepWitness(addr string, dissenting []view) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.witness = addr
	if len(dissenting) > 0 {
		c.avoided = dissenting[0].addr
	}
}

// moveHome directs metadata requests to the broker that has reported v. It closes the idle connections to a
// former home that v does not list, which would otherwise make that the first choice again.
func (c *Client) moveHome(v view) {
	c.mu.Lock()
	former := c.homeAddr
	c.homeAddr = v.addr
	if c.avoided == v.addr {
		c.avoided = ""
	}
	c.mu.Unlock()
	if !v.lists(former) {
		c.pool(former).expire(time.Now())
	}
}

// disregard avoids an outdated broker, and makes the next call of Topics accept the current metadata. Topics
// otherwise prefers the cache, which that broker has filled, in two cases. disregard removes both:
//   - A cached leader still serves a topic that is reported as deleted, smaller or re-created. A fenced leader
//     would, so disregard replaces the list of brokers, which keeps contradictedTopics from asking it.
//   - The reported leader epochs are lower. Without a topic ID, that is how a re-created topic looks, so
//     disregard ends the time for which ignoreStaleLeaders rejects them.
func (c *Client) disregard(outdated, current view) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.avoided = outdated.addr
	c.brokers = maps.Clone(current.brokers)
	for name, t := range current.topics {
		if t.ID == [16]byte{} {
			c.staleSince[name] = time.Now().Add(-staleLimitWithoutID)
		}
	}
}
