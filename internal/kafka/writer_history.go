package kafka

import (
	"context"
	"time"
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
	// UnverifiedSince returns the zero time, unless the reader has lost touch with its broker and has not found
	// its last record again. It then returns the time of the last read that succeeded.
	UnverifiedSince() time.Time
}

// recheckHistory is how often a write that waits for its History looks again.
const recheckHistory = 20 * time.Millisecond

// Following makes w give up its producer IDs when h is lost. It returns w.
func (w *Writer) Following(h History) *Writer {
	w.sender.history = h
	return w
}

// retireLostID restarts seq if the history has been lost since it got its producer ID. The claims are then lost
// too, so no batch in doubt is still wanted.
func (s *sender) retireLostID(seq *sequence) {
	if s.history == nil {
		return
	}
	losses := s.history.Losses()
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

// verifiedConnection returns n, or another connection to its broker if n may lead to a restored one. If there
// is none, it pauses and returns ErrWithheld. The lease limits that wait, because no heartbeat is read either.
func (s *sender) verifiedConnection(ctx context.Context, n *conn) (*conn, error) {
	if s.history == nil {
		return n, nil
	}
	since := s.history.UnverifiedSince()
	if since.IsZero() || n.openedAt.Before(since) {
		return n, nil
	}
	p := n.pool
	p.release(n)
	if older := p.tryAcquire(ctx, need{openedBefore: since}); older != nil {
		return older, nil
	}
	if err := sleep(ctx, recheckHistory); err != nil {
		return nil, refused{err}
	}
	return nil, ErrWithheld
}
