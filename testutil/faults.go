package testutil

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/problems"
)

// Effect is what a Fault does to matching requests or their responses.
type Effect uint8

// The effects of a fault. As with TCP, a connection that loses a request or a response also loses
// all later ones. The client must notice that and reconnect.
const (
	// Cut closes the connection when a request arrives, before the broker handles it. If the fault
	// has no Count, adding it also closes the connections on which a matching request is pending.
	Cut Effect = iota + 1
	// Drop discards the request and leaves the connection open.
	Drop
	// Freeze holds requests and responses until the fault is removed, then delivers them in order.
	// It simulates a broker or network that stalls and recovers.
	Freeze
	// LoseAnswers lets the broker handle the request, discards the response, and leaves the
	// connection open.
	LoseAnswers
	// CutAnswers lets the broker handle the request, then closes the connection.
	CutAnswers
	// DelayRequests delays each request, and those queued behind it, by Delay.
	DelayRequests
	// DelayAnswers delays each response, and those queued behind it, by Delay.
	DelayAnswers
)

// String returns the effect's name, such as "drop".
func (e Effect) String() string {
	names := [...]string{"none", "cut", "drop", "freeze", "lose answers", "cut answers", "delay requests", "delay answers"}
	if int(e) < len(names) {
		return names[e]
	}
	return fmt.Sprintf("effect %d", uint8(e))
}

// Reads and Writes are values for [Fault.Keys]. Reads matches Fetch requests, and Writes matches
// Produce requests.
var (
	Reads  = []kmsg.Key{kmsg.Fetch}
	Writes = []kmsg.Key{kmsg.Produce}
)

// Fault selects requests and describes what happens to them or to their responses. If several
// faults would affect the same request or the same response, the one that was added first applies.
type Fault struct {
	Client string        // a client.id, or a prefix such as "abc*"; "" and "*" match all clients
	Nodes  []int32       // broker IDs; defaults to all
	Keys   []kmsg.Key    // request types; defaults to all
	Do     Effect        // what happens to a matching request or its response
	Delay  time.Duration // for DelayRequests and DelayAnswers; 0 waits until the fault is removed
	Count  int           // how many times the fault applies; defaults to no limit
}

// Faults injects network faults between clients and the brokers of a [Cluster]. The faults do not
// affect the methods of Cluster, such as Produce.
//
// This function lets one client write but not read, until the caller removes the fault:
//
//	func dropReads(c *testutil.Cluster, clientID string) *testutil.ActiveFault {
//		return c.Faults().Add(testutil.Fault{
//			Client: clientID,
//			Keys:   testutil.Reads,
//			Do:     testutil.Drop,
//		})
//	}
type Faults struct {
	base   func(network, addr string) (net.Listener, error)
	server *tls.Config

	mu      sync.Mutex
	active  []*ActiveFault
	onFetch []*onFetch
	conns   map[*faultConn]struct{}
	next    int32 // the node whose listener is opened next, or -1 if unknown
	opened  int32
}

// ActiveFault is a [Fault] that [Faults.Add] has activated.
type ActiveFault struct {
	f       *Faults
	fault   Fault
	removed chan struct{}

	hits    int           // guarded by f.mu, as are the fields below
	changed chan struct{} // closed and replaced at each hit
	gone    bool
}

func newFaults(base func(string, string) (net.Listener, error), server *tls.Config) *Faults {
	return &Faults{base: base, server: server, conns: make(map[*faultConn]struct{}), next: -1}
}

// Add activates a fault.
func (f *Faults) Add(fault Fault) *ActiveFault {
	problems.WarnOfTinyDurations("Fault", fault, warn)
	a := &ActiveFault{f: f, fault: fault, removed: make(chan struct{}), changed: make(chan struct{})}
	var cut []*faultConn
	f.mu.Lock()
	f.active = append(f.active, a)
	if fault.Do == Cut && fault.Count == 0 {
		for c := range f.conns {
			if c.hasPending(&a.fault) {
				cut = append(cut, c)
			}
		}
	}
	f.mu.Unlock()
	for _, c := range cut {
		c.Close()
	}
	return a
}

// warn uses package log, because neither a Cluster nor Judge has a logger.
func warn(text string) { log.Print("testutil: warning: " + text) }

// Clear removes every fault.
func (f *Faults) Clear() {
	f.mu.Lock()
	active := slices.Clone(f.active)
	f.mu.Unlock()
	for _, a := range active {
		a.Remove()
	}
}

