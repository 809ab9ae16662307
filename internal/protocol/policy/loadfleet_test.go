package policy

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const reportInterval = 4 * time.Second

// fleet simulates workers that measure synthetic traffic with the real meters and follow the
// assignment, one handover at a time and in random order.
type fleet struct {
	t       testing.TB
	rng     *rand.Rand
	w       *lease.World
	ext     extension.State
	planner Planner
	now     time.Duration

	workers []*worker
	traffic []*traffic
	noise   float64 // rates and costs vary by up to this fraction
	poisson bool    // messages arrive independently, and their costs are exponential
	queued  bool    // each worker has one handler, so messages can wait; see serve
	moves   []Move  // the moves made during the last call of run
}

type worker struct {
	id       lease.InstanceID
	client   string
	seq      uint64
	level    uint8
	slowness float64
	credit   time.Duration // handler time that the worker has not used yet
	interest lease.Interest
	pinned   []lease.Key
}

type traffic struct {
	key       lease.Key
	rate, end float64
	cost      time.Duration
	noise     float64
	reading   extension.LoadReading
	meter     *extension.LoadMeter
	epoch     int64
	lease     lease.Lease // the partition's lease, cached by leaseOf
	version   uint64      // the world state's version when lease was looked up
}

// byRank returns n message rates in proportion to 1, 1/2, 1/3 and so on.
func byRank(n int) []float64 {
	rates := make([]float64, n)
	for i := range rates {
		rates[i] = 1000 / float64(i+1)
	}
	return rates
}

func loadInterest(partitions int, names ...string) lease.Interest {
	in := topics(int32(partitions), names...)
	in.Options = lease.BalanceByLoad
	return in
}

// newFleet starts workers on the topic t. Unless the seed is 0, the rates are shuffled.
func newFleet(t testing.TB, seed uint64, members int, rates []float64) *fleet {
	f := &fleet{t: t, rng: rand.New(rand.NewPCG(seed, 1)), w: lease.NewWorld(lease.TopicID{})}
	if seed != 0 {
		f.rng.Shuffle(len(rates), func(i, j int) { rates[i], rates[j] = rates[j], rates[i] })
	}
	f.addTopic("t", rates)
	for _, name := range names(members) {
		f.join(name, extension.Level, loadInterest(len(rates), "t"))
	}
	return f
}

func (f *fleet) addTopic(topic string, rates []float64) {
	for p, rate := range rates {
		f.traffic = append(f.traffic, &traffic{key: key(topic, int32(p)), rate: rate, cost: time.Millisecond})
	}
}

func (f *fleet) write(w *worker, rec lease.Record) {
	w.seq++
	rec.Offset, rec.Version, rec.Instance, rec.Seq = f.w.Last()+1, lease.WireVersion, w.id, w.seq
	f.ext.Apply(f.w, &rec, f.w.Apply(&rec, nil))
}

func (f *fleet) join(client string, level uint8, in lease.Interest) *worker {
	w := &worker{id: id(client + f.now.String()), client: client, level: level, slowness: 1, interest: in}
	f.workers = append(f.workers, w)
	f.subscribe(w)
	return w
}

func (f *fleet) subscribe(w *worker) {
	f.write(w, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
		Client: w.client, TTL: 10 * time.Second, MaxVersion: w.level, Interests: []lease.Interest{w.interest}, Pinned: w.pinned,
	}})
}

func (f *fleet) leave(w *worker, keep bool) {
	f.write(w, lease.Record{Kind: lease.KindLeave, Leave: lease.Leave{Keep: keep, Grace: time.Minute}})
	f.workers = slices.DeleteFunc(f.workers, func(o *worker) bool { return o == w })
}

func (f *fleet) plan() *Plan { return f.planner.PlanWith(f.w, &f.ext) }

func (f *fleet) owner(k lease.Key) *worker {
	_, l, _ := f.w.Owner(k.Topic, max(k.Partition, 0))
	if i := slices.IndexFunc(f.workers, func(w *worker) bool { return w.id == l.Instance }); i >= 0 {
		return f.workers[i]
	}
	return nil
}

// leaseOf returns the lease that covers a partition. Every load report needs the leases of all
// partitions, so they are cached until the world state changes.
func (f *fleet) leaseOf(p *traffic) *lease.Lease {
	if p.version != f.w.Version() {
		_, p.lease, _ = f.w.Owner(p.key.Topic, p.key.Partition)
		p.version = f.w.Version()
	}
	return &p.lease
}

func (f *fleet) release(to lease.InstanceID, unfit bool, keys ...lease.Key) {
	release := lease.Release{Successor: to, Unfit: unfit}
	for _, k := range keys {
		l, _ := f.w.Lease(k)
		release.Keys = append(release.Keys, lease.ReleasedKey{Key: k, Epoch: l.Epoch})
	}
	f.write(f.owner(keys[0]), lease.Record{Kind: lease.KindRelease, Release: release})
}

