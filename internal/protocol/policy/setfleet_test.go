package policy

import (
	"slices"
	"testing"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// setConfig chooses the features of a random group with co-partitioned topics.
type setConfig struct {
	byLoad bool
	maxima bool
	free   bool // some partitions have no owner
}

// scatteredSets returns a group whose partitions have random owners, as they do when CoPartition comes
// into effect. The topics a, b and perhaps c are co-partitioned. Some workers also read the topic d.
func scatteredSets(t testing.TB, seed uint64, config setConfig) *fleet {
	f := newFleet(t, seed, 0, nil)
	count := 1 + f.rng.Int32N(7)
	in := topics(count, []string{"a", "b", "c"}[:2+f.rng.IntN(2)]...)
	in.Topics[1].Partitions += f.rng.Int32N(2)
	in.Options = lease.CoPartition
	if config.byLoad {
		in.Options |= lease.BalanceByLoad
	}
	lone := lease.TopicInterest{Topic: "d", Partitions: 1 + f.rng.Int32N(4)}
	for i, name := range names(2 + f.rng.IntN(5)) {
		own := in
		if i > 0 && seed%2 == 0 && f.rng.IntN(3) > 0 {
			own.Topics = append(slices.Clone(in.Topics), lone)
		}
		own.Weight = f.rng.Int32N(3)
		if config.maxima && f.rng.IntN(2) == 0 {
			own.Max = 4 + f.rng.Int32N(8)
		}
		f.join(name, extension.Level, own)
	}
	for _, topic := range append(in.Topics, lone) {
		for p := range topic.Partitions {
			w, k := f.workers[f.rng.IntN(len(f.workers))], key(topic.Topic, p)
			if f.plan().Wants(w.id, k) && (!config.free || f.rng.IntN(4) > 0) {
				f.claim(w, k)
			}
		}
	}
	if config.byLoad {
		f.publish(func(lease.Key) int64 { return 1000 << f.rng.IntN(6) })
	}
	return f
}

func (f *fleet) claim(w *worker, keys ...lease.Key) {
	f.write(w, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
}

// publish reports the message rates of the held partitions until BalanceByLoad has begun a round of
// balancing with those rates.
func (f *fleet) publish(rate func(lease.Key) int64) {
	reports := map[*worker][]extension.PartitionLoad{}
	for k := range f.w.Leases() {
		w := f.owner(k)
		reports[w] = append(reports[w], extension.PartitionLoad{Key: k, Rate: rate(k), Samples: 10})
	}
	for range 5 {
		for _, w := range f.workers {
			f.write(w, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: extension.EncodeLoad(reports[w])}})
		}
	}
}

// stepSets makes one of the claims or handovers that the assignment asks for, chosen at random. It
// returns the number of partitions that it moved, and false if the assignment asks for nothing.
func (f *fleet) stepSets() (moved int, ok bool) {
	plan := f.plan()
	withSet := func(k lease.Key, keep func(lease.Key) bool) []lease.Key {
		if plan.Set(k) == nil {
			return []lease.Key{k}
		}
		return slices.DeleteFunc(plan.Set(k), func(k lease.Key) bool { return !keep(k) })
	}
	var steps []func()
	for _, w := range f.workers {
		for _, k := range slices.Concat(plan.Planned(w.id), plan.Missing(w.id)) {
			steps = append(steps, func() { f.claim(w, withSet(k, func(k lease.Key) bool { return f.owner(k) == nil })...) })
		}
	}
	for _, m := range plan.Moves() {
		steps = append(steps, func() {
			keys := withSet(m.Key, func(k lease.Key) bool { return f.owner(k) == f.owner(m.Key) })
			slices.SortFunc(keys, lease.CompareKeys)
			f.release(m.Successor(), false, keys...)
			moved = len(keys)
		})
	}
	if len(steps) == 0 {
		return 0, false
	}
	steps[f.rng.IntN(len(steps))]()
	return moved, true
}

// settleSets carries out the assignment, and returns the number of partitions that it moved. It gives
// up and returns false after far more steps than a group of this size needs.
func (f *fleet) settleSets() (moved int, settled bool) {
	for range 300 {
		n, ok := f.stepSets()
		if !ok {
			return moved, true
		}
		moved += n
	}
	return moved, false
}