// Kill closes a client's current connections and returns how many it closed. client is a client.id,
// a prefix such as "abc*", or "*" for all clients. The client can reconnect.
func (f *Faults) Kill(client string) int {
	return f.closeIf(func(c *faultConn) bool {
		id := c.clientID()
		return id != ownClientID && matchClient(client, id)
	})
}

func (f *Faults) closeNode(node int32) { f.closeIf(func(c *faultConn) bool { return c.node == node }) }

func (f *Faults) closeAll() { f.closeIf(func(*faultConn) bool { return true }) }

func (f *Faults) closeIf(match func(*faultConn) bool) int {
	var hit []*faultConn
	f.mu.Lock()
	for c := range f.conns {
		if match(c) {
			hit = append(hit, c)
		}
	}
	f.mu.Unlock()
	for _, c := range hit {
		c.Close()
	}
	return len(hit)
}

// Remove deactivates the fault and delivers the requests and responses that it was holding. A
// connection that has lost data stays broken.
func (a *ActiveFault) Remove() {
	a.mustBeReal()
	a.f.mu.Lock()
	defer a.f.mu.Unlock()
	if a.gone {
		return
	}
	a.gone = true
	close(a.removed)
	a.f.active = slices.DeleteFunc(a.f.active, func(o *ActiveFault) bool { return o == a })
}

// Hits returns how many requests or responses the fault has affected. Freeze counts both.
func (a *ActiveFault) Hits() int {
	a.mustBeReal()
	a.f.mu.Lock()
	defer a.f.mu.Unlock()
	return a.hits
}

// Wait blocks until [ActiveFault.Hits] reaches n. It returns an error if ctx is done first.
func (a *ActiveFault) Wait(ctx context.Context, n int) error {
	a.mustBeReal()
	for {
		a.f.mu.Lock()
		hits, changed := a.hits, a.changed
		a.f.mu.Unlock()
		if hits >= n {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("fault %v applied %d times, want %d: %w", a.fault.Do, hits, n, ctx.Err())
		}
	}
}

// hitFault returns the first active fault that applies to a request or to its response, and counts the
// hit. It returns nil if there is none.
func (f *Faults) hitFault(node int32, r request, isResponse bool) *ActiveFault {
	if r.client == ownClientID {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range f.active {
		if !a.fault.Do.appliesTo(isResponse) || !a.fault.matches(node, r) {
			continue
		}
		if a.fault.Count > 0 && a.hits >= a.fault.Count {
			continue
		}
		a.hits++
		close(a.changed)
		a.changed = make(chan struct{})
		return a
	}
	return nil
}

// appliesTo reports whether the effect applies to responses, if isResponse is set, or else to requests.
func (e Effect) appliesTo(isResponse bool) bool {
	switch e {
	case Cut, Drop, DelayRequests:
		return !isResponse
	case LoseAnswers, CutAnswers, DelayAnswers:
		return isResponse
	default:
		return e == Freeze
	}
}

func (f *Fault) matches(node int32, r request) bool {
	return matchClient(f.Client, r.client) &&
		(len(f.Nodes) == 0 || slices.Contains(f.Nodes, node)) &&
		(len(f.Keys) == 0 || slices.Contains(f.Keys, kmsg.Key(r.key)))
}

func matchClient(pattern, client string) bool {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(client, prefix)
	}
	return pattern == "" || pattern == client
}

// listen opens a broker's port for kfake, which opens them in the order of the node IDs.
func (f *Faults) listen(network, addr string) (net.Listener, error) {
	l, err := f.base(network, addr)
	if err != nil {
		return nil, err
	}
	if f.server != nil {
		l = tls.NewListener(l, f.server)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	node := f.opened
	if f.next >= 0 {
		node, f.next = f.next, -1
	} else {
		f.opened++
	}
	return &faultListener{Listener: l, f: f, node: node}, nil
}

// setNextNode records which broker the next call of listen is for.
func (f *Faults) setNextNode(node int32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next = node
}

type faultListener struct {
	net.Listener
	f    *Faults
	node int32
}

func (l *faultListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &faultConn{Conn: conn, f: l.f, node: l.node, closed: make(chan struct{})}
	l.f.mu.Lock()
	l.f.conns[c] = struct{}{}
	l.f.mu.Unlock()
	return c, nil
}

// errCut is the error that the broker gets from a connection that a fault closed.
var errCut = errors.New("connection cut by a fault")
