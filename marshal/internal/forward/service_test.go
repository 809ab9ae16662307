package forward

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// seenRequest is a request as a service sees it.
type seenRequest struct {
	message   int
	forwarder string
	partition int32
	token     int64
	arrived   time.Duration // since the harness started

	ended  time.Duration // 0 while the request is in flight
	status int           // 0 if there was no response, or the forwarder was no longer waiting for one
}

func newSeenRequest(r *http.Request, body []byte) seenRequest {
	number := func(text string) int64 {
		n, _ := strconv.ParseInt(text, 10, 64)
		return n
	}
	return seenRequest{
		message: int(number(string(body))), forwarder: strings.TrimPrefix(r.URL.Path, "/"),
		partition: int32(number(r.Header.Get("Marshal-Partition"))), token: number(r.Header.Get("Marshal-Token")),
	}
}

// behavior is what a service does with a request.
type behavior struct {
	after          time.Duration // how long the request occupies one of the service's workers
	status         int           // 0 means 200
	retryAfter     string
	location, body string
	crash          bool // the process dies instead of responding
	thenCrash      bool // the process dies just after it responds
	hangUp         bool // the service closes this connection without a response, but keeps running
}

// service is an in-memory HTTP server that can crash and restart. Like a synchronous server, it keeps
// working on requests that the forwarder has given up on.
type service struct {
	behavior      func(v seenRequest) behavior
	workers       int           // 0 means unlimited
	restart       time.Duration // the time from a crash until the service listens again
	idleTimeout   time.Duration
	connectTime   time.Duration
	portForwarded bool     // while the service is down, connections are accepted and then closed
	drops         []string // the HTTP methods for which the service closes the connection without a response

	harness *harness

	mu       sync.Mutex
	process  *process // nil while the service is down
	booting  *boot    // set while the service is down but has its port open
	stopped  bool
	crashes  int
	dials    int
	restarts *time.Timer
}

// process is a service between a start and a crash.
type process struct {
	*service
	server   *http.Server
	listener *pipeListener
	busy     chan struct{} // has an element for each busy worker
	died     chan struct{}
}

func (s *service) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped || s.process != nil {
		return
	}
	p := &process{service: s, listener: newPipeListener(), busy: make(chan struct{}, s.workers), died: make(chan struct{})}
	p.server = &http.Server{Handler: p, IdleTimeout: s.idleTimeout, ErrorLog: quietLog, DisableGeneralOptionsHandler: true} // like Node.js, it passes OPTIONS * to the handler
	s.process = p
	go p.server.Serve(p.listener)
}

func (s *service) crash() {
	s.mu.Lock()
	p := s.process
	if s.process = nil; p != nil {
		s.crashes++
		s.restarts = time.AfterFunc(s.restart, s.start)
	}
	s.mu.Unlock()
	if p != nil {
		p.server.Close()
		close(p.died)
	}
}

// stop takes the service down until resume is called.
func (s *service) stop() {
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.crash()
}

func (s *service) resume() {
	s.mu.Lock()
	s.stopped = false
	s.mu.Unlock()
	s.start()
}

// boot is a period in which a service has its port open, but responds to nothing.
type boot struct {
	context.Context               // ends when the port closes
	holds           time.Duration // how long a connection stays open; 0 means until the port closes
}

func (b *boot) accept() net.Conn {
	client, server := net.Pipe()
	if b.holds > 0 {
		_ = server.SetReadDeadline(time.Now().Add(b.holds))
	} else {
		context.AfterFunc(b, func() { server.Close() })
	}
	go func() {
		defer server.Close()
		_, _ = io.Copy(io.Discard, server)
	}()
	return client
}

// crashLoop describes a service that fails to boot again and again.
type crashLoop struct {
	open, closed time.Duration // how long the port is open, and then how long it is closed
	holds        time.Duration // see boot
}

// loop stops the service, and puts it in a crash loop until resume is called.
func (s *service) loop(l crashLoop) {
	set := func(b *boot) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.booting = b
	}
	ctx := s.harness.t.Context()
	begin := func() context.CancelFunc {
		open, closePort := context.WithCancel(ctx)
		set(&boot{open, l.holds})
		return closePort
	}
	closePort := begin()
	s.stop()
	go func() {
		for ; ctx.Err() == nil; closePort = begin() {
			clock.Sleep(ctx, l.open)
			set(nil)
			closePort()
			clock.Sleep(ctx, l.closed)
		}
	}()
}

// openPort makes the service accept connections but respond to nothing, until resume is called. For holds, see boot.
func (s *service) openPort(holds time.Duration) {
	s.loop(crashLoop{open: 24 * time.Hour, holds: holds})
}

func (s *service) crashCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.crashes
}

func (s *service) dialCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dials
}

func (s *service) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	select {
	case <-time.After(s.connectTime):
	case <-s.harness.t.Context().Done():
	}
	s.mu.Lock()
	p, b := s.process, s.booting
	s.dials++
	s.mu.Unlock()
	switch {
	case p != nil:
		conn, err := p.listener.dial(ctx, network, addr)
		if err == nil && len(s.drops) > 0 {
			conn = methodDropper{conn, s.drops}
		}
		return conn, err
	case b != nil:
		return b.accept(), nil
	case !s.portForwarded:
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		_ = server.SetReadDeadline(time.Now().Add(time.Millisecond))
		request, _ := io.ReadAll(server)
		_, body, _ := strings.Cut(string(request), "\r\n\r\n")
		if message, err := strconv.Atoi(body); err == nil {
			s.harness.drop(message)
		}
	}()
	return client, nil
}

// methodDropper is a connection that closes instead of passing on a request with one of the methods.
type methodDropper struct {
	net.Conn
	methods []string
}

func (c methodDropper) Write(p []byte) (int, error) {
	if method, _, _ := bytes.Cut(p, []byte(" ")); slices.Contains(c.methods, string(method)) {
		return len(p), c.Close()
	}
	return c.Conn.Write(p)
}

func (p *process) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	v := p.harness.requestArrived(newSeenRequest(r, body))
	status := 0
	defer func() { p.harness.requestEnded(v, status) }()

	a, alive := p.work(*v)
	if alive && a.crash {
		p.crash()
	}
	if !alive || a.crash || a.hangUp || r.Context().Err() != nil {
		panic(http.ErrAbortHandler)
	}
	if status = max(a.status, http.StatusOK); a.retryAfter != "" {
		w.Header().Set("Retry-After", a.retryAfter)
	}
	if a.location != "" {
		w.Header().Set("Location", a.location)
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, a.body)
	if a.thenCrash {
		time.AfterFunc(time.Millisecond, p.crash)
	}
}

// work waits until one of the service's workers is free, and occupies it for the request's duration.
// alive is false if the process dies meanwhile.
func (p *process) work(v seenRequest) (a behavior, alive bool) {
	if p.workers > 0 {
		select {
		case p.busy <- struct{}{}:
			defer func() { <-p.busy }()
		case <-p.died:
			return a, false
		}
	}
	a = p.behavior(v)
	// Add a little jitter, so that requests do not take exactly the same time, and none takes zero time.
	select {
	case <-time.After(a.after + time.Duration(1+v.message*7919%997)*time.Microsecond):
		return a, true
	case <-p.died:
		return a, false
	}
}

// takes returns the behavior of a service that accepts every message after d.
func takes(d time.Duration) func(seenRequest) behavior {
	return func(seenRequest) behavior { return behavior{after: d} }
}
