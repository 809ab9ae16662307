package fetch

import (
	"cmp"
	"runtime"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

// request is one Fetch request in flight.
type request struct {
	parts []requestPart
	wire  []kafka.FetchPart // parts, as sent
	wait  time.Duration
	conn  int // longPoll or shortPoll

	partial    bool           // it leaves out some of the broker's partitions
	renewUntil time.Duration  // Mono; 0 if it must not be renewed
	changed    []int          // the parts that the last renewal changed
	order      []*requestPart // see match

	// set from the response
	advanced    bool // it has new records for some partition
	interrupted bool // some partition has failed or moved, which explains an early response
}

// requestPart is one partition of a request.
type requestPart struct {
	p          *Partition
	offset     int64
	generation int
	epoch      int32      // the leader epoch, or -1
	maxBytes   int        // requested
	messages   int        // queued from the response
	reported   bool       // the response mentions the partition
	continues  bool       // the next request on the same connection may include it
	pending    projection // of the response, until it is queued

	leaderEnd int64 // when fetching from a follower, an offset that the leader is known to have reached
	empty     bool  // the response has no records for it, although the partition has some
}

// obsolete reports whether the response is useless because the partition was closed or moved.
func (a *requestPart) obsolete() bool {
	a.p.mu.Lock()
	defer a.p.mu.Unlock()
	return !a.current()
}

// current is the opposite of obsolete. The caller holds the partition's lock.
func (a *requestPart) current() bool {
	return a.p.closed == nil && a.p.generation == a.generation && a.p.next == a.offset
}

// unchanged records that an incremental response omitted the partition, so its end has not moved.
func (a *requestPart) unchanged(now time.Time) {
	a.p.mu.Lock()
	defer a.p.mu.Unlock()
	if a.current() && a.p.logEnd >= 0 {
		a.empty = a.offset < a.p.fetchedEnd
		a.p.endAt = now
	}
}

// projection is the effect that a response will have on a partition once it is queued.
type projection struct {
	raw   int   // bytes on the wire
	next  int64 // the next offset to fetch, or 0 if unchanged
	epoch int32 // of the newest batch, or -1
}

// serve sends requests while there is something to fetch.
func (b *broker) serve(which int, conn *kafka.FetchConn, decoder *records.Reader, r *request) error {
	err := conn.Send(r.wire, r.wait)
	for err == nil && r != nil {
		if which == longPoll && r.partial {
			clock.Notify(b.wakeups[shortPoll])
		}
		r, err = b.receive(conn, decoder, r)
	}
	if err != nil {
		b.release(which, r, nil)
	}
	return err
}

// receive handles the responses to r and its renewals. It returns the request that is then in
// flight or has failed, if any.
//
// A large response is queued after the next request is sent, so that the broker works meanwhile. A
// small one is queued first, because that takes less time than sending.
func (b *broker) receive(conn *kafka.FetchConn, decoder *records.Reader, r *request) (*request, error) {
	for {
		response, err := conn.Receive()
		if err != nil {
			return r, err
		}
		b.clearDown()
		b.backoff[r.conn].Reset()
		order := r.match(response)
		b.follow(response, order)
		b.throttle(response.Throttle)
		r.project(response, order)
		b.pace(r, response)
		small := response.Bytes <= smallResponse
		if small {
			b.deliverAll(decoder, order, response)
			if b.renew(r, response) {
				response.Recycle()
				runtime.Gosched() // the receiver that was just woken runs on this thread, before the write
				if err := conn.Resend(r.wire, r.changed, r.wait); err != nil {
					return r, err
				}
				continue
			}
		}
		r.confirmOmitted(response)
		next, _ := b.pick(r.conn, r)
		if next != nil {
			err = conn.Send(next.wire, next.wait)
		}
		if !small {
			b.deliverAll(decoder, order, response)
		}
		b.handleEmpty(r, response)
		response.Recycle()
		b.release(r.conn, r, next)
		return next, err
	}
}

// renew turns a long poll whose response is queued into the next one, and reports whether it could.
// Unlike pick it visits only the partitions in the response, so it is limited to the usual state of
// a consumer: every partition is at its end, and nothing has happened but new records.
func (b *broker) renew(r *request, response *kafka.FetchResponse) bool {
	f := b.f
	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.config.Clock.Mono()
	if now >= r.renewUntil || !r.advanced || r.interrupted || b.changed || b.shortPollParts > 0 || b.pausedUntil > now || f.full() {
		return false
	}
	r.changed = r.changed[:0]
	for i := range response.Parts {
		at := response.Parts[i].At
		p := r.parts[at].p
		a, wire := p.nextRequest(projection{}, now)
		if !a.room || a.behind || p.route.failing || !p.owner.Open() ||
			wire.Replica != r.wire[at].Replica || a.generation != r.parts[at].generation {
			return false
		}
		if wire != r.wire[at] {
			r.wire[at], r.changed = wire, append(r.changed, at)
		}
	}
	for i := range response.Parts {
		at := response.Parts[i].At
		a, wire := &r.parts[at], &r.wire[at]
		*a = requestPart{p: a.p, generation: a.generation, leaderEnd: a.leaderEnd, offset: wire.Offset, epoch: wire.LeaderEpoch, maxBytes: int(wire.MaxBytes)}
	}
	r.advanced = false
	return true
}

// match returns the request part for each part of a response.
func (r *request) match(response *kafka.FetchResponse) []*requestPart {
	r.order = r.order[:0]
	for i := range response.Parts {
		a := &r.parts[response.Parts[i].At]
		a.reported = true
		r.order = append(r.order, a)
	}
	return r.order
}

// confirmOmitted marks the partitions that an incremental response omits as unchanged.
func (r *request) confirmOmitted(response *kafka.FetchResponse) {
	if !response.Incremental {
		return
	}
	now := time.Now()
	for i := range r.parts {
		if a := &r.parts[i]; !a.reported {
			a.unchanged(now)
			a.continues = true // otherwise it would keep moving to the other connection
		}
	}
}

// project notes where each partition will be once the response is queued, judging by the batch
// headers. A partition whose response is obsolete stays where it is. The next request is sent from
// these offsets, so if queueing stops early, its response no longer lines up and is dropped.
func (r *request) project(response *kafka.FetchResponse, order []*requestPart) {
	for i, a := range order {
		part := &response.Parts[i]
		switch {
		case a.obsolete():
			r.interrupted, a.continues = true, true
		case part.Err == nil && !part.Diverging:
			a.continues, a.pending.raw = true, part.Size()
			if next, epoch := part.End(); next > a.offset {
				r.advanced, a.pending.next, a.pending.epoch = true, next, epoch
			}
		default:
			r.interrupted = true
		}
	}
}

// pick builds the next request for a connection and marks its partitions as in flight. previous is
// the request that has just been answered there, or nil. If there is nothing to fetch, pick returns
// nil and how long to wait.
func (b *broker) pick(which int, previous *request) (*request, time.Duration) {
	f := b.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if previous != nil && b.stale[which] {
		return nil, 0
	}
	if which == longPoll {
		b.polling = false
	} else if !b.polling || previous != nil && b.polls != b.shortPollDuring {
		return nil, time.Hour // the next long poll includes everything, and wakes this connection
	}
	now := f.config.Clock.Mono()
	if b.pausedUntil > now {
		return nil, b.pausedUntil - now
	}
	r := &request{wait: f.config.MaxWait, conn: which}
	again := time.Hour
	caughtUp := true
	full := f.full()
	mayExceed, wait := f.mayExceed(now)
	b.expireRedirects(now)
	for i := range b.partitions {
		p := b.partitions[(b.rotation[which]+i)%len(b.partitions)]
		if p.route.retry > now {
			again = min(again, p.route.retry-now)
			continue
		}
		var pending projection
		if p.route.request != nil {
			if p.route.request != previous || !previous.parts[p.route.part].continues {
				continue
			}
			pending = previous.parts[p.route.part].pending
		}
		if !p.owner.Open() {
			continue
		}
		// Empty responses may mean that a read from remote storage needs the full wait.
		if which == shortPoll && (p.route.left == b.polls || p.route.failing && p.route.empty > toleratedEmpty) {
			continue
		}
		a, wire := p.nextRequest(pending, now)
		if !a.room {
			continue
		}
		if full && (!mayExceed || a.buffered > 0) {
			f.starved = true
			again = min(again, cmp.Or(wait, recheckBudget))
			continue
		}
		if r.parts == nil {
			r.parts, r.wire = make([]requestPart, 0, len(b.partitions)-i), make([]kafka.FetchPart, 0, len(b.partitions)-i)
		}
		p.route.request, p.route.part = r, len(r.parts)
		r.parts, r.wire = append(r.parts, a.requestPart), append(r.wire, wire)
		caughtUp = caughtUp && !a.behind
	}
	if len(r.parts) == 0 {
		return nil, again
	}
	b.rotation[which]++
	if which == longPoll {
		b.polls++
		b.polling, b.changed, r.partial = true, false, len(r.parts) < len(b.partitions)
		if b.shortPollParts > 0 {
			r.wait = min(r.wait, shortWait) // so that they can join the next long poll soon
		} else if b.postponed[shortPoll].Load() {
			r.wait = min(r.wait, soloWait)
			if r.partial {
				r.wait = min(r.wait, soloPartialWait)
			}
		}
		if caughtUp {
			r.renewUntil = now + min(renewFor, again, f.config.LagInterval/2)
		}
	} else {
		b.shortPollParts, b.shortPollDuring, r.wait = len(r.parts), b.polls, 0
		if previous != nil {
			r.wait = shortWait
		}
	}
	return r, 0
}

// candidate is a partition that may join a request.
type candidate struct {
	requestPart
	buffered int  // bytes queued or about to be
	room     bool // it has space for more
	behind   bool // the broker is known to have records for it
}

// nextRequest returns what to request for p once pending is queued. The caller holds Fetcher.mu.
func (p *Partition) nextRequest(pending projection, now time.Duration) (candidate, kafka.FetchPart) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := candidate{requestPart: requestPart{
		p: p, offset: p.next, generation: p.generation, epoch: p.route.epoch, leaderEnd: p.route.following.leaderEnd,
		maxBytes: min(p.route.maxBytes(p.fetcher.Share()), p.fetcher.config.MaxBytes),
	}}
	lastEpoch := p.lastEpoch
	if pending.next > 0 {
		c.offset = pending.next
		if pending.epoch >= 0 {
			lastEpoch = pending.epoch
		}
	}
	c.buffered = p.queued + int(float64(pending.raw)*max(p.route.growth, 1))
	c.room = p.closed == nil && p.record.MayFetch() && c.buffered < min(p.Room(), p.fetcher.Share(), 2*maxPartBytes) && !(p.stalled && p.queued == 0)
	c.behind = c.offset < p.fetchedEnd || pending.raw > 0 // a response that is not queued may tell of more
	return c, kafka.FetchPart{
		Topic: p.topic, TopicID: p.topicID, Partition: p.id, Offset: c.offset, LeaderEpoch: c.epoch, LastEpoch: lastEpoch,
		MaxBytes: int32(c.maxBytes), Replica: p.route.replica(now),
	}
}

// maxBytes returns how many bytes to request. The first request is small, because a handover waits
// for its response.
func (s *route) maxBytes(share int) int {
	bytes := firstPartBytes
	if s.growth > 0 {
		bytes = min(max(int(float64(share)/max(s.growth, 1)), minPartBytes), maxPartBytes)
	}
	return max(bytes, min(s.minBytes, share))
}

// release marks the partitions of r as no longer in flight, except those that next includes.
func (b *broker) release(which int, r, next *request) {
	f := b.f
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range r.parts {
		if p := r.parts[i].p; p.route.request == r {
			p.route.request = nil
		}
	}
	switch {
	case which == shortPoll && next == nil:
		b.shortPollParts, b.changed = 0, true
		if b.polls != b.shortPollDuring { // otherwise they only lacked space, and the long poll may last long
			for _, a := range r.parts {
				if a.p.route.broker == b {
					a.p.route.left = b.polls
				}
			}
		}
		clock.Notify(b.wakeups[longPoll])
	case which == shortPoll:
		b.shortPollParts = len(next.parts)
	case next == nil:
		b.polling = false
	}
}
