package policy

import (
	"iter"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// roster lists the alive members and their subscriptions. It does not depend on leases or time, so
// a planner reuses it until a member joins, leaves, or changes its subscriptions or pins.
type roster struct {
	*layout
	members         []member
	index           map[lease.InstanceID]int32
	subscribers     []subscriber
	byKind          [][]int32 // the subscribers of each kind, in member order
	pins            map[pin]struct{}
	repeatedClients []int32 // the members that have the client ID of an older member
}

// member is an alive instance.
type member struct {
	id       lease.InstanceID
	client   string
	from, to int32           // the range of its subscribers
	previous int32           // the latest older member with its client ID, or -1
	wants    *lease.Interest // its first interest, whose address identifies the list
	pinned   *lease.Key      // its first pinned key, likewise
}

// subscriber is one interest of one member.
type subscriber struct{ member, kind int32 }

type pin struct {
	member int32
	key    lease.Key
}

// first returns the address of a list's first element, or nil. It identifies a list that is never
// modified in place.
func first[T any](list []T) *T {
	if len(list) == 0 {
		return nil
	}
	return &list[0]
}

// matches reports whether the roster is still correct for w.
func (s *roster) matches(w *lease.World) bool {
	m := 0
	for in := range w.Instances() {
		if in.Status != lease.Alive {
			continue
		}
		if m == len(s.members) || !s.members[m].matches(in) {
			return false
		}
		m++
	}
	return m == len(s.members)
}

func (m *member) matches(in *lease.Instance) bool {
	return m.id == in.ID && m.wants == first(in.Interests) && m.pinned == first(in.Pinned)
}

// newRoster builds the roster of the alive instances. It reuses the layout of old, which may be
// nil, if the subscriptions are the same.
func newRoster(instances iter.Seq[*lease.Instance], old *roster) *roster {
	s := &roster{index: make(map[lease.InstanceID]int32)}
	all := subscriptionIndex{at: map[*lease.Interest]int32{}, byFingerprint: map[fingerprint][]int32{}}
	newest := make(map[string]int32) // by client ID
	var of []int32
	for in := range instances {
		if in.Status != lease.Alive {
			continue
		}
		m, from := int32(len(s.members)), int32(len(s.subscribers))
		of = append(of, all.number(in.Interests))
		for range in.Interests {
			s.subscribers = append(s.subscribers, subscriber{member: m})
		}
		one := member{id: in.ID, client: in.Client, from: from, to: int32(len(s.subscribers)), previous: -1, wants: first(in.Interests), pinned: first(in.Pinned)}
		if o, ok := newest[in.Client]; ok {
			one.previous = o
			s.repeatedClients = append(s.repeatedClients, m)
		}
		newest[in.Client] = m
		s.members, s.index[in.ID] = append(s.members, one), m
		for _, k := range in.Pinned {
			if s.pins == nil {
				s.pins = make(map[pin]struct{})
			}
			s.pins[pin{m, k}] = struct{}{}
		}
	}
	if old != nil && old.layout.matches(all.list) {
		s.layout = old.layout
	} else {
		s.layout = newLayout(all.list)
	}
	s.byKind = make([][]int32, len(s.kinds))
	for m := range s.members {
		for u := s.members[m].from; u < s.members[m].to; u++ {
			k := s.lists[of[m]].kind + u - s.members[m].from
			s.subscribers[u].kind = k
			s.byKind[k] = append(s.byKind[k], u)
		}
	}
	return s
}

// markPossibleCrashLoops assigns nothing new to a member while an older instance with its client ID
// has been silent since it joined. The member may be that instance's restart in a crash loop.
func (r *planReader) markPossibleCrashLoops() {
	r.getsNothing = make([]bool, len(r.members))
	for _, i := range r.repeatedClients {
		first := r.w.Instance(r.members[i].id).FirstJoin
		for o := r.members[i].previous; o >= 0 && !r.getsNothing[i]; o = r.members[o].previous {
			older := r.w.Instance(r.members[o].id)
			r.getsNothing[i] = older.FirstJoin < first && older.Renewed < first
		}
	}
}

// room returns how many more keys a subscriber may take now.
func (p *Plan) room(u int32) int32 {
	most := p.kinds[p.subscribers[u].kind].max
	if most == noLimit {
		return noLimit
	}
	return max(0, most-p.held[u])
}

// rooms returns the room of every subscriber, in a slice that the caller may modify.
func (p *Plan) rooms() []int32 {
	rooms := make([]int32, len(p.subscribers))
	for u := range rooms {
		rooms[u] = p.room(int32(u))
	}
	return rooms
}

// wanting yields the subscribers of a pool.
func (s *roster) wanting(j int32) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		for _, k := range s.wanted[j] {
			for _, u := range s.byKind[k] {
				if !yield(u) {
					return
				}
			}
		}
	}
}

// subscriberIn returns member m's subscriber of pool j.
func (s *roster) subscriberIn(j, m int32) (int32, bool) {
	for u := s.members[m].from; u < s.members[m].to; u++ {
		if _, ok := slices.BinarySearch(s.kinds[s.subscribers[u].kind].pools, j); ok {
			return u, true
		}
	}
	return 0, false
}

// subscriberOf returns member m's subscriber of the pool that contains k.
func (s *roster) subscriberOf(m int32, k lease.Key) (int32, bool) {
	if j, ok := s.poolAt(k); ok {
		return s.subscriberIn(j, m)
	}
	return 0, false
}

func (s *roster) isPinned(m int32, k lease.Key) bool {
	_, ok := s.pins[pin{m, k}]
	return ok
}
