package forward

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sirupsen/logrus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

var seeds = flag.Uint64("seeds", 12, "number of seeds that TestSimulation plays")

// TestSimulation runs forwarders under Run, on the fake clock. A seed chooses their options, the messages
// that crash their services, and events such as outages and deploys. Only those messages may become dead
// letters. Every other one must be accepted, and first in the order of its key.
func TestSimulation(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulate(t, seed) })
		})
	}
}

const simPartitions, simKeys = 4, 40

// simulation is what the services and forwarders of a seed share. A message's value is its number.
type simulation struct {
	t       *testing.T
	broker  *testutil.Cluster
	options marshal.RunOptions
	poison  map[int]bool

	mu       sync.Mutex
	accepted map[int]bool
	letters  map[int]bool
}

func simulate(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(random.Int64N(int64(most-least)))
	}
	s := &simulation{t: t, poison: map[int]bool{}, accepted: map[int]bool{}, letters: map[int]bool{}}
	s.broker = testutil.NewCluster(t, testutil.WithNetwork(new(kfake.VirtualNetwork)), testutil.WithTopic("orders", simPartitions))
	s.options = marshal.RunOptions{Concurrency: 1 << random.IntN(7), MaxAttempts: 3 + random.IntN(3), MaxOutage: time.Hour, OnDeadLetter: s.deadLetter}

	const backlog = 200
	for range random.IntN(4) {
		s.poison[random.IntN(backlog)] = true
	}
	produced := 0
	produce := func(n int) {
		for end := produced + n; produced < end; produced++ {
			key := produced % simKeys
			_, err := s.broker.Produce("orders", int32(key%simPartitions), testutil.Message{Key: fmt.Append(nil, key), Value: fmt.Append(nil, produced)})
			require.NoError(t, err)
		}
	}
	produce(backlog)

	pods := make([]*pod, 1+random.IntN(2))
	for i := range pods {
		pods[i] = &pod{
			sim: s, latency: between(time.Millisecond, 200*time.Millisecond), restart: between(10*time.Millisecond, 20*time.Second),
			idleTimeout: between(time.Millisecond, 2*time.Second), portForwarded: random.IntN(2) == 0, survives: random.IntN(4) == 0,
		}
		pods[i].startService()
		pods[i].startForwarder()
		defer pods[i].stop()
	}

	for range 6 {
		time.Sleep(between(time.Millisecond, 3*time.Second))
		produce(20)
		switch p := pods[random.IntN(len(pods))]; random.IntN(4) {
		case 0:
			p.crash()
		case 1:
			p.stopForwarder()
			p.startForwarder()
		default:
			statuses := []int{302, 401, 404, 429, 500, 502, 503}
			p.refuse(statuses[random.IntN(len(statuses))], between(time.Second, time.Minute))
		}
	}

	// A crashing message is counted only while others are answered, so the traffic goes on.
	finished := func(n int) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		for i := range n {
			if !s.accepted[i] && !s.letters[i] {
				return false
			}
		}
		return true
	}
	for all, began := produced, time.Now(); !finished(all); time.Sleep(5 * time.Second) {
		require.Less(t, time.Since(began), 30*time.Minute, "messages are still unfinished")
		produce(5)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	assert.Equal(t, s.poison, s.letters)
}

func (s *simulation) deadLetter(_ context.Context, m *marshal.Message, cause error) error {
	n, _ := strconv.Atoi(string(m.Value))
	assert.True(s.t, s.poison[n], "message %d is good, but became a dead letter: %v", n, cause)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.letters[n] = true
	return nil
}

func (s *simulation) accept(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := n - simKeys
	assert.True(s.t, previous < 0 || s.accepted[previous] || s.letters[previous], "message %d is ahead of its key", n)
	s.accepted[n] = true
}

// pod is a service with its forwarder.
type pod struct {
	sim                           *simulation
	latency, restart, idleTimeout time.Duration
	portForwarded                 bool // while the service is down, connections are accepted and closed
	survives                      bool // a bad message only breaks its own connection
	stopForwarder                 func()

	mu          sync.Mutex
	server      *http.Server // nil while it is down
	listener    *pipeListener
	stopped     bool
	status      int
	statusUntil time.Time
}

func (p *pod) startService() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.stopped {
		p.server, p.listener = &http.Server{Handler: p, IdleTimeout: p.idleTimeout, ErrorLog: quietLog}, newPipeListener()
		go p.server.Serve(p.listener)
	}
}

func (p *pod) crash() {
	p.mu.Lock()
	server := p.server
	p.server = nil
	p.mu.Unlock()
	if server != nil {
		server.Close()
		time.AfterFunc(p.restart, p.startService)
	}
}

func (p *pod) refuse(status int, d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.status, p.statusUntil = status, time.Now().Add(d)
}

func (p *pod) stop() {
	p.stopForwarder()
	p.mu.Lock()
	p.stopped = true
	p.mu.Unlock()
	p.crash()
	time.Sleep(p.latency) // for the handlers that are left
}

func (p *pod) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	p.mu.Lock()
	listener := p.listener
	p.mu.Unlock()
	conn, err := listener.dial(ctx, network, addr)
	if err != nil && p.portForwarded {
		client, server := net.Pipe()
		go func() {
			_ = server.SetReadDeadline(time.Now().Add(time.Millisecond))
			_, _ = io.Copy(io.Discard, server)
			server.Close()
		}()
		return client, nil
	}
	return conn, err
}

func (p *pod) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	n, _ := strconv.Atoi(string(body))
	time.Sleep(p.latency * time.Duration(1+n%7) / 7)
	p.mu.Lock()
	status, until := p.status, p.statusUntil
	p.mu.Unlock()
	switch {
	case r.Context().Err() != nil: // its process has died
	case time.Now().Before(until):
		w.WriteHeader(status)
	case p.sim.poison[n]:
		if !p.survives {
			p.crash()
		}
		panic(http.ErrAbortHandler)
	default:
		p.sim.accept(n)
	}
}

func (p *pod) startForwarder() {
	s, t := p.sim, p.sim.t
	log := logrus.New()
	log.Out = io.Discard
	m, err := marshal.NewMarshaler(fmt.Sprintf("%p", p), "billing", s.broker.Addrs(), marshal.WithSaramaConfig(s.broker.Config("forward")), marshal.WithLogger(log))
	require.NoError(t, err)
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{DrainTimeout: patience + time.Second})
	require.NoError(t, err)
	f := forwarderTo(t, "http://service", func(c *Config) {
		c.dial, c.OutputTopic, c.MaxAttempts, c.Concurrency = p.dial, "", s.options.MaxAttempts, s.options.Concurrency
	})
	ctx, cancel := context.WithCancel(t.Context())
	f.stopping = ctx
	returned := make(chan error, 1)
	go func() { returned <- c.Run(ctx, f.Handle, s.options) }()
	p.stopForwarder = func() {
		cancel()
		assert.NoError(t, <-returned)
		m.Terminate()
		f.Close()
	}
}
