package flowtest

import (
	"cmp"
	"container/heap"
	"time"

	"github.com/kafka-marshal/marshal/marshal/internal/forward/flow"
)

// Timeout is the default of -request-timeout.
const Timeout = 30 * time.Second

// Defaults returns the default flags.
func Defaults() flow.Config {
	return flow.Config{Concurrency: 256, Timeout: Timeout, MaxAttempts: 5, MaxOutage: time.Hour}
}

// Load describes the forwarders of a service, and their messages.
type Load struct {
	Forwarders int           // 0 for one
	Apart      time.Duration // between their starts
	PerSecond  float64       // messages that arrive; 0 if all are there from the start
	Messages   int           // in all; 0 for no end
	Keys       int           // 0 if each message has its own
	Partitions int           // of each forwarder, for MaxInFlight; 0 for one
	Fixed      int           // if set, each forwarder ignores package flow's limits, and has this many requests in flight
}

// Model runs forwarders in virtual time. It is a Clock.
type Model struct {
	DeadLetters []int // their keys

	now        time.Duration
	events     events
	forwarders []*forwarder
}

type event struct {
	at time.Duration
	do func()
}

// events is a heap, by time. Model adds and removes its elements directly, which saves an allocation for each.
type events []event

func (e events) Len() int           { return len(e) }
func (e events) Less(i, j int) bool { return e[i].at < e[j].at }
func (e events) Swap(i, j int)      { e[i], e[j] = e[j], e[i] }
func (e *events) Push(any)          {}
func (e *events) Pop() any          { *e = (*e)[:len(*e)-1]; return nil }

// Now implements Clock.
func (m *Model) Now() time.Duration { return m.now }

// After implements Clock.
func (m *Model) After(d time.Duration, do func()) {
	m.events = append(m.events, event{m.now + d, do})
	heap.Push(&m.events, nil)
}

// RateLimit returns the limit that a forwarder reports at present; see flow.Controller.Rate.
func (m *Model) RateLimit(forwarder int) float64 {
	f := m.forwarders[forwarder]
	return f.flow.Rate(f.now())
}

// Play starts forwarders for a server that has m as its clock, and runs them until the given time.
func (m *Model) Play(s *Server, load Load, until time.Duration) {
	load.Forwarders = cmp.Or(load.Forwarders, 1)
	for i := range load.Forwarders {
		m.After(time.Duration(i)*(load.Apart+37*time.Millisecond), func() { startForwarder(m, s, load, i) })
	}
	for m.events[0].at < until {
		e := m.events[0]
		heap.Pop(&m.events)
		m.now = e.at
		e.do()
	}
}

// Play runs forwarders against a service in a new Model.
func Play(service Service, load Load, until time.Duration) *Server {
	m := new(Model)
	s := NewServer(service, m)
	m.Play(s, load, until)
	return s
}
