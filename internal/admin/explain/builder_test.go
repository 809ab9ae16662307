package explain

import (
	"cmp"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
)

var (
	first  = lease.Key{Topic: "orders", Partition: 0} // the partition that is diagnosed
	second = lease.Key{Topic: "orders", Partition: 1}
	whole  = lease.Key{Topic: "orders", Partition: lease.WholeTopic}

	asForwarder = lease.Interest{Options: lease.Forwarder}
)

// groupBuilder builds the state of a group from coordination records.
type groupBuilder struct {
	diagnose.Partition
	w   *lease.World
	ext extension.State
	now time.Time
}

func newBuilder() *groupBuilder {
	return &groupBuilder{Partition: diagnose.Partition{Key: first, Next: 5, End: 100}, w: lease.NewWorld(lease.TopicID{}), now: time.Unix(1e9, 0)}
}

func (s *groupBuilder) write(id lease.InstanceID, r lease.Record) {
	r.Offset, r.Timestamp, r.Version, r.Instance = s.w.Last()+1, s.now.UnixMilli(), lease.WireVersion, id
	r.Seq = cmp.Or(r.Seq, uint64(r.Offset)+1)
	s.ext.Apply(s.w, &r, s.w.Apply(&r, nil))
}

func (s *groupBuilder) join(client string, interest lease.Interest, keys ...lease.Key) lease.InstanceID {
	if interest.Topics == nil {
		interest.Topics = []lease.TopicInterest{{Topic: "orders", Partitions: 2}}
	}
	id := lease.InstanceID{byte(s.w.Last() + 2)}
	s.write(id, lease.Record{Kind: lease.KindJoin, Seq: 1, Join: lease.Join{
		Client: client, Host: "host", TTL: 10 * time.Second, MaxVersion: extension.Level, Interests: []lease.Interest{interest},
	}})
	s.write(id, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	return id
}

func (s *groupBuilder) owner() lease.InstanceID { return s.join("a", lease.Interest{}, first, second) }

func (s *groupBuilder) heartbeat(id lease.InstanceID, inFlight int64) {
	s.write(id, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Load: lease.Load{InFlight: inFlight}}})
}

func (s *groupBuilder) wait(seconds time.Duration) { s.now = s.now.Add(seconds * time.Second) }

// direct writes a directive as the owner of the first partition.
func (s *groupBuilder) direct(d lease.Directive) {
	_, l, _ := s.w.Owner(first.Topic, first.Partition)
	s.write(l.Instance, lease.Record{Kind: lease.KindDirective, Directive: d})
}

// publish writes a member's report. A condition is of the first partition unless it names another.
func (s *groupBuilder) publish(id lease.InstanceID, conditions ...extension.Condition) {
	seen, conditions := map[lease.Key]bool{}, slices.Clone(conditions)
	for i := range conditions {
		if c := &conditions[i]; !c.IsRemark() {
			c.Key = cmp.Or(c.Key, first)
			_, l, _ := s.w.Owner(c.Key.Topic, c.Key.Partition)
			c.Epoch, c.Offset, c.Since, c.Further = l.Epoch, cmp.Or(c.Offset, int64(7+i)), s.now.Add(-time.Minute).UnixMilli(), seen[c.Key]
			seen[c.Key] = true
		}
	}
	d, _ := new(extension.ConditionPublisher).Next(&s.ext, id, extension.NewConditionReport(conditions), time.Hour)
	s.write(id, lease.Record{Kind: lease.KindDirective, Directive: d})
}

// crash lets an owner of the first partition be evicted, after the given report on its handlers.
func (s *groupBuilder) crash(reports ...extension.CrashReport) {
	victim := s.join("victim", lease.Interest{}, first)
	for _, r := range reports {
		held, _ := s.w.Lease(first)
		r.Epoch = held.Epoch
		s.direct(extension.CrashDirectives(first.Topic, lease.TopicID{}, []extension.CrashReport{r})[0])
	}
	witness := s.join("witness", lease.Interest{})
	s.write(witness, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: victim, Renewed: s.w.Instance(victim).Renewed}}}})
	s.write(witness, lease.Record{Kind: lease.KindLeave})
}

func (s *groupBuilder) pause(k lease.Key) {
	s.direct(extension.Control{Kind: extension.Pause, Key: k, By: "ops", Reason: "outage"}.Directive())
}

func (s *groupBuilder) drain() {
	s.direct(extension.Control{Kind: extension.Drain, Client: "a", By: "ops"}.Directive())
}

func subscription(topic string, partitions int32) lease.Interest {
	return lease.Interest{Topics: []lease.TopicInterest{{Topic: topic, Partitions: partitions}}}
}

func (s *groupBuilder) group() *diagnose.Group {
	return diagnose.NewGroup(s.w, &s.ext, new(policy.Planner).PlanWith(s.w, &s.ext), s.now)
}
