package explore

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// These limits on a Config let the explorer store each state in fixed-size arrays.
const (
	maxProcs    = 4
	maxKeys     = 4
	maxInFlight = 24
	maxTriggers = 8
)

// Config describes one exploration: its processes, its first state and its bounds.
type Config struct {
	Name, About  string
	Procs        []Proc
	Keys         []lease.Key   // the partitions and whole topics to check
	Quantum      time.Duration // the step by which time advances
	Setup        string        // the script that leads to the first state
	Records      int           // how many records may be appended after the set-up
	Written      int           // how many records each process may write after the set-up
	Copies       int           // how many records may be appended while a duplicate stays in flight
	Messages     int           // how many messages each partition has for the application
	Ranges       bool          // messages may finish out of order, and finished ranges are recorded
	Sets         bool          // the topics of Keys are co-partitioned
	Triggers     []Trigger     // external events, each of which may happen once, at any time
	Batches      bool          // a process may also read all remaining records as one batch
	Acks         bool          // authors receive acknowledgements, and so can notice that they do not read their records back
	Authors      []Author      // replaces Procs with authors that write arbitrary records; see authors.go
	SeparateLogs bool          // processes do not share a history.Log, because its handling of requests for Snapshots depends on each one's clock
}

// Proc is one process, which runs one member at a time.
type Proc struct {
	Name, Client string        // Client defaults to Name
	TTL          time.Duration // defaults to a second
	Rate         int           // the rate of its clocks, in thousandths of real time; defaults to 1000
	Wanted       member.Wanted
	Written      int  // overrides Config.Written unless it is 0; negative for no records
	Newcomer     bool // it cannot read the records from before its start, so it must wait for a snapshot or restart the group's history
}

// TriggerKind is the kind of a Trigger.
type TriggerKind uint8

// These are the external events that a Config can allow.
const (
	Start   TriggerKind = iota + 1 // the process starts
	Leave                          // Terminate(true)
	Park                           // Terminate(false)
	Abandon                        // Terminate times out
	Seek                           // a Seek to Trigger.Next
)

var triggerNames = [...]string{Start: "start", Leave: "leave", Park: "park", Abandon: "abandon", Seek: "seek"}

// Trigger is an external event at one process, such as its start or a call of Terminate. Scripts call it a "wish".
type Trigger struct {
	Proc string
	Kind TriggerKind
	Key  lease.Key
	Next int64
}

func (c *Config) proc(name string) int {
	for i := range c.Procs {
		if c.Procs[i].Name == name {
			return i
		}
	}
	return -1
}

func (p *Proc) client() string {
	if p.Client == "" {
		return p.Name
	}
	return p.Client
}

func (p *Proc) ttl() time.Duration {
	if p.TTL == 0 {
		return time.Second
	}
	return p.TTL
}

// written returns how many records a process may write after the set-up.
func (c *Config) written(proc int) int {
	if n := c.Procs[proc].Written; n != 0 {
		return max(n, 0)
	}
	return c.Written
}

// step returns how far the process's clocks advance in real time d.
func (p *Proc) step(d time.Duration) time.Duration {
	if p.Rate == 0 {
		return d
	}
	return d * time.Duration(p.Rate) / 1000
}

// horizon returns the age beyond which the search treats all past times as equal. It is longer than a
// TTL at any clock rate, and than every wait of a member that a Config does not explicitly ask for.
func (c *Config) horizon() time.Duration {
	ttl := time.Duration(0)
	for i := range c.Procs {
		ttl = max(ttl, c.Procs[i].ttl())
	}
	return ttl + ttl/2
}

// maxAge returns Config.horizon as a number of time steps. The search treats all longer times since a
// process ran as equal.
func (c *Config) maxAge() uint8 { return uint8(min(c.horizon()/c.Quantum, 250)) }
