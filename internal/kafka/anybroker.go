package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// headStart is how long the first address is tried alone. It doubles for each further address.
const headStart = 100 * time.Millisecond

// brokerSearch finds a broker for a request that any broker can serve.
type brokerSearch struct {
	client     *Client
	started    map[string]bool // by address
	tried      UnreachableError
	reportedAt time.Time
}

func (c *Client) newSearch() *brokerSearch {
	return &brokerSearch{client: c, started: map[string]bool{}, reportedAt: time.Now()}
}

// sendToAny sends a request to any broker, and retries until ctx ends or the brokers reject the client.
func (c *Client) sendToAny(ctx context.Context, msg kmsg.Request, lo, hi int16) (kmsg.Response, error) {
	c.expireIdle()
	r := &request{msg: msg, lo: lo, hi: hi}
	search := c.newSearch()
	var backoff Backoff
	for {
		n, err := search.acquire(ctx, need{})
		if err != nil {
			return nil, err
		}
		resp, err := c.roundTrip(ctx, n, r, search.acquire)
		if err == nil || !Retriable(err) && ctx.Err() == nil {
			return resp, err
		}
		c.mu.Lock()
		c.avoided = n.addr
		c.mu.Unlock()
		search.tried.add(n.addr, err)
		search.reportIfDue(ctx)
		if err := backoff.Wait(ctx); err != nil {
			return nil, search.failure(err)
		}
	}
}

// failure describes every address tried so far. cause is why the search ended, or nil.
func (s *brokerSearch) failure(cause error) error {
	err := &UnreachableError{Tried: slices.Clone(s.tried.Tried), Cause: cause}
	for _, addr := range slices.Sorted(maps.Keys(s.started)) {
		err.add(addr, noResponse(cmp.Or(cause, os.ErrDeadlineExceeded))) // keeps a more specific reason
	}
	return err
}

func (s *brokerSearch) reportIfDue(ctx context.Context) {
	if time.Since(s.reportedAt) >= IOLimit {
		s.reportedAt = time.Now()
		reportDelay(ctx, s.failure(nil))
	}
}

func (s *brokerSearch) acquire(ctx context.Context, want need) (n *conn, err error) {
	c := s.client
	pools := c.candidates()
	if n = pools[0].tryAcquire(ctx, want); n == nil {
		if n, err = s.race(ctx, pools, want); err != nil {
			return nil, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.homeAddr = n.addr
	return n, nil
}

type acquireResult struct {
	addr string
	conn *conn
	err  error
}

// race tries the pools with staggered starts, and returns the first connection. If a broker rejects
// the client, the others have IOLimit to accept it.
func (s *brokerSearch) race(ctx context.Context, pools []*pool, want need) (*conn, error) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results := make(chan acquireResult)
	failed := map[string]bool{}
	var giveUp <-chan time.Time
	next, report := time.NewTimer(0), time.Tick(checkInterval)
	defer next.Stop()
	for waiting, delay := pools, headStart; giveUp == nil || len(failed) < len(pools); {
		select {
		case <-next.C:
			if len(waiting) > 0 {
				p := waiting[0]
				waiting = waiting[1:]
				s.started[p.addr] = true
				running.Go(func() { p.acquireWithRetry(ctx, want, results) })
				next.Reset(min(delay, IOLimit/2))
				delay = min(2*delay, IOLimit)
			}
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			s.tried.add(r.addr, r.err)
			if !failed[r.addr] {
				failed[r.addr], delay = true, max(delay/2, headStart)
				next.Reset(0)
			}
			if giveUp == nil && (errors.Is(r.err, ErrAuthentication) || errors.Is(r.err, ErrUnsupportedVersion)) {
				giveUp = time.After(IOLimit)
			}
		case <-report:
			if slices.ContainsFunc(pools, func(p *pool) bool { return !failed[p.addr] && p.handshaking() }) {
				// The result of a finished dial may arrive just after the next tick.
				s.reportedAt = time.Now().Add(2*checkInterval - IOLimit)
			} else {
				s.reportIfDue(ctx)
			}
		case <-giveUp:
			return nil, s.failure(nil)
		case <-ctx.Done():
			return nil, s.failure(ctx.Err())
		}
	}
	return nil, s.failure(nil)
}

// handshaking reports whether the broker is responding to a dial. TLS and SASL take about eight
// round trips, which on a slow link is longer than IOLimit.
func (p *pool) handshaking() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.dials, func(d *pendingDial) bool { return d.d.dialled() && d.d.silence() < IOLimit })
}

// acquireWithRetry sends the result of every try, until one succeeds or ctx ends.
func (p *pool) acquireWithRetry(ctx context.Context, want need, results chan<- acquireResult) {
	for {
		r := acquireResult{addr: p.addr}
		if p.reachability() != connected {
			r.err = p.client.historyOf(p.addr).backoffErr() // the backoff that all callers share
		}
		if r.err == nil {
			r.conn, r.err = p.acquire(ctx, want)
		}
		select {
		case results <- r:
		case <-ctx.Done():
			if r.conn != nil {
				p.release(r.conn)
			}
		}
		if r.conn != nil || !clock.Sleep(ctx, dialBackoffMin) {
			return
		}
	}
}
