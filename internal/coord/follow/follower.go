// Package follow keeps the world state of groups up to date with the coordination topic. It is the
// only code that applies records to a live group, and it owns the group lock. It knows no Marshaler,
// consumer or claim: it tells each group's [Listener] what was applied.
//
// Read group.go first. It has the Listener, and the code that applies a record.
//
//   - rationalizer.go polls one shard and passes each record to its [Group].
//   - replay.go replays the coordination topic: it builds a group's world state from the records
//     that are already in the shard.
//   - base.go finds the snapshot or Base record at which that replay starts, or waits for one.
//   - index.go writes the records that let a search for a base skip those of other groups.
//   - snapshot.go writes the snapshots that local members announce.
//   - recheck.go reads the history again when another member reports a different hash.
//   - move.go starts over when the client moves to another cluster.
//   - observer.go and observer_search.go discover all groups, for a process that joins none.
//
// The rules are elsewhere: package lease decides what a record does, package history decides
// where a replay may start, and package search decides what is read to find that place.
package follow

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/problems"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Config holds what a Follower needs from its cluster.
type Config struct {
	Client    *kafka.Client
	Clock     clock.Clock
	Logger    *problems.AsyncLogger // for what concerns a whole shard
	Topic     string                // the coordination topic
	TopicID   lease.TopicID
	Heartbeat time.Duration // the local members' heartbeat interval

	// NewReader returns a reader of a shard.
	NewReader func(shard int32) *coordlog.Reader
	// EnsureTopic checks the coordination topic, and creates it if it is missing and this process may.
	EnsureTopic func(context.Context) (kafka.Topic, error)
	// LatestToken returns the largest fencing token in a group's Kafka offsets, or 0 if Marshal has
	// committed none.
	LatestToken func(ctx context.Context, group string) (int64, error)
	// NewListener returns the listener of a new group. It must not take the group lock or call the
	// Follower.
	NewListener func(*Group) Listener
}

// Follower follows the shards of one coordination topic. It is safe for concurrent use.
type Follower struct {
	config Config
	ctx    context.Context
	wg     sync.WaitGroup

	unchecked atomic.Bool   // the client has moved, and EnsureTopic has not succeeded since
	checking  chan struct{} // a semaphore for that check

	mu     sync.Mutex
	moves  int // how often the client has moved
	shards map[int32]*rationalizer
}

// New returns a Follower that follows nothing yet. Its goroutines stop when ctx is done.
func New(ctx context.Context, config Config) *Follower {
	return &Follower{config: config, ctx: ctx, checking: make(chan struct{}, 1), shards: map[int32]*rationalizer{}}
}

// Acquire returns the named group, and starts to follow its shard if necessary. The group has no
// world state until EnsureLive has returned. The caller must release it.
func (f *Follower) Acquire(name string) *Group {
	shard := lease.ShardOf(name)
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.shards[shard]
	if r == nil {
		r = newRationalizer(f, shard)
		f.shards[shard] = r
		f.background(r.run)
	}
	return r.group(name)
}

// Groups returns the groups that are followed, sorted by name.
func (f *Follower) Groups() []*Group {
	f.mu.Lock()
	defer f.mu.Unlock()
	var groups []*Group
	for _, r := range f.shards {
		groups = append(groups, r.allGroups()...)
	}
	slices.SortFunc(groups, func(a, b *Group) int { return cmp.Compare(a.name, b.name) })
	return groups
}

// Wait waits until the goroutines have stopped. The caller must have cancelled the context, and
// must not call Acquire any more.
func (f *Follower) Wait() { f.wg.Wait() }
