// Command probe prints, one per line, facts about the library that must not change and that apicheck
// cannot see. The compatibility tests build it against each release and the working tree.
package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

func main() {
	for _, t := range []reflect.Type{
		reflect.TypeFor[marshal.State](), reflect.TypeFor[marshal.Stats](), reflect.TypeFor[marshal.LogRecord](),
		reflect.TypeFor[marshal.GroupState](), reflect.TypeFor[marshal.GroupList](), reflect.TypeFor[marshal.Diagnosis](),
		reflect.TypeFor[marshal.History](), reflect.TypeFor[marshal.ControlResult](), reflect.TypeFor[marshal.ReaderStats](),
	} {
		printFields(t.Name(), t)
	}
	for kind := marshal.MemberJoined; !strings.HasPrefix(kind.String(), "EventKind("); kind++ {
		printEvent(kind)
	}
	for seed := range uint64(500) {
		world, members, keys := randomWorld(rand.New(rand.NewPCG(seed, 0)))
		fmt.Printf("world %d: digest %x\n", seed, world.Digest())
		fmt.Printf("world %d: snapshot %.8x\n", seed, sha256.Sum256(world.AppendBinary(nil)))
		fmt.Printf("world %d: plan %.8x\n", seed, hashPlan(policy.Compute(world), members, keys))
	}
	for level := uint8(6); level <= extension.Level; level++ { // the releases lack extension.MinLevel
		printLoadedPlans(level)
	}
}

// printFields prints the JSON tag of every exported field that is reachable from t.
func printFields(path string, t reflect.Type) {
	switch t.Kind() {
	case reflect.Slice, reflect.Pointer, reflect.Map:
		printFields(path, t.Elem())
	case reflect.Struct:
		for field := range t.Fields() {
			if field.IsExported() {
				fmt.Printf("%s.%s: json %q\n", path, field.Name, field.Tag.Get("json"))
				printFields(path+"."+field.Name, field.Type)
			}
		}
	}
}

func printEvent(kind marshal.EventKind) {
	encoded, err := json.Marshal(marshal.Event{
		Kind: kind, Group: "g", Topic: "t", Partition: 1, Offset: 2, Token: 3,
		Client: "c", Instance: "i", Err: io.EOF, Text: "text", Missed: 4,
	})
	if err != nil {
		panic(err)
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(encoded, &fields); err != nil {
		panic(err)
	}
	for name, value := range fields {
		fmt.Printf("event %d %v: %s=%s\n", int(kind), kind, name, value)
	}
}

// randomWorld returns a group with mixed subscriptions and an unbalanced assignment.
func randomWorld(r *rand.Rand) (world *lease.World, members []lease.InstanceID, keys []lease.Key) {
	whole := r.IntN(5) == 0
	var topics []lease.TopicInterest
	for i := range 1 + r.IntN(4) {
		topic := lease.TopicInterest{Topic: fmt.Sprint("topic-", i), Partitions: 1 + r.Int32N(16)}
		topics = append(topics, topic)
		if whole {
			keys = append(keys, lease.Key{Topic: topic.Topic, Partition: lease.WholeTopic})
			continue
		}
		for p := range topic.Partitions {
			keys = append(keys, lease.Key{Topic: topic.Topic, Partition: p})
		}
	}
	world = lease.NewWorld(lease.TopicID{1})
	for i := range 1 + r.IntN(7) {
		id := lease.InstanceID{byte(i + 1), byte(r.Uint32())}
		members = append(members, id)
		join := lease.Join{Client: fmt.Sprint("worker-", i), TTL: 10 * time.Second, MaxVersion: 2, Interests: []lease.Interest{{
			Topics: topics[r.IntN(len(topics)):], Whole: whole, Greedy: r.IntN(10) == 0,
			Weight: 1 + r.Int32N(3), Max: max(0, r.Int32N(24)-16),
		}}}
		var claim lease.Claim
		for _, key := range keys {
			if r.IntN(3) == 0 {
				claim.Keys = append(claim.Keys, key)
			}
		}
		for _, record := range []lease.Record{{Kind: lease.KindJoin, Seq: 1, Join: join}, {Kind: lease.KindClaim, Seq: 2, Claim: claim}} {
			record.Offset, record.Version, record.Instance = world.Last()+1, 2, id
			world.Apply(&record, nil)
		}
		if world.Instance(id) == nil {
			panic("the join was not applied")
		}
	}
	return world, members, keys
}

func hashPlan(plan *policy.Plan, members []lease.InstanceID, keys []lease.Key) []byte {
	h := sha256.New()
	for _, move := range plan.Moves() {
		fmt.Fprintln(h, move.Key.Topic, move.Key.Partition, move.From[:], move.To[:], move.Forced)
	}
	for _, id := range members {
		for _, key := range keys {
			fmt.Fprintln(h, plan.Wants(id, key))
		}
	}
	return h.Sum(nil)
}
