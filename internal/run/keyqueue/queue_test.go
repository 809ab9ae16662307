package keyqueue

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type state int

const (
	queued state = iota
	running
	detached
	delayed
	due
	blocked
)

// modelTask and modelPartition restate the package's rules with linear searches.
type modelTask struct {
	real  *Task[int]
	state state
	at    time.Duration
}

func (t *modelTask) started() bool { return t.state == running || t.state == detached }

type modelPartition struct {
	real                     Partition[int, int]
	tasks                    []*modelTask // oldest first
	turn                     int
	more, suspended, retried bool
}

func (p *modelPartition) workers() (n int) {
	for _, t := range p.tasks {
		if t.state == running {
			n++
		}
	}
	return n
}

// choice returns the task to start, or nil and true if the partition should ask for more tasks.
func (p *modelPartition) choice() (task *modelTask, ok bool) {
	var first, retry *modelTask
	for i, t := range p.tasks {
		sameKey := func(o *modelTask) bool { return t.real.Key != Unordered && o.real.Key == t.real.Key }
		if t.state == queued && first == nil && !slices.ContainsFunc(p.tasks[:i], sameKey) {
			first = t
		}
		if t.state == due && (retry == nil || t.at < retry.at) {
			retry = t
		}
	}
	other := first != nil || p.more
	if retry != nil && (!p.retried || !other) {
		return retry, !p.suspended
	}
	return first, other && !p.suspended
}

type model struct {
	t          *testing.T
	random     *rand.Rand
	queue      Queue[int, int]
	partitions [5]modelPartition
	now        time.Duration
	turns      int
}

func (m *model) start() {
	next := m.queue.Next()
	for i := range m.partitions {
		other := &m.partitions[i]
		_, ok := other.choice()
		require.Equal(m.t, ok, other.real.Ready())
		if ok {
			p := &m.partitions[next.Value]
			require.True(m.t, p.workers() < other.workers() || p.workers() == other.workers() && p.turn <= other.turn, "the queue chose a partition unfairly")
		}
	}
	if next == nil {
		return
	}
	p := &m.partitions[next.Value]
	want, _ := p.choice()
	got := m.queue.Start(next)
	if want == nil {
		require.Nil(m.t, got)
		p.more, p.retried = false, false
		return
	}
	require.Same(m.t, want.real, got)
	m.turns++
	p.turn, p.retried, want.state = m.turns, want.state == due, running
}

func (m *model) stop(p *modelPartition) {
	if len(p.real.Running()) == 0 {
		return
	}
	chosen := p.real.Running()[m.random.IntN(len(p.real.Running()))]
	i := slices.IndexFunc(p.tasks, func(t *modelTask) bool { return t.real == chosen })
	t := p.tasks[i]
	require.True(m.t, t.started())
	switch n := m.random.IntN(20); {
	case n == 0:
		t.state = blocked
		m.queue.Block(&p.real, chosen)
	case n < 3 && t.state == running:
		t.state = detached
		m.queue.Detach(&p.real, chosen)
	case n < 6 && len(p.tasks) == 1:
		p.real.Rekey(chosen, Key(m.random.IntN(7)*8))
	case n < 9:
		t.state, t.at = delayed, m.now+1+time.Duration(m.random.IntN(8))
		m.queue.Retry(&p.real, chosen, t.at)
	default:
		p.tasks = slices.Delete(p.tasks, i, i+1)
		m.queue.Done(&p.real, chosen)
		*chosen = Task[int]{}
	}
}

func (m *model) advance() {
	m.now += 2
	var want time.Duration
	for i := range m.partitions {
		for _, t := range m.partitions[i].tasks {
			if t.state == delayed && t.at <= m.now {
				t.state = due
			} else if t.state == delayed && (want == 0 || t.at < want) {
				want = t.at
			}
		}
	}
	got, ok := m.queue.Advance(m.now)
	require.Equal(m.t, want, got)
	require.Equal(m.t, want != 0, ok)
}

func (m *model) step() {
	p := &m.partitions[m.random.IntN(len(m.partitions))]
	switch n := m.random.IntN(100); {
	case n < 5 && len(p.real.Waiting()) > 0:
		var chosen []*Task[int]
		order := m.random.Perm(len(p.real.Waiting()))
		for _, i := range order[:min(len(order), 1<<m.random.IntN(4))] {
			chosen = append(chosen, p.real.Waiting()[i])
		}
		p.tasks = slices.DeleteFunc(p.tasks, func(t *modelTask) bool { return slices.Contains(chosen, t.real) })
		m.queue.Remove(&p.real, chosen...)
		for _, t := range chosen {
			*t = Task[int]{}
		}
	case n < 25:
		t := &Task[int]{Key: Key(m.random.IntN(7) * 8)} // keys share buckets
		p.tasks = append(p.tasks, &modelTask{real: t})
		m.queue.Add(&p.real, t)
	case n < 55:
		m.start()
	case n < 85:
		m.stop(p)
	case n < 92:
		m.advance()
	case n < 97:
		p.more, p.suspended = true, false
		m.queue.Wake(&p.real)
	case n < 99:
		p.suspended = true
		m.queue.Suspend(&p.real)
	default:
		before := len(p.tasks)
		p.tasks, p.more = slices.DeleteFunc(p.tasks, func(t *modelTask) bool { return !t.started() }), false
		require.Len(m.t, m.queue.Reset(&p.real), before-len(p.tasks))
	}
	require.Equal(m.t, len(p.tasks), p.real.Len())
	require.LessOrEqual(m.t, p.real.newest.len, len(p.tasks), "keys leak")
}

func TestQueueMatchesModel(t *testing.T) {
	for seed := range uint64(30) {
		m := &model{t: t, random: rand.New(rand.NewPCG(seed, 0))}
		for i := range m.partitions {
			m.partitions[i].real.Value = i
		}
		for range 2000 {
			m.step()
		}
	}
}

func TestBackoffDoublesWithJitterUpToItsMaximum(t *testing.T) {
	for _, c := range []struct {
		shortest, longest time.Duration
		failures          int
		from, to          time.Duration
	}{
		{100, 1000, 1, 100, 200},
		{100, 1000, 3, 400, 800},
		{100, 1000, 4, 500, 1000},
		{100, 1000, math.MaxInt, 500, 1000},
		{100, 100, 1, 100, 100},
	} {
		require.Equal(t, c.from, Backoff(c.shortest, c.longest, c.failures, 0), "%+v", c)
		require.Equal(t, c.to, Backoff(c.shortest, c.longest, c.failures, 1), "%+v", c)
	}
}
