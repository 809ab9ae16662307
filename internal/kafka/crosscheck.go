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

// maxCrossChecked is the most brokers that one cross-check tries: two to compare, a third to
// decide between them, and a spare.
const maxCrossChecked = 4

// CrossCheck asks a second broker about the cluster and some topics. If the home broker is behind, later
// metadata requests go to one that is not. CrossCheck reports whether the cached metadata of the topics
// is outdated, in which case the caller should call Topics.
//
// It usually takes one request. It returns false if too few brokers respond in time, and uses at most
// half of the time that ctx has left.
func (c *Client) CrossCheck(ctx context.Context, topics ...string) (outdated bool) {
	ctx, done := c.Hold(OnDelay(ctx, func(error) {})) // the caller does not depend on these brokers
	defer done()
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	cached := c.cachedView(topics)
	var views []view
	for _, addr := range c.brokersToCompare(cached) {
		v, ok := c.viewAt(ctx, addr, topics)
		if !ok {
			continue
		}
		// A bootstrap address that is not listed can lead to the very broker that has just responded.
		if len(views) == 0 && cached.lists(cached.addr) && v.equal(cached) {
			c.keepWitness(addr)
			return false
		}
		views = append(views, v)
		if current, decided := mostCurrent(views); decided {
			c.follow(current, views)
			return !current.sameTopics(c.cachedView(topics))
		}
	}
	return false
}

// lookups counts the recent metadata requests.
type lookups struct {
	since time.Time
	count int
}

// add counts a request. It reports true, and starts over, if three have been spread over one to four seconds.
func (l *lookups) add(now time.Time) (repeated bool) {
	if now.Sub(l.since) > 2*IOLimit {
		*l = lookups{since: now}
	}
	l.count++
	repeated = l.count >= 3 && now.Sub(l.since) >= IOLimit/2
	if repeated {
		*l = lookups{}
	}
	return repeated
}

// crossCheckIfRepeated starts a cross-check in the background if callers keep asking for metadata. They do
// that when its routes fail, and a broker that is cut off would give them the same routes for ever.
func (c *Client) crossCheckIfRepeated(topics []string) {
	c.mu.Lock()
	repeated := c.lookups.add(time.Now())
	c.mu.Unlock()
	if repeated && c.crossChecking.CompareAndSwap(false, true) {
		topics = slices.Clone(topics)
		c.background(func() {
			defer c.crossChecking.Store(false)
			c.CrossCheck(c.ctx, topics...)
		})
	}
}

// cachedView returns the cached metadata as the view of the home broker.
func (c *Client) cachedView(topics []string) view {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := view{addr: c.home, brokers: maps.Clone(c.brokers), topics: map[string]Topic{}}
	for _, name := range topics {
		if t, ok := c.topics[name]; ok {
			t.Partitions = slices.Clone(t.Partitions)
			v.topics[name] = t
		}
	}
	return v
}

// brokersToCompare returns the addresses to ask, in order: another broker, the home broker, and further ones.
// It starts with the same broker each time, so that a healthy cluster costs only one more connection.
func (c *Client) brokersToCompare(cached view) []string {
	c.mu.Lock()
	witness := c.witness
	c.mu.Unlock()
	var addrs []string
	for _, p := range c.candidates() {
		switch {
		case p.addr == cached.addr || !cached.lists(p.addr):
		case p.addr == witness && p.reachability() == connected:
			addrs = slices.Insert(addrs, 0, p.addr)
		default:
			addrs = append(addrs, p.addr)
		}
	}
	if len(addrs) > 0 && cached.lists(cached.addr) {
		addrs = slices.Insert(addrs, 1, cached.addr)
	}
	if len(addrs) < 2 {
		return nil
	}
	return addrs[:min(len(addrs), maxCrossChecked)]
}

// viewAt asks one broker for its view, and reports whether it has responded.
func (c *Client) viewAt(ctx context.Context, addr string, topics []string) (view, bool) {
	p := c.pool(addr)
	if n := p.tryAcquire(ctx, need{}); n != nil {
		p.release(n)
	} else if p.reachability() >= failing {
		// The client may be unable to reach this broker at all, so no caller waits for it twice.
		p.dialAhead(1)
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

func (c *Client) keepWitness(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.witness = addr
}

// follow directs metadata requests to a broker that has the current view, and away from those that do not.
func (c *Client) follow(current view, views []view) {
	c.mu.Lock()
	previous := c.home
	if !slices.ContainsFunc(views, func(v view) bool { return v.addr == previous && v.equal(current) }) {
		c.home = current.addr
	}
	c.witness = ""
	for _, v := range views {
		switch {
		case !v.equal(current):
			c.avoided = v.addr
		case v.addr != c.home:
			c.witness = v.addr
		}
	}
	if c.avoided == c.home {
		c.avoided = ""
	}
	// Topics must not ask a fenced leader whether a topic is really gone or re-created.
	c.brokers = maps.Clone(current.brokers)
	for name, t := range current.topics {
		if t.ID == [16]byte{} { // lower leader epochs are then those of a re-created topic
			c.staleSince[name] = time.Now().Add(-staleLimitWithoutID)
		}
	}
	c.mu.Unlock()
	if !current.lists(previous) {
		c.pool(previous).expire(time.Now())
	}
}
