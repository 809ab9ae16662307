// Package inspection rebuilds a group's state by replaying the coordination topic, without joining
// the group or writing anything. A replay in this package never concerns dead letters. It starts at
// a snapshot near the offset of interest, so its cost does not depend on how much older history the
// topic retains.
//
// Start with inspector.go. group.go turns a search into a replay, cache.go keeps replays up to date,
// groups.go lists the groups, and moves.go reads a group's history. log.go instead audits every record
// from the start, for KafkaCluster.Log, and usage.go looks for other programs' records before the
// topic is expanded.
package inspection

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Reasons why a group cannot be replayed.
var (
	ErrNoGroup = errors.New("the group has no records")
	ErrNoBase  = errors.New("the group's history was truncated and no snapshot is left; running members write one every ten minutes")
	ErrExpired = errors.New("retention has removed the group's history for that time")
)

// slowRead is how long a read may take before its result counts as out of date.
const slowRead = 2 * time.Second

// recentWrite is the age of a record that shows its broker to be the leader. Replacing one takes longer.
const recentWrite = 5 * time.Second

// Inspector reads groups. It keeps their replays, so that a caller that polls reads each record
// once. It is safe for concurrent use.
type Inspector struct {
	Client    *kafka.Client
	Topic     string // the coordination topic
	NewReader func(shard int32) *coordlog.Reader
	Log       func(text string) // receives the progress of long searches

	coordinatorTimedOut atomic.Pointer[time.Time] // see coordinatorRest

	mu     sync.Mutex
	caches [lease.Shards]*cache
	walks  []*walk // least recently used first
}

// Latest replays a group to the end of its shard. The replay is valid during the call of use.
func (in *Inspector) Latest(ctx context.Context, group string, use func(*Replay)) error {
	ctx = coordlog.LogProgress(ctx, in.Log)
	var r *Replay
	var slow bool
	read := func(s *shard) (err error) {
		began := time.Now()
		if r, _, err = s.latest(ctx, group); err == nil {
			r.Time, slow = s.time, time.Since(began) > slowRead && !r.doubted
		}
		return err
	}
	err := in.read(ctx, lease.ShardOf(group), read)
	if slow || in.readFromReplacedLeader(ctx, r, err) { // add what was written meanwhile
		err = in.read(ctx, lease.ShardOf(group), read)
	}
	if err == nil {
		r.lend(use)
	}
	return err
}

// readFromReplacedLeader reports whether a read must be repeated at another broker. A group that looks stopped
// or missing is worth the wait for brokers that were too slow for the check before the read.
func (in *Inspector) readFromReplacedLeader(ctx context.Context, r *Replay, err error) bool {
	quiet := errors.Is(err, ErrNoGroup) || err == nil && r.Time.Sub(time.UnixMilli(r.latest)) > recentWrite
	return quiet && !in.Client.ConfirmLeadersPromptly(ctx, in.Topic) && in.Client.CrossCheck(ctx, in.Topic)
}

// At is like Latest, but applies only the records that were written up to a time.
func (in *Inspector) At(ctx context.Context, group string, at time.Time, use func(*Replay)) error {
	ctx = coordlog.LogProgress(ctx, in.Log)
	var r *Replay
	err := in.read(ctx, lease.ShardOf(group), func(s *shard) error {
		to, err := s.offsetAt(ctx, at.Add(time.Millisecond))
		if err != nil {
			return err
		}
		var known holes
		if err := s.catchUp(ctx, func(c *cache) { known = c.holesOf(group) }); err != nil {
			return err
		}
		s.reader.ExpectHeartbeats()
		g, err := s.findBefore(ctx, group, to, known)
		if err != nil {
			return err
		}
		if r = g.replay; r == nil || g.activeAt == 0 { // the current state shows whether the group exists
			_, _, err = s.latest(ctx, group)
		}
		if err == nil && r == nil {
			return ErrExpired
		}
		return err
	})
	if err == nil {
		r.Time = at
		r.lend(use)
	}
	return err
}
