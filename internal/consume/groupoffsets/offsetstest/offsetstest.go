// Package offsetstest has in-memory fakes of a group's coordinator and coordination topic, for the
// tests of package groupoffsets and of the packages that use its Store.
package offsetstest

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Coordinator is a groupoffsets.Client. The zero value is ready to use, and it is safe for
// concurrent use.
type Coordinator struct {
	mu      sync.Mutex
	stored  map[lease.Key]kafka.Committed
	commits []int64
	members []kafka.GroupMember
	refuses bool
	err     error
}

// ClusterID returns a constant.
func (*Coordinator) ClusterID() string { return "cluster" }

// CheckTopicID accepts every ID.
func (*Coordinator) CheckTopicID(context.Context, string, [16]byte) error { return nil }

// RequestTimeout returns a constant.
func (*Coordinator) RequestTimeout() time.Duration { return 30 * time.Second }

// CommitOffsets stores offsets. Like Kafka, it refuses them while the group has members.
func (c *Coordinator) CommitOffsets(_ context.Context, _ string, cs []kafka.Committed) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range cs {
		if cs[i].Err = c.err; len(c.members) > 0 || c.refuses {
			cs[i].Err = kafka.ErrUnknownMember
		}
		if cs[i].Err == nil {
			c.store(cs[i])
			c.commits = append(c.commits, cs[i].Offset)
		}
	}
	return c.err
}

func (c *Coordinator) store(o kafka.Committed) {
	if c.stored == nil {
		c.stored = map[lease.Key]kafka.Committed{}
	}
	c.stored[lease.Key{Topic: o.Topic, Partition: o.Partition}] = o
}

// FetchOffsets fills in the stored offsets.
func (c *Coordinator) FetchOffsets(_ context.Context, _ string, cs []kafka.Committed) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, o := range cs {
		stored, ok := c.stored[lease.Key{Topic: o.Topic, Partition: o.Partition}]
		if cs[i] = stored; !ok {
			cs[i] = kafka.Committed{Topic: o.Topic, Partition: o.Partition, Offset: -1}
		}
	}
	return c.err
}

// FetchStableOffsetsIfSupported is FetchOffsets, because the fake has no transactions.
func (c *Coordinator) FetchStableOffsetsIfSupported(ctx context.Context, group string, cs []kafka.Committed) error {
	return c.FetchOffsets(ctx, group, cs)
}

// GroupMembers returns what SetMembers was given.
func (c *Coordinator) GroupMembers(context.Context, string) ([]kafka.GroupMember, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members, nil
}

// Set stores an offset as another client would.
func (c *Coordinator) Set(o kafka.Committed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store(o)
}

// SetMembers replaces the members of the consumer group.
func (c *Coordinator) SetMembers(members ...kafka.GroupMember) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members = members
}

// RefuseCommits makes it refuse commits although the group has no members, as some brokers do.
func (c *Coordinator) RefuseCommits() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refuses = true
}

// Fail makes commits and fetches fail with err, or succeed again if it is nil.
func (c *Coordinator) Fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = err
}

// Commits returns the offsets that CommitOffsets has stored, in order.
func (c *Coordinator) Commits() []int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.commits)
}

// Group is a groupoffsets.Group with a single member, whose records are applied at once. It is safe
// for concurrent use.
type Group struct {
	mu        sync.Mutex
	world     *lease.World
	extension extension.State
	seq       uint64
}

// NewGroup returns a group whose member has joined with the given subscriptions.
func NewGroup(interests ...lease.Interest) *Group {
	g := &Group{world: lease.NewWorld(lease.TopicID{})}
	g.write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a", MaxVersion: extension.Level, Interests: interests}})
	return g
}

func (g *Group) write(r lease.Record) {
	g.seq++
	r.Instance, r.Seq, r.Offset = lease.InstanceID{1}, g.seq, g.world.Last()+1
	g.extension.Apply(g.world, &r, g.world.Apply(&r, nil))
}

// Claim claims a partition, and reports an offset with encoded finished ranges for it unless next is
// lease.NoProgress.
func (g *Group) Claim(key lease.Key, topicID lease.TopicID, next int64, finished string) {
	g.claim(key, topicID, next, finished, 0)
}

// ClaimReached claims a partition, and reports an offset for it with reached as in lease.Progress.
func (g *Group) ClaimReached(key lease.Key, topicID lease.TopicID, next int64, reached int32) {
	g.claim(key, topicID, next, "", reached)
}

func (g *Group) claim(key lease.Key, topicID lease.TopicID, next int64, finished string, reached int32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.write(lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	if next != lease.NoProgress {
		g.write(lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Topics: []lease.TopicProgress{{
			Topic: key.Topic, TopicID: topicID, Partitions: []int32{key.Partition},
			Epochs: []int64{g.world.Last()}, Next: []int64{next}, Finished: []string{finished}, Reached: []int32{reached},
		}}}})
	}
}

// Release frees a partition that was claimed.
func (g *Group) Release(key lease.Key) {
	g.mu.Lock()
	defer g.mu.Unlock()
	held, _ := g.world.Lease(key)
	g.write(lease.Record{Kind: lease.KindRelease, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: key, Epoch: held.Epoch}}}})
}

// Update calls f and applies its directives.
func (g *Group) Update(f func(*lease.World, *extension.State, bool) []lease.Directive) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, d := range f(g.world, &g.extension, true) {
		g.write(lease.Record{Kind: lease.KindDirective, Directive: d})
	}
}

// LeaseValid returns true.
func (*Group) LeaseValid() bool { return true }

// Stray returns what is recorded about another client on a partition.
func (g *Group) Stray(key lease.Key) (extension.Stray, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.extension.Stray(key.Topic, key.Partition)
}
