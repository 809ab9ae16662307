package fetch

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
	"github.com/kafka-marshal/marshal/internal/problems"
)

const (
	slowDial      = 200 * time.Millisecond // suggests that the brokers limit the connection rate
	maxSpareDelay = time.Minute            // before jitter
	freeIdleAfter = time.Second            // an idle connection frees its buffers
)

// spareDelay returns how long to put off a connection that no message depends on. Under a connection
// rate limit it would take the place of one that this worker or another is waiting for, so the
// delay grows with the queueing seen so far.
func spareDelay(slowestDial time.Duration) time.Duration {
	if slowestDial < slowDial {
		return 0
	}
	return min(30*slowestDial, maxSpareDelay)
}

// run maintains one of the two connections until ctx ends.
func (b *broker) run(ctx context.Context, which int) {
	var connected atomic.Bool
	ctx = kafka.OnDelay(ctx, func(reason error) {
		if connected.Load() || b.needs(which) {
			b.f.config.Metrics.FetchFailed(reason)
			b.reportDown(reason)
		}
	})
	b.backoff[which] = b.f.newBackoff()
	for conn := b.connect(ctx, which); conn != nil; conn = b.connect(ctx, which) {
		connected.Store(true)
		err := b.use(ctx, which, conn)
		connected.Store(false)
		if err != nil && ctx.Err() == nil {
			b.f.config.Metrics.FetchFailed(err)
			b.awaitRetry(ctx, which, err)
		}
	}
}

// connect retries until it has a connection. It returns nil when ctx ends.
func (b *broker) connect(ctx context.Context, which int) *kafka.FetchConn {
	f := b.f
	defer b.postponed[which].Store(false)
	delay := spareDelay(f.config.Client.DialQueueing())
	for until := time.Now().Add(delay + rand.N(delay+1)); time.Until(until) > 0 && !b.needs(which) && !b.isCrowded() && ctx.Err() == nil; {
		b.postponed[which].Store(true)
		b.await(ctx, which, time.Until(until))
	}
	for ctx.Err() == nil {
		b.takeStale(which) // a request to reconnect does not apply to the new connection
		began := time.Now()
		conn, err := f.config.Client.OpenFetch(ctx, b.id, f.settings())
		if ctx.Err() != nil {
			return conn
		}
		f.config.Metrics.Dialed(began, err)
		if err == nil {
			return conn
		}
		if b.needs(which) {
			b.awaitRetry(ctx, which, err)
			continue
		}
		b.postponed[which].Store(true)
		if which == shortPoll {
			clock.Sleep(ctx, b.backoff[which].Next())
		}
		b.await(ctx, which, time.Hour) // an unused broker may be gone for good
	}
	return nil
}

// use fetches on conn until it fails, is to be replaced, or ctx ends. It closes conn.
func (b *broker) use(ctx context.Context, which int, conn *kafka.FetchConn) error {
	defer func() {
		if ctx.Err() != nil {
			_ = conn.Close() // if it is idle, it can carry the request that ends its session
		}
		conn.Discard()
		b.f.mu.Lock()
		b.conns[which] = nil // it holds its last response
		b.f.mu.Unlock()
	}()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	b.f.mu.Lock()
	b.conns[which], b.quickest = conn, 0 // the broker may now be farther away
	b.f.mu.Unlock()
	var decoder records.Reader
	var freeAt time.Time
	for ctx.Err() == nil && !b.takeStale(which) {
		r, wait := b.pick(which, nil)
		if r != nil {
			if err := b.serve(which, conn, &decoder, r); err != nil {
				return err
			}
			freeAt = time.Now().Add(freeIdleAfter)
			continue
		}
		if left := time.Until(freeAt); left > 0 {
			wait = min(wait, left)
		} else {
			conn.FreeBuffers()
			decoder.Reset(nil, records.Options{})
		}
		b.await(ctx, which, wait)
	}
	return nil
}

// needs reports whether a partition depends on a connection. The second one only lowers latency.
func (b *broker) needs(which int) bool {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	return which == longPoll && len(b.partitions) > 0
}

// isCrowded reports whether there is a backlog for both connections.
func (b *broker) isCrowded() bool {
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	return b.crowded
}

// await waits until a connection may have work, or for at most limit.
func (b *broker) await(ctx context.Context, which int, limit time.Duration) {
	t := time.NewTimer(limit)
	defer t.Stop()
	select {
	case <-b.wakeups[which]:
	case <-t.C:
	case <-ctx.Done():
	}
}

// awaitRetry reports a connection error and backs off. Meanwhile it keeps the metadata fresh, so
// that failover does not wait. It returns early if the broker is elected leader of a partition.
func (b *broker) awaitRetry(ctx context.Context, which int, err error) {
	elections := b.elections.Load()
	b.reportDown(err)
	until := time.Now().Add(b.backoff[which].Next())
	for ctx.Err() == nil && time.Until(until) > 0 && b.elections.Load() == elections {
		if b.needs(which) {
			b.f.RefreshMetadata()
		}
		b.await(ctx, which, min(time.Until(until), maxRefreshPause/2))
	}
}

// reportDown reports that the broker failed or is slow to respond, and looks for other routes.
func (b *broker) reportDown(err error) {
	f := b.f
	f.RefreshMetadata()
	b.f.mu.Lock()
	defer b.f.mu.Unlock()
	for _, p := range b.followed() {
		b.followerFailed(p, err)
	}
	var failed problems.PartitionErrors
	for _, p := range b.partitions {
		failed.Add(p.topic, p.id, err)
	}
	if err := failed.Err(); err != nil {
		b.down.Store(true)
		f.reporter(b.name(), "cannot fetch from "+b.name(), kafka.IOLimit+f.retryPeriod())(err)
	}
}

// clearDown withdraws the report of reportDown.
func (b *broker) clearDown() {
	if b.down.Swap(false) {
		b.f.config.Problems.Clear(b.name())
	}
}

// name is also the key of the broker's problems.
func (b *broker) name() string { return fmt.Sprintf("broker %d", b.id) }