// step makes one claim or handover, and returns false if the assignment asks for none.
func (f *fleet) step() bool {
	plan := f.plan()
	for _, w := range f.workers {
		if keys := slices.Concat(plan.Parked(w.id), plan.Planned(w.id), plan.Missing(w.id)); len(keys) > 0 {
			f.write(w, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
			require.Empty(f.t, f.plan().Overflow(w.id))
			return true
		}
	}
	if len(plan.Moves()) == 0 {
		return false
	}
	m := plan.Moves()[f.rng.IntN(len(plan.Moves()))]
	var keys []lease.Key
	for _, o := range plan.MovesOf(m.From) {
		if o == m || o.Key.Partition == m.Key.Partition && f.owner(m.Key).interest.Options&lease.CoPartition != 0 {
			keys = append(keys, o.Key)
		}
	}
	f.release(m.Successor(), false, keys...)
	require.Empty(f.t, f.plan().Overflow(m.To))
	f.moves = append(f.moves, m)
	return true
}

func (f *fleet) settle() {
	for steps := 0; f.step(); steps++ {
		require.Less(f.t, steps, 1000, "the assignment does not converge")
	}
}

func (f *fleet) vary() float64 { return 1 + f.noise*(2*f.rng.Float64()-1) }

// arrivals returns a number of messages with the given mean.
func (f *fleet) arrivals(mean float64) (n float64) {
	if !f.poisson {
		return mean
	}
	for at := f.rng.ExpFloat64(); at < mean; at += f.rng.ExpFloat64() {
		n++
	}
	return n
}

// handle adds handler calls with the given mean duration in nanoseconds.
func (f *fleet) handle(c *extension.HandlerCost, calls int64, mean float64) {
	if !f.poisson {
		c.Messages += calls
		c.Time += time.Duration(float64(calls) * mean)
		c.Squares += float64(calls) * mean * mean
		return
	}
	for range calls {
		c.Add(time.Duration(mean*f.rng.ExpFloat64()), true)
	}
}

// run advances the clock by d while the workers report their load in turn. It returns the number of
// partitions that moved.
func (f *fleet) run(d time.Duration) int {
	f.moves = nil
	f.settle()
	for range d / reportInterval {
		for _, p := range f.traffic {
			p.noise = f.vary()
		}
		turn := reportInterval / time.Duration(len(f.workers))
		for _, w := range f.workers {
			f.now += turn
			for _, p := range f.traffic {
				p.end += f.arrivals(p.rate * p.noise * turn.Seconds())
			}
			f.report(w)
			f.settle()
		}
	}
	return len(f.moves)
}

func (f *fleet) report(w *worker) {
	if f.queued {
		f.serve(w)
	}
	var loads []extension.PartitionLoad
	for _, p := range f.traffic {
		l := f.leaseOf(p)
		if l.Instance != w.id || w.interest.Options == 0 {
			continue
		}
		r := &p.reading
		if calls := int64(p.end) - r.End; p.cost > 0 && !r.Paused && !f.queued {
			f.handle(&r.Cost, calls, float64(p.cost)*w.slowness*f.vary())
		}
		r.At, r.End = f.now, int64(p.end)
		if p.epoch == l.Epoch {
			loads = append(loads, extension.PartitionLoad{Key: p.key, LoadFigure: p.meter.Measure(*r)})
		} else {
			previous, _ := f.ext.Load(p.key)
			p.meter, p.epoch = extension.NewLoadMeter(*r, previous), l.Epoch
		}
	}
	f.write(w, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: f.ext.LoadReport(w.id, loads)}})
}

func (p *traffic) work() float64 {
	return p.rate * cmp.Or(p.cost, time.Millisecond).Seconds()
}

func (w *worker) factor() float64 { return w.slowness / float64(max(w.interest.Weight, 1)) }

// loads returns the true load of each worker, in ascending order.
func (f *fleet) loads() []float64 {
	loads := make([]float64, len(f.workers))
	for _, p := range f.traffic {
		w := f.owner(p.key)
		require.NotNil(f.t, w, "%v has no owner", p.key)
		loads[slices.Index(f.workers, w)] += p.work() * w.factor()
	}
	slices.Sort(loads)
	return loads
}

// requireNearOptimal proves by exhaustive search that the busiest worker's load is within 10% of the best possible.
func (f *fleet) requireNearOptimal() {
	f.t.Helper()
	limit := slices.Max(f.loads()) / 1.1
	var works, room []float64
	var spare float64
	for _, p := range f.traffic {
		works, spare = append(works, p.work()), spare-p.work()
	}
	for _, w := range f.workers {
		room, spare = append(room, limit/w.factor()), spare+limit/w.factor()
	}
	slices.Sort(works)
	var fits func(n int) bool
	fits = func(n int) bool {
		for b, before := range room {
			if n >= 0 && before >= works[n] && slices.Index(room, before) == b {
				if room[b] -= works[n]; fits(n - 1) {
					return true
				}
				room[b] = before
			}
		}
		return n < 0
	}
	require.False(f.t, spare >= 0 && fits(len(works)-1), "loads %.3f of %.3f", f.loads(), works)
}

// requireSettles checks that the fleet reaches a good assignment with few moves, and keeps it.
func (f *fleet) requireSettles(within time.Duration, most int) {
	f.t.Helper()
	require.LessOrEqual(f.t, f.run(within), most)
	for i, m := range f.moves {
		returns := func(later Move) bool { return later.Key == m.Key && later.To == m.From }
		require.False(f.t, slices.ContainsFunc(f.moves[i:], returns), "%v went back and forth: %v", m.Key, f.moves)
	}
	f.requireNearOptimal()
	require.Zero(f.t, f.run(7*time.Minute), "late moves: %v", f.moves)
}

func (f *fleet) hottest() *traffic {
	return slices.MaxFunc(f.traffic, func(a, b *traffic) int { return cmp.Compare(a.rate, b.rate) })
}
