package combine

import (
	"slices"
	"time"
)

const maxHeartbeatBytes = 64 * kB

// load describes how many requests the gateway's clients have had under way. It leaves out Produce requests that are
// small enough to be heartbeats.
type load struct {
	connections int  // that have been opened
	atOnce      int  // the most Produce requests of one client to one broker
	disturbed   bool // one of several such requests had a mishap, or was refused
	overlapped  bool // a client's AddOffsetsToTxn was under way beside a Produce request
}

// passage is a request that has been served.
type passage struct {
	account
	produce, disturbed bool
	servedAt           time.Time
}

// overlaps reports whether p was served while a later request of the client was under way.
func (p passage) overlaps(client string, later inTransit) bool {
	return p.client == client && p.servedAt.After(later.departure)
}

// load returns the load so far.
func (g *gateway) load() load {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.traffic.load
}

// crowded reports whether another Produce request of the account was served while this one was under way.
func (g *gateway) crowded(request inTransit, a account) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(request.frame) > maxHeartbeatBytes && slices.ContainsFunc(g.traffic.passages, func(other passage) bool {
		return other.produce && other.addr == a.addr && other.overlaps(a.client, request)
	})
}

// noteServed records that a Produce or AddOffsetsToTxn request has been served.
func (g *gateway) noteServed(request inTransit, p passage) {
	const kept = 64
	if p.produce && len(request.frame) <= maxHeartbeatBytes {
		return
	}
	p.servedAt = time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	t, atOnce := &g.traffic, 1
	for _, other := range t.passages {
		switch {
		case !other.overlaps(p.client, request):
		case other.produce != p.produce:
			t.overlapped = true
		case p.produce && other.addr == p.addr:
			atOnce++
			t.atOnce, t.disturbed = max(t.atOnce, atOnce), t.disturbed || p.disturbed || other.disturbed
		}
	}
	t.passages = append(slices.Delete(t.passages, 0, max(len(t.passages)-kept, 0)), p)
}
