package combine

import (
	"slices"
	"time"
)

const maxHeartbeatBytes = 64 * kB

// load describes how many requests the gateway's clients have had in flight at once. It ignores Produce
// requests that are small enough to be heartbeats.
type load struct {
	connections int  // the number of connections opened
	atOnce      int  // the most concurrent Produce requests from one client to one broker
	disturbed   bool // one of several concurrent requests had a fault, or was refused
	overlapped  bool // a client had AddOffsetsToTxn and Produce requests in flight together
}

// servedRequest describes a request that the gateway has served.
type servedRequest struct {
	account
	produce, disturbed bool
	servedAt           time.Time
}

// overlaps reports whether p was served while a later request of the client was in flight.
func (p servedRequest) overlaps(client string, later inTransit) bool {
	return p.client == client && p.servedAt.After(later.departure)
}

// load returns the load so far.
func (g *gateway) load() load {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.traffic.load
}

// concurrent reports whether another Produce request from the same client to the same broker was served
// while this one was in flight.
func (g *gateway) concurrent(request inTransit, a account) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(request.frame) > maxHeartbeatBytes && slices.ContainsFunc(g.traffic.served, func(other servedRequest) bool {
		return other.produce && other.addr == a.addr && other.overlaps(a.client, request)
	})
}

// noteServed records that a Produce or AddOffsetsToTxn request has been served.
func (g *gateway) noteServed(request inTransit, p servedRequest) {
	const kept = 64
	if p.produce && len(request.frame) <= maxHeartbeatBytes {
		return
	}
	p.servedAt = time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	t, atOnce := &g.traffic, 1
	for _, other := range t.served {
		switch {
		case !other.overlaps(p.client, request):
		case other.produce != p.produce:
			t.overlapped = true
		case p.produce && other.addr == p.addr:
			atOnce++
			t.atOnce, t.disturbed = max(t.atOnce, atOnce), t.disturbed || p.disturbed || other.disturbed
		}
	}
	t.served = append(slices.Delete(t.served, 0, max(len(t.served)-kept, 0)), p)
}
