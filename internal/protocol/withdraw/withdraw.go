// Package withdraw decides what a forwarder subscribes to while it cannot connect to its service
// (docs/contributing/protocol.md §6). It uses only Joins, so the assignment of every release honours the result.
//
// Such a forwarder tells its group, and withdraws from each topic that another member can consume. It thereby gets
// no more partitions. It pins those that it has, and later removes the pins, which makes the assignment move them.
package withdraw

import (
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

const (
	// tellAfter spares the group two Joins for each quick restart of a service.
	tellAfter = 10 * time.Second
	// handOverAfter is how long partitions wait for the service of their owner.
	handOverAfter = time.Minute
	// settleTime lets the other forwarders notice if an outage has begun or ended for all of them.
	settleTime = 15 * time.Second

	maxPinnedSize = lease.MaxJoinSize / 4
)

// Service is what a forwarder knows of its service.
type Service struct {
	Err       error         // why it cannot connect, until the service has responded again; otherwise nil
	DownFor   time.Duration // how long that has lasted
	Connected bool          // the service has been up at least once

	// Suspects holds the partitions with a message that may have crashed the services of two forwarders. They stay
	// here, or that message could go round the group and never become a dead letter.
	Suspects []lease.Key
}

// Group is the state of a forwarder's group.
type Group struct {
	World     *lease.World
	Extension *extension.State
	Self      lease.InstanceID
}

// OthersAreDown reports whether another forwarder has told the group that it cannot connect.
func (g Group) OthersAreDown() bool {
	for in := range g.World.Instances() {
		if in.ID != g.Self && g.Extension.CannotConnect(in) {
			return true
		}
	}
	return false
}

// held returns the partitions that the forwarder owns.
func (g Group) held() (keys []lease.Key) {
	for k := range g.World.HeldBy(g.Self) {
		keys = append(keys, k)
	}
	return keys
}

// served returns those of the topics that another member can consume, sorted.
func (g Group) served(topics []string) []string {
	wanted, found := map[string]bool{}, []string(nil)
	for _, topic := range topics {
		wanted[topic] = true
	}
	for in := range g.World.Instances() {
		if in.ID == g.Self || in.Status != lease.Alive || len(wanted) == 0 || g.Extension.CannotConnect(in) {
			continue
		}
		for _, interest := range in.Interests {
			for _, t := range interest.Topics {
				if wanted[t.Topic] && !interest.Whole {
					delete(wanted, t.Topic)
					found = append(found, t.Topic)
				}
			}
		}
	}
	slices.Sort(found)
	return found
}

// Stance is what a forwarder does about its service.
type Stance int

// The stances.
const (
	Unknown     Stance = iota // it has not tried to connect yet, and subscribes to nothing
	Working                   // it can connect, or could until a moment ago
	Alone                     // it cannot connect, and no other member could take its partitions
	Waiting                   // it takes no more partitions, and keeps those that it has
	HandingOver               // it keeps only those with a suspect
)

// Consequence says for the log what the stance of a forwarder that cannot connect means for the partitions.
func (s Stance) Consequence() string {
	switch s {
	case Waiting:
		return "this forwarder takes no more partitions, and will soon hand its own over"
	case HandingOver:
		return "this forwarder leaves the partitions to the others until its service is up"
	}
	return "no other member can take over, so this forwarder's partitions wait for its service"
}

// Forwarder holds the decisions of one forwarder. The zero value is ready to use.
type Forwarder struct {
	stance      Stance
	connected   bool     // at least once
	withdrawn   []string // topics, sorted
	pinned      []lease.Key
	othersSince time.Duration // Mono when it last began Waiting or HandingOver

	inherited map[lease.Key]bool // see Inherited
}

// Stance returns the result of the last Review.
func (f *Forwarder) Stance() Stance { return f.stance }

// Review updates the stance, and reports whether the result of Apply has changed. Call it about once a second.
func (f *Forwarder) Review(s Service, topics []string, g Group, now time.Duration) (changed bool) {
	stance, withdrawn, pinned := Working, []string(nil), slices.Clone(s.Suspects)
	if s.Err != nil && (!s.Connected || s.DownFor >= tellAfter) {
		withdrawn = g.served(topics)
		if f.stance < Waiting {
			f.othersSince = now
		}
		// A suspect will probably crash the service again and again, so the other partitions do not wait for it.
		patient := s.DownFor < handOverAfter && len(s.Suspects) == 0
		switch {
		case len(withdrawn) == 0:
			stance = Alone
		case s.Connected && (patient && f.stance != HandingOver || now-f.othersSince < settleTime):
			stance = Waiting
		default:
			stance = HandingOver
		}
	}
	if stance == Waiting {
		if held := g.held(); lease.PinnedSize(held) <= maxPinnedSize {
			pinned = held
		} else {
			withdrawn = nil // it may then be given more partitions
		}
	}
	slices.SortFunc(pinned, lease.CompareKeys)
	changed = stance != f.stance || s.Connected != f.connected || !slices.Equal(withdrawn, f.withdrawn) || !slices.Equal(pinned, f.pinned)
	f.stance, f.connected, f.withdrawn, f.pinned = stance, s.Connected, withdrawn, pinned
	return changed
}

// Apply changes what the forwarder's only consumer asks for. A withdrawn topic stays among w.Interests, so that its
// partitions keep running until they have a successor.
func (f *Forwarder) Apply(w member.Wanted) member.Wanted {
	if len(w.Interests) == 0 {
		return w
	}
	w.Stalled = slices.Concat(w.Stalled, f.pinned)
	switch f.stance {
	case Unknown:
		w.Withdrawn = []int{0}
	case Alone, Waiting, HandingOver:
		all := w.Interests[0]
		subscribed, withdrawn := all, all
		subscribed.Topics, withdrawn.Topics = nil, nil
		for _, t := range all.Topics {
			if _, found := slices.BinarySearch(f.withdrawn, t.Topic); found {
				withdrawn.Topics = append(withdrawn.Topics, t)
			} else {
				subscribed.Topics = append(subscribed.Topics, t)
			}
		}
		w.Interests = []lease.Interest{subscribed, extension.CannotConnectSign(f.connected), withdrawn}
		w.Readers, w.Withdrawn = slices.Repeat(w.Readers[:1], len(w.Interests)), []int{2}
		if len(subscribed.Topics) == 0 {
			w.Withdrawn = []int{0, 2}
		}
	}
	return w
}

// Observe takes the events of newly applied records, and reports whether a Review is due at once. f may be nil.
func (f *Forwarder) Observe(events []lease.Event, g Group) (due bool) {
	if f == nil {
		return false
	}
	for i := range events {
		switch e := &events[i]; {
		case e.Instance != g.Self:
			due = due || f.stance > Working && slices.Contains(memberChanges, e.Kind)
		case e.Kind == lease.HandedOver && g.Extension.LostService(g.World.Instance(e.By)):
			if f.inherited == nil {
				f.inherited = map[lease.Key]bool{}
			}
			f.inherited[e.Key] = true
		case e.Kind == lease.HandedOver, e.Kind == lease.Granted, e.Kind == lease.TakenOver:
			delete(f.inherited, e.Key)
		}
	}
	return due
}

var memberChanges = []lease.EventKind{lease.Joined, lease.Interested, lease.Left, lease.Parked, lease.Evicted}

// Inherited reports whether a partition that the member holds has come from a forwarder that had lost its service.
// f may be nil.
func (f *Forwarder) Inherited(k lease.Key) bool { return f != nil && f.inherited[k] }
