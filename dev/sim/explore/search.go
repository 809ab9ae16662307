package explore

import (
	"fmt"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// space holds the interned nodes, records and process states of one Config's search.
type space struct {
	cfg            *Config
	step           [maxProcs]time.Duration // how far each process's clock advances in one time step
	maxAge         uint8
	horizon        time.Duration
	grain          time.Duration // the precision to which round trips are rounded
	conflicts      [maxKeys]mask
	nodes          []*node
	recs           []record
	recIndex       map[string]int32
	procStates     []*procState
	procStateIndex map[[16]byte]int32
	calls          map[call]outcome
	buf            []byte
	setUpDepth     int32  // the number of records at the end of the set-up
	afterSetUp     bool   // the set-up has ended, so the Config's bounds apply
	full           bool   // more records were in flight than a state can hold
	violation      string // a violation that was found while a process ran
	noInterning    bool   // share and cache no process states; for Replay, and to test interning
}

func newSpace(cfg *Config) *space {
	sp := &space{cfg: cfg, maxAge: cfg.maxAge(), horizon: cfg.horizon(), grain: cfg.Quantum, recIndex: map[string]int32{},
		procStateIndex: map[[16]byte]int32{}, calls: map[call]outcome{}}
	for p := range cfg.Procs {
		sp.step[p] = cfg.Procs[p].step(cfg.Quantum)
	}
	for i, a := range cfg.Keys {
		for j, b := range cfg.Keys {
			if cfg.exclusive(a, b) {
				sp.conflicts[i] |= 1 << j
			}
		}
	}
	sp.addRoot()
	return sp
}

// Result is the outcome of a search.
type Result struct {
	Config      string
	States      int // the number of distinct states
	Transitions int
	Depth       int            // the depth of the last state that was found
	Nodes       int            // the number of distinct contents of the coordination topic
	ProcStates  int            // the number of distinct process states
	Events      map[string]int // how often each event occurred, counted once for each distinct content of the coordination topic
	Delivering  [maxProcs]int  // for each process, the number of states in which it may deliver
	Complete    bool
	Violation   string
	Script      string // the actions that lead from the first state to the violation
	Took        time.Duration
}

// Options limits a search further than its Config does.
type Options struct {
	States int // stop after this many states, and report the search as incomplete; 0 for no limit
}

// Search explores a Config.
func Search(cfg *Config, o Options) (Result, error) {
	began := time.Now()
	if len(cfg.Authors) > 0 {
		r := Result{Config: cfg.Name, Events: map[string]int{}}
		searchAuthors(cfg, o, &r)
		r.Took = time.Since(began)
		return r, nil
	}
	sp := newSpace(cfg)
	root, err := sp.setUp()
	if err != nil {
		return Result{}, err
	}
	r := Result{Config: cfg.Name}
	t := newVisitedSet(root)
	level, next := []state{root}, []state(nil)
	first := uint32(0) // the index of level[0] in the visited set
	var buf []action
search:
	for len(level) > 0 {
		for i := range level {
			buf = sp.actions(&level[i], buf[:0])
			for _, a := range buf {
				s, ok, violation := sp.apply(level[i], a)
				r.Transitions++
				if violation != "" {
					r.Violation, r.Script = violation, sp.script(root, append(t.pathTo(first+uint32(i)), a))
					break search
				}
				if ok && t.add(&s, first+uint32(i), a) {
					next = append(next, s)
					sp.count(&s, &r)
				}
			}
			if o.States > 0 && len(t.from) >= o.States {
				break search
			}
		}
		first += uint32(len(level))
		level, next = next, level[:0]
		if len(level) > 0 {
			r.Depth++
		}
	}
	r.States, r.Nodes, r.ProcStates = len(t.from), len(sp.nodes), len(sp.procStates)
	r.Events = sp.events()
	r.Complete = r.Violation == "" && len(level) == 0 && !sp.full
	r.Took = time.Since(began)
	return r, nil
}

// count adds a new state to the counts of the processes that may deliver in it.
func (sp *space) count(s *state, r *Result) {
	for p := range sp.cfg.Procs {
		if s.procState[p] >= 0 && sp.deliverableKeys(p, s.procState[p], s.age[p]) != 0 {
			r.Delivering[p]++
		}
	}
}

// events counts the events of the records after the set-up.
func (sp *space) events() map[string]int {
	counts := map[string]int{}
	for _, n := range sp.nodes {
		if n.depth > sp.setUpDepth {
			sp.countEvents(n.events, counts)
		}
	}
	return counts
}

func (sp *space) countEvents(events []lease.Event, counts map[string]int) {
	for i := range events {
		name, ok := eventNames[events[i].Kind]
		if !ok {
			continue
		}
		if r := events[i].Reason; r != lease.NoReason {
			name += ": " + reasonNames[r]
		}
		counts[name]++
	}
}

var eventNames = map[lease.EventKind]string{
	lease.Joined: "joined", lease.Left: "left", lease.Parked: "parked", lease.Evicted: "evicted", lease.Granted: "granted",
	lease.Held: "held", lease.Refused: "refused", lease.Released: "released", lease.HandedOver: "handed over",
	lease.TakenOver: "taken over", lease.Progressed: "progressed", lease.Marked: "marked", lease.Sought: "sought",
	lease.Rebased: "rebased", lease.Announced: "announced", lease.Ignored: "ignored",
}

var reasonNames = map[lease.Reason]string{
	lease.AuthorUnknown: "unknown author", lease.AuthorEnded: "author ended", lease.AuthorParked: "author parked",
	lease.Echo: "echo", lease.NotHeld: "not held", lease.OldEpoch: "old epoch", lease.Behind: "behind",
	lease.HeldByOther: "held by another", lease.AtomicPartner: "atomic partner", lease.NotSuccessor: "no successor",
	lease.TargetUnknown: "target unknown", lease.TargetEnded: "target ended", lease.TargetSelf: "target self",
	lease.RenewedSince: "renewed since", lease.NoTakeover: "no takeover", lease.BaseNotEmpty: "base not empty",
}

// visitedSet holds the hashes of the visited states, and the state and action from which each was first reached.
type visitedSet struct {
	table [][2]uint64 // a hash table with open addressing; {0, 0} is an empty slot
	from  []uint32
	by    []action
}

func newVisitedSet(root state) *visitedSet {
	t := &visitedSet{table: make([][2]uint64, 1<<16)}
	t.add(&root, 0, action{})
	return t
}

// add adds a state, and reports whether it is new.
func (t *visitedSet) add(s *state, from uint32, by action) bool {
	h := s.hash()
	i := t.slot(h)
	if t.table[i] == h {
		return false
	}
	t.table[i] = h
	t.from, t.by = append(t.from, from), append(t.by, by)
	if 3*len(t.from) > 2*len(t.table) {
		old := t.table
		t.table = make([][2]uint64, 2*len(old))
		for _, h := range old {
			if h != ([2]uint64{}) {
				t.table[t.slot(h)] = h
			}
		}
	}
	return true
}

func (t *visitedSet) slot(h [2]uint64) int {
	i := int(h[0]) & (len(t.table) - 1)
	for t.table[i] != ([2]uint64{}) && t.table[i] != h {
		i = (i + 1) & (len(t.table) - 1)
	}
	return i
}

// pathTo returns the actions that lead to the state with index n.
func (t *visitedSet) pathTo(n uint32) []action {
	var path []action
	for ; n != 0; n = t.from[n] {
		path = append(path, t.by[n])
	}
	for i, j := 0, len(path)-1; i < j; i, j = i+1, j-1 {
		path[i], path[j] = path[j], path[i]
	}
	return path
}

// DeliverySummary formats, for each process, the number of states in which it may deliver.
func (r *Result) DeliverySummary(c *Config) string {
	var b strings.Builder
	for p := range c.Procs {
		fmt.Fprintf(&b, "%s %d ", c.Procs[p].Name, r.Delivering[p])
	}
	return strings.TrimSpace(b.String())
}
