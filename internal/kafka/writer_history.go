package kafka

import (
	"context"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// A cluster that was erased or restored can keep its cluster ID and its topic IDs. But it has forgotten its
// recent producer IDs, and gives them out again. A broker then takes one producer's batch for a duplicate of the
// other's, and acknowledges it without storing it. No response to a write reveals that.
//
// The coordination topic does, because it then lacks the latest heartbeats. So a Writer takes new producer IDs
// when its group has lost its history. Its reader can take seconds to find that out, so meanwhile the Writer
// uses only connections that are older than the doubt. Those cannot lead to a broker that has restarted.
//
// To take a new ID after every outage would be simpler, but a batch in doubt would then be written twice.

// History is what the reader of a group's coordination records knows of their continuity. It is safe for
// concurrent use.
type History interface {
	// Losses returns how often the group has lost its history.
	Losses() int64
	// UnverifiedSince returns the zero time while the reader is in touch with its broker. After a failure or a
	// silence, and until it has found its last record again, it returns the time of the last read that succeeded.
	UnverifiedSince() time.Time
}

// recheckHistory is how often a write that waits for its History looks again.
const recheckHistory = 20 * time.Millisecond

// Following makes w give up its producer IDs when h is lost. It returns w.
func (w *Writer) Following(h History) *Writer {
	w.sender.history = h
	return w
}

// losses returns History.Losses, or 0 if there is no History.
func (s *sender) losses() int64 {
	if s.history == nil {
		return 0
	}
	return s.history.Losses()
}

// retireLostID restarts seq if the history has been lost since it got its producer ID. The claims are then lost
// too, so no batch in doubt is still wanted.
func (s *sender) retireLostID(seq *sequence) {
	losses := s.losses()
	if seq.losses == losses {
		return
	}
	seq.restart()
	seq.losses = losses
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ids.losses < losses {
		s.ids.latest, s.ids.losses = noProducer, losses
	}
}

// verified reports whether n is known to lead to the cluster that gave out the producer IDs of r.
func (s *sender) verified(r *produceRequest, n *conn) bool {
	if s.history == nil {
		return true
	}
	since := s.history.UnverifiedSince() // first, because the reader counts a loss before it reads the new log
	return (since.IsZero() || n.openedAt.Before(since)) && s.losses() == r.losses
}

// verifiedConnection returns n if it is verified, or else another connection to its broker that is. If there
// is none, it pauses and returns ErrWithheld. The lease limits that wait, because no heartbeat is read either.
func (s *sender) verifiedConnection(ctx context.Context, r *produceRequest, n *conn) (*conn, error) {
	if s.verified(r, n) {
		return n, nil
	}
	p := n.pool
	p.release(n)
	if older := p.tryAcquire(ctx, need{openedBefore: s.history.UnverifiedSince()}); older != nil {
		if s.verified(r, older) {
			return older, nil
		}
		p.release(older)
	}
	if !clock.Sleep(ctx, recheckHistory) {
		return nil, refused{ctx.Err()}
	}
	return nil, ErrWithheld
}

// acquireVerified acquires a connection on which to repeat r, and waits until it is verified.
func (s *sender) acquireVerified(ctx context.Context, r *produceRequest, want need) (*conn, error) {
	n, err := s.client.pool(r.addr).acquire(ctx, want)
	if err != nil {
		return nil, err
	}
	for !s.verified(r, n) {
		if !clock.Sleep(ctx, recheckHistory) {
			n.pool.release(n)
			return nil, ctx.Err()
		}
	}
	return n, nil
}
