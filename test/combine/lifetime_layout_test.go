package combine

import (
	"fmt"
	"math/rand/v2"
)

// layout says how many brokers the two clusters have, and by which addresses the clients know them.
type layout struct {
	Brokers [2]int // the number of brokers in cluster A, and in cluster B
	Names   int    // the number of aliases in the bootstrap list; 0 if it lists A's brokers

	// TakeOver says that a failover also points the old brokers' host names to the other cluster.
	TakeOver bool

	places *rand.Rand // chooses the partition leaders, and the broker that each host name points to
}

// newLayout chooses a random layout. Clusters get several brokers only if the group fails over between
// them, because more brokers cost more CPU time.
func newLayout(r *rand.Rand, moves bool) layout {
	if !moves {
		return layout{Brokers: [2]int{1, 1}, Names: 1, places: r}
	}
	l := layout{Brokers: [2]int{1 + r.IntN(4), 1 + r.IntN(4)}, Names: pick(r, 0, 1+r.IntN(3)), places: r}
	l.TakeOver = l.Names == 0 || oneIn(r, 2)
	return l
}

func (l *lifetime) bootstrap() (names []string) {
	if l.Names == 0 {
		return l.mirror.A.Addrs()
	}
	for i := range l.Names {
		names = append(names, fmt.Sprint("localhost:", 9092+i))
	}
	return names
}

func (l *lifetime) placeLeaders(s *site) {
	for p := range l.Partitions {
		must(l.t, s.Kfake().MoveTopicPartition("t", p, l.places.Int32N(int32(len(s.Addrs())))))
	}
}

// moveNames points each host name that the clients know to a random broker of the destination cluster.
// That cluster's own host names point to their own brokers.
func (l *lifetime) moveNames(to, from *site) {
	names := l.bootstrap()
	if l.TakeOver {
		names = append(names, from.Addrs()...)
	}
	routes := map[string]string{}
	for _, name := range names {
		routes[name] = pick(l.places, to.Addrs()...)
	}
	for _, addr := range to.Addrs() {
		routes[addr] = addr
	}
	l.history.Printf("the names point to %s: %v", to.name, routes)
	for name, addr := range routes {
		l.mirror.Route(name, addr)
	}
}
