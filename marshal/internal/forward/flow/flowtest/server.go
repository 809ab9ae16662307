package flowtest

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Clock runs functions one at a time.
type Clock interface {
	Now() time.Duration
	After(d time.Duration, do func())
}

// Tally counts what a Server has done.
type Tally struct {
	Connections, Requests, Refused int
	Accepted                       int // while the client was waiting
	Others, ByAdded                int // of Accepted: those with the keys of Service.Other, and those that added instances handled
	TimedOut                       int // apart from keys that hang
}

// Server is a running Service.
type Server struct {
	Service
	clock   Clock
	random  *rand.Rand
	seconds []Tally

	instances    []*instance
	turn         int
	open         []*Connection
	stalledUntil time.Duration
	downUntil    time.Duration
	outage       Response // the response to all requests, unless it is zero
}

type instance struct {
	workers, busy int
	waiting       []*request
	added, dead   bool
}

// Connection is a client's connection, with at most one request at a time.
type Connection struct {
	server   *Server
	instance *instance
	request  *request // the request that has no response yet, if any
	place    int      // its index in Server.open
	closed   bool

	holds  bool // a worker waits for its next request
	served int  // the requests that this worker has served on it
	uses   int
}

type request struct {
	conn         *Connection
	message, key int
	hangs        bool
	reply        func(Response)
}

func (q *request) abandoned() bool { return q.conn.request != q }

// NewServer starts a service.
func NewServer(service Service, clock Clock) *Server {
	s := &Server{Service: service, clock: clock, random: rand.New(rand.NewPCG(1+service.Seed, 2))}
	if len(s.Instances) == 0 {
		s.Instances = []int{0}
	}
	for _, workers := range s.Instances {
		s.instances = append(s.instances, &instance{workers: workers})
	}
	return s
}

func (s *Server) tally() *Tally {
	second := int(s.clock.Now() / time.Second)
	for len(s.seconds) <= second {
		s.seconds = append(s.seconds, Tally{})
	}
	return &s.seconds[second]
}

// Tally returns the counts of a period, in whole seconds.
func (s *Server) Tally(from, to time.Duration) (sum Tally) {
	for i := int(from / time.Second); i < min(int(to/time.Second), len(s.seconds)); i++ {
		t := s.seconds[i]
		sum.Connections += t.Connections
		sum.Requests += t.Requests
		sum.Refused += t.Refused
		sum.Accepted += t.Accepted
		sum.Others += t.Others
		sum.ByAdded += t.ByAdded
		sum.TimedOut += t.TimedOut
	}
	return sum
}

// Connect returns a new connection, or nil if it is refused.
func (s *Server) Connect() *Connection {
	if s.clock.Now() < s.downUntil {
		return nil
	}
	s.tally().Connections++
	c := &Connection{server: s, instance: s.instances[s.random.IntN(len(s.instances))], place: len(s.open)}
	s.open = append(s.open, c)
	return c
}

// Close abandons any request.
func (c *Connection) Close() {
	if c.closed {
		return
	}
	s := c.server
	if c.request != nil && !c.request.hangs {
		s.tally().TimedOut++
	}
	last := s.open[len(s.open)-1]
	s.open[c.place], last.place = last, c.place
	s.open = s.open[:len(s.open)-1]
	c.closed, c.request = true, nil
	c.release()
}

// release frees the worker that waits for the connection's next request, if one does.
func (c *Connection) release() {
	if c.holds {
		c.holds = false
		c.server.free(c.instance)
	}
}

// Send makes a request. reply is called later, unless the connection is closed first.
func (c *Connection) Send(message, key int, reply func(Response)) {
	s, in := c.server, c.instance
	q := &request{conn: c, message: message, key: key, reply: reply, hangs: s.Hangs != nil && s.Hangs(key)}
	c.request = q
	s.tally().Requests++
	if s.ProxyTimeout > 0 {
		s.turn++
		in = s.instances[s.turn%len(s.instances)]
	}
	switch {
	case c.closed:
		s.respondSoon(q, Response{})
	case s.outage.Status != 0:
		s.respondSoon(q, s.outage)
	case in.dead, s.Stage == AtOnce && s.refuses(q):
		s.respondSoon(q, s.Refusal)
	default:
		s.admit(in, q)
	}
}

