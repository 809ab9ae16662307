package kafka

import (
	"cmp"
	"context"
	"errors"
	"sync"
)

// Offsets, epochs and producer IDs mean something else on another cluster, so nothing that a caller has
// learned from one may be sent to the next. One rule ensures that: every context and every connection
// belongs to one stay, and a pool refuses its connections to the contexts of other stays (pool.admits).
//
// A context that was never bound belongs to the first stay. Code that forgets to bind therefore fails
// after a move, and cannot take anything along.

// ErrClusterChanged ends the work that began before the client moved to another cluster.
var ErrClusterChanged = errors.New("the brokers' addresses now lead to another Kafka cluster")

// stay is the time that a client spends on one cluster. A return to that cluster is a new stay.
type stay struct {
	ctx      context.Context // belongs to it, and ends when the client leaves or is closed
	cancel   context.CancelCauseFunc
	replaced chan struct{} // closed when the next stay has begun

	mu    sync.Mutex // keeps holds from growing after the end
	holds sync.WaitGroup
}

type stayKey struct{}

func newStay(client context.Context) *stay {
	s := &stay{replaced: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancelCause(context.WithValue(client, stayKey{}, s))
	return s
}

// stayOf returns the stay that ctx is bound to, or else fallback.
func stayOf(ctx context.Context, fallback *stay) *stay {
	s, _ := ctx.Value(stayKey{}).(*stay)
	return cmp.Or(s, fallback)
}

// bind returns a context that ends with s. It belongs to s unless ctx is bound already.
func (s *stay) bind(ctx context.Context) (context.Context, func()) {
	if stayOf(ctx, nil) == nil {
		ctx = context.WithValue(ctx, stayKey{}, s)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	end := func() { cancel(context.Cause(s.ctx)) }
	if s.ctx.Err() != nil {
		end() // AfterFunc would do that only a moment later
	}
	stop := context.AfterFunc(s.ctx, end)
	return ctx, func() { stop(); cancel(nil) }
}

// hold is like bind, and also makes a move wait for the release.
func (s *stay) hold(ctx context.Context) (context.Context, func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, unbind := s.bind(ctx)
	if s.ctx.Err() != nil {
		return ctx, unbind
	}
	s.holds.Add(1)
	return ctx, func() { unbind(); s.holds.Done() }
}

// end ends the contexts of s. It returns false if s has ended before.
func (s *stay) end() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.cancel(ErrClusterChanged)
	return s.ctx.Err() == nil
}

// Hold binds an operation to the cluster in use, unless ctx is bound already. If the client moves, the
// returned context ends with the cause ErrClusterChanged, and the move waits for release. Call Hold before
// reading any state that the function of OnMove resets.
func (c *Client) Hold(ctx context.Context) (_ context.Context, release func()) {
	return stayOf(ctx, c.stay.Load()).hold(ctx)
}

// Bind is like Hold, but a move does not wait. It is for operations that call the application.
func (c *Client) Bind(ctx context.Context) (_ context.Context, release func()) {
	return stayOf(ctx, c.stay.Load()).bind(ctx)
}

// OnEachCluster runs work under Hold, and again after each move, until ctx ends or the client is closed. ctx must
// not be bound.
func (c *Client) OnEachCluster(ctx context.Context, work func(context.Context)) {
	for {
		s := c.stay.Load()
		held, release := s.hold(ctx)
		if !Moved(held) {
			work(held)
		}
		release()
		select {
		case <-s.replaced:
		case <-ctx.Done():
			return
		case <-c.ctx.Done():
			return
		}
	}
}

// Moved reports whether ctx has ended because the client has left its cluster.
func Moved(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrClusterChanged) }

// ContextError returns ErrClusterChanged if Moved, and otherwise ctx.Err().
func ContextError(ctx context.Context) error {
	if Moved(ctx) {
		return ErrClusterChanged
	}
	return ctx.Err()
}

// OnMove sets the function that forgets what the client's user has learned from a cluster. It runs between two
// clusters, when every Hold has been released and no request can be sent. It must log the notice, which says
// what has happened, and must not block.
func (c *Client) OnMove(forget func(notice string)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onMove = forget
}

// beginCall returns the context for one call. It also ends when the client is closed, or leaves the cluster
// that ctx belongs to.
func (c *Client) beginCall(ctx context.Context) (context.Context, func()) {
	return stayOf(ctx, c.firstStay).hold(ctx)
}

// endedOr is like closedOr, and also returns ErrClusterChanged if that has ended the call.
func (c *Client) endedOr(ctx context.Context, err error) error {
	if err != nil && Moved(ctx) {
		err = ErrClusterChanged
	}
	return c.closedOr(err)
}

// admits reports whether a request with ctx may use the pool's connections.
func (p *pool) admits(ctx context.Context) bool {
	return stayOf(ctx, p.client.firstStay) == p.stay && !Moved(p.stay.ctx)
}
