// Package grouptest builds the state of a group from coordination records, for the tests of the diagnosis.
package grouptest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// The partitions that members subscribe to by default.
var (
	First  = lease.Key{Topic: "orders", Partition: 0}
	Second = lease.Key{Topic: "orders", Partition: 1}
)

// Builder applies coordination records to the state of a group.
type Builder struct {
	World     *lease.World
	Extension extension.State
	Now       time.Time
}

// New returns a builder of a group without members.
func New() *Builder { return &Builder{World: lease.NewWorld(lease.TopicID{}), Now: time.Unix(1e9, 0)} }

func (b *Builder) Write(id lease.InstanceID, r lease.Record) {
	r.Offset, r.Timestamp, r.Version, r.Instance = b.World.Last()+1, b.Now.UnixMilli(), lease.WireVersion, id
	r.Seq = cmp.Or(r.Seq, uint64(r.Offset)+1)
	b.Extension.Apply(b.World, &r, b.World.Apply(&r, nil))
}

// Join adds a member that claims the given partitions.
func (b *Builder) Join(client string, interest lease.Interest, keys ...lease.Key) lease.InstanceID {
	if interest.Topics == nil {
		interest.Topics = []lease.TopicInterest{{Topic: "orders", Partitions: 2}}
	}
	id := lease.InstanceID{byte(b.World.Last() + 2)}
	b.Write(id, lease.Record{Kind: lease.KindJoin, Seq: 1, Join: lease.Join{
		Client: client, Host: "host", TTL: 10 * time.Second, MaxVersion: extension.Level, Interests: []lease.Interest{interest},
	}})
	b.Write(id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	return id
}

// Owner adds the member "a", which claims both partitions.
func (b *Builder) Owner() lease.InstanceID { return b.Join("a", lease.Interest{}, First, Second) }

func (b *Builder) Heartbeat(id lease.InstanceID, inFlight int64) {
	b.Write(id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Load: lease.Load{InFlight: inFlight}}})
}

func (b *Builder) Wait(seconds time.Duration) { b.Now = b.Now.Add(seconds * time.Second) }

// Direct writes a directive as the owner of the first partition.
func (b *Builder) Direct(d lease.Directive) {
	_, l, _ := b.World.Owner(First.Topic, First.Partition)
	b.Write(l.Instance, lease.Record{Kind: lease.KindDirective, Directive: d})
}

// Publish writes a member's report. A condition is of the first partition unless it names another.
func (b *Builder) Publish(id lease.InstanceID, conditions ...extension.Condition) {
	seen, conditions := map[lease.Key]bool{}, slices.Clone(conditions)
	for i := range conditions {
		if c := &conditions[i]; !c.IsRemark() {
			c.Key = cmp.Or(c.Key, First)
			_, l, _ := b.World.Owner(c.Key.Topic, c.Key.Partition)
			c.Epoch, c.Offset, c.Since, c.Further = l.Epoch, cmp.Or(c.Offset, int64(7+i)), b.Now.Add(-time.Minute).UnixMilli(), seen[c.Key]
			seen[c.Key] = true
		}
	}
	d, _ := new(extension.ConditionPublisher).Next(&b.Extension, id, extension.NewConditionReport(conditions), time.Hour)
	b.Write(id, lease.Record{Kind: lease.KindDirective, Directive: d})
}

// Crash lets an owner of the first partition be evicted, after the given report on its handlers.
func (b *Builder) Crash(reports ...extension.CrashReport) {
	victim := b.Join("victim", lease.Interest{}, First)
	for _, r := range reports {
		held, _ := b.World.Lease(First)
		r.Epoch = held.Epoch
		b.Direct(extension.CrashDirectives(First.Topic, lease.TopicID{}, []extension.CrashReport{r})[0])
	}
	witness := b.Join("witness", lease.Interest{})
	b.Write(witness, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: victim, Renewed: b.World.Instance(victim).Renewed}}}})
	b.Write(witness, lease.Record{Kind: lease.KindLeave})
}

func (b *Builder) Pause(k lease.Key) {
	b.Direct(extension.Control{Kind: extension.Pause, Key: k, By: "ops", Reason: "outage"}.Directive())
}

func (b *Builder) Drain() {
	b.Direct(extension.Control{Kind: extension.Drain, Client: "a", By: "ops"}.Directive())
}