func (s *Server) refuses(q *request) bool { return s.Refuses != nil && s.Refuses(q.key, s.clock.Now()) }

// jitter keeps requests from taking exactly the same time.
func (s *Server) jitter(d time.Duration) time.Duration {
	if s.Jitter > 0 {
		return d + scale(s.Jitter, s.random.Float64())
	}
	return scale(d, 1-s.random.Float64()/100)
}

func (s *Server) respondSoon(q *request, r Response) {
	s.tally().Refused++
	takes := s.RefusalTakes
	if s.Jitter == 0 {
		takes = max(takes, time.Millisecond)
	}
	s.clock.After(s.jitter(takes), func() { q.respond(r) })
}

func (q *request) respond(r Response) {
	if !q.abandoned() {
		q.conn.request = nil
		q.reply(r)
	}
}

func (s *Server) admit(in *instance, q *request) {
	if s.ProxyTimeout > 0 {
		s.clock.After(s.ProxyTimeout, func() {
			if !q.abandoned() && !q.hangs {
				s.tally().TimedOut++
			}
			q.respond(Response{Status: s.ProxyStatus})
		})
	}
	switch c := q.conn; {
	case q.hangs && !s.Queue.bindsWorkers():
	case c.holds:
		c.holds = false
		s.work(in, q)
	default:
		c.served = 0
		in.waiting = append(in.waiting, q)
		s.dispatch(in)
	}
}

func (s *Server) free(in *instance) {
	in.busy--
	s.dispatch(in)
}

// dispatch gives waiting requests to free workers.
func (s *Server) dispatch(in *instance) {
	for len(in.waiting) > 0 && (in.workers == 0 || in.busy < in.workers) {
		i := 0
		switch s.Queue {
		case NewestFirst:
			i = len(in.waiting) - 1
		case RandomOrder:
			i = s.random.IntN(len(in.waiting))
		}
		q := in.waiting[i]
		if in.waiting = slices.Delete(in.waiting, i, i+1); !s.Drops || !q.abandoned() {
			in.busy++
			s.work(in, q)
		}
	}
}

func (s *Server) work(in *instance, q *request) {
	now := s.clock.Now()
	takes, refused := s.Takes(q.message, now), s.Stage != AtOnce && s.refuses(q)
	if q.hangs || refused && s.Stage == InWorker {
		takes = time.Millisecond
	}
	s.clock.After(max(s.stalledUntil-now, 0)+s.jitter(takes), func() {
		r := Response{Status: 200}
		switch t := s.tally(); {
		case q.hangs:
			s.free(in)
			return
		case q.abandoned():
		case refused:
			r = s.Refusal
			t.Refused++
		default:
			t.Accepted++
			if s.Other == nil || s.Other(q.key) {
				t.Others++
			}
			if in.added {
				t.ByAdded++
			}
		}
		if !s.stay(in, q.conn) {
			r.Closes = s.Queue.bindsWorkers()
			s.free(in)
		}
		q.respond(r)
	})
}

// stay makes a worker wait for the next request of its connection, if it does that.
func (s *Server) stay(in *instance, c *Connection) bool {
	c.served++
	c.uses++
	patience := 5 * time.Second
	switch {
	case c.closed, in.workers > 0 && in.busy > in.workers:
		return false
	case s.Queue == Puma && (c.served < 10 || len(in.waiting) == 0):
		patience = 200 * time.Millisecond
	case s.Queue != Apache || c.served == 100:
		return false
	}
	c.holds = true
	uses := c.uses
	s.clock.After(patience, func() {
		if c.uses == uses {
			c.release()
		}
	})
	return true
}

// restart breaks all connections, empties the queues, and refuses connections for a time.
func (s *Server) restart(takes time.Duration) {
	s.downUntil = s.clock.Now() + takes
	for i, in := range s.instances {
		s.instances[i] = &instance{workers: in.workers, dead: in.dead}
	}
	var broken []*request
	for _, c := range slices.Clone(s.open) {
		if c.request != nil {
			broken = append(broken, c.request)
		}
		c.request = nil
		c.Close()
	}
	for _, q := range broken {
		q.reply(Response{})
	}
}
