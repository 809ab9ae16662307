package kafka

import (
	"context"
	"slices"
)

// A leader with a backlog gets several requests at once. Each has its own connection, because Kafka handles the
// requests of a connection one after the other. Each has its own partitions too. So a partition has only one batch
// in flight, and every request is sent, repeated and settled as if it were alone.

// leader sends the queues of one leader. It is not safe for concurrent use.
type leader struct {
	sender   *sender
	addr     string
	waiting  []*produceQueue // those that are in no request, in the order in which they get one
	inFlight int             // requests
	ended    chan *produceRequest
	rounds   int // the most requests that have had to wait for each other
}

func (s *sender) newLeader(addr string, queues []*produceQueue) *leader {
	return &leader{sender: s, addr: addr, waiting: queues, ended: make(chan *produceRequest, maxRequestsAtOnce)}
}

// produceAll returns when every queue is empty or has an error. It returns the most rounds that a leader has needed.
func (s *sender) produceAll(ctx context.Context, queues []*produceQueue) (rounds int) {
	byLeader := map[string][]*produceQueue{}
	for _, q := range queues {
		byLeader[q.addr] = append(byLeader[q.addr], q)
	}
	needed := make(chan int, len(byLeader))
	for addr, led := range byLeader {
		go func() {
			l := s.newLeader(addr, led)
			for l.busy() {
				l.advance(ctx)
			}
			needed <- l.rounds
		}()
	}
	for range byLeader {
		rounds = max(rounds, <-needed)
	}
	return rounds
}

// busy reports whether advance has yet to return some queue.
func (l *leader) busy() bool { return len(l.waiting) > 0 || l.inFlight > 0 }

// advance sends as many requests as it may, and waits for the end of one. It returns the queues that are finished.
// It needs a leader that is busy.
func (l *leader) advance(ctx context.Context) (finished []*produceQueue) {
	if finished = l.takeFinished(); len(finished) > 0 {
		return finished
	}
	if l.inFlight == 0 {
		// This comes first, because encoding a batch sets its timestamps.
		if err := l.sender.awaitThrottle(ctx, l.addr); err != nil {
			failUnfinished(l.waiting, err)
			return l.takeFinished()
		}
		l.start(ctx, nil)
	}
	for len(l.waiting) > 0 {
		n := l.sender.spareConnection(ctx, l.addr, l.inFlight)
		if n == nil {
			break
		}
		l.start(ctx, n)
	}

	r := <-l.ended
	l.inFlight, l.rounds = l.inFlight-1, max(l.rounds, r.round)
	// The other requests keep their own outcomes, because a transaction may repeat only what was not sent.
	if l.waiting = append(l.waiting, r.queues...); r.err != nil {
		failUnfinished(l.waiting, r.err)
	}
	return l.takeFinished()
}

// start sends a request for the first of the waiting queues. spare is nil unless others are in flight.
func (l *leader) start(ctx context.Context, spare *conn) {
	s := l.sender
	r := s.nextRequest(l.addr, l.waiting)
	r.spare, r.round = spare, l.rounds+1
	l.waiting, l.inFlight = l.waiting[len(r.queues):], l.inFlight+1
	s.noteSent(r)
	exchange := func() {
		r.err = s.exchange(ctx, r)
		s.noteEnded(r)
		l.ended <- r
	}
	if l.inFlight == 1 && len(l.waiting) == 0 { // light traffic needs no goroutine
		exchange()
	} else {
		go exchange()
	}
}

func (l *leader) takeFinished() (finished []*produceQueue) {
	l.waiting = slices.DeleteFunc(l.waiting, func(q *produceQueue) bool {
		if q.finished() {
			finished = append(finished, q)
			return true
		}
		return false
	})
	return finished
}

func failUnfinished(queues []*produceQueue, err error) {
	for _, q := range queues {
		if !q.finished() {
			q.err = err
		}
	}
}
