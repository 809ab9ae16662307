package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

// printLoadedPlans prints the assignments of groups whose members all have the given feature level.
func printLoadedPlans(level uint8) {
	for seed := range uint64(200) {
		g := newLoadedGroup(rand.New(rand.NewPCG(seed, 1)), level)
		for tick := range 20 {
			g.report()
			plan := new(policy.Planner).PlanWith(g.world, &g.extension)
			fmt.Printf("level %d, loaded group %d, tick %d: %d moves, plan %.8x\n",
				level, seed, tick, len(plan.Moves()), hashPlan(plan, g.members, g.keys))
			g.carryOut(plan.Moves())
		}
	}
}

// loadedGroup is a group that uses BalanceByLoad, CoPartition or both. Every version that has its
// feature level must compute the same assignment for it, or its members would undo each other's moves.
type loadedGroup struct {
	world     *lease.World
	extension extension.State
	members   []lease.InstanceID
	keys      []lease.Key
	seqs      map[lease.InstanceID]uint64
	rates     map[lease.Key]int64
	costs     map[lease.InstanceID]time.Duration
}

func newLoadedGroup(r *rand.Rand, level uint8) *loadedGroup {
	g := &loadedGroup{
		world: lease.NewWorld(lease.TopicID{1}), seqs: map[lease.InstanceID]uint64{},
		rates: map[lease.Key]int64{}, costs: map[lease.InstanceID]time.Duration{},
	}
	options := []lease.Options{lease.BalanceByLoad, lease.CoPartition, lease.BalanceByLoad | lease.CoPartition}[r.IntN(3)]
	var topics []lease.TopicInterest
	partitions := 2 + r.Int32N(12)
	for i := range 1 + r.IntN(3) {
		topics = append(topics, lease.TopicInterest{Topic: fmt.Sprint("topic-", i), Partitions: partitions})
		for p := range partitions {
			key := lease.Key{Topic: topics[i].Topic, Partition: p}
			g.keys, g.rates[key] = append(g.keys, key), 1_000_000/(1+r.Int64N(24))
		}
	}
	for i := range 2 + r.IntN(4) {
		id := lease.InstanceID{byte(i + 1), byte(r.Uint32())}
		g.members, g.costs[id] = append(g.members, id), []time.Duration{1, 1, 1, 3, 20}[r.IntN(5)]*time.Millisecond
		g.write(id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
			Client: fmt.Sprint("worker-", i), TTL: 10 * time.Second, MaxVersion: level,
			Interests: []lease.Interest{{Topics: topics, Weight: 1 + r.Int32N(2), Options: options}},
		}})
	}
	for _, key := range g.keys {
		g.write(g.members[r.IntN(len(g.members))], lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	}
	return g
}

func (g *loadedGroup) write(author lease.InstanceID, record lease.Record) {
	g.seqs[author]++
	record.Offset, record.Version, record.Instance, record.Seq = g.world.Last()+1, 2, author, g.seqs[author]
	g.extension.Apply(g.world, &record, g.world.Apply(&record, nil))
}

// report has every member report the load of its partitions.
func (g *loadedGroup) report() {
	for _, id := range g.members {
		var loads []extension.PartitionLoad
		for _, key := range g.keys {
			if held, _ := g.world.Lease(key); held.Instance == id {
				figure := extension.LoadFigure{Rate: g.rates[key], Cost: int64(g.costs[id]), Samples: 16}
				loads = append(loads, extension.PartitionLoad{Key: key, LoadFigure: figure})
			}
		}
		g.write(id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{LoadReport: extension.EncodeLoad(loads)}})
	}
}

func (g *loadedGroup) carryOut(moves []policy.Move) {
	for _, move := range moves {
		held, _ := g.world.Lease(move.Key)
		g.write(move.From, lease.Record{Kind: lease.KindRelease, Release: lease.Release{
			Successor: move.To, Keys: []lease.ReleasedKey{{Key: move.Key, Epoch: held.Epoch}},
		}})
	}
}
