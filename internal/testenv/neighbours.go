package testenv

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	// neighbourTopic does not exist. With its long name, a heartbeat takes about 165 bytes of the shard,
	// like a real one, which is smaller but has a batch of its own.
	neighbourTopic      = "a-topic-that-the-neighbours-pretend-to-consume-and-whose-name-pads-their-heartbeats"
	neighbourPartitions = 1   // of each worker
	neighbourBatch      = 500 // heartbeats
)

// GroupsInShard returns n group names that start with prefix and hash to a shard.
func GroupsInShard(shard int32, prefix string, n int) (names []string) {
	for i := 0; len(names) < n; i++ {
		if name := fmt.Sprint(prefix, "-", i); lease.ShardOf(name) == shard {
			names = append(names, name)
		}
	}
	return names
}

// Neighbours generates the coordination records of busy workers in other groups, to give a shard a long
// history on the fake clock. Their histories are valid, and have a snapshot whenever one is due. Real
// workers may write to the shard meanwhile, in groups of their own. Neighbours is not safe for
// concurrent use.
//
// The audit of a record costs several times as much as generating it, so set SkipAudit for many records.
type Neighbours struct {
	broker  *Broker
	shard   int32
	began   time.Time
	workers []*neighbour
	turn    int
	batch   []generated
	events  []lease.Event

	afterSnapshots func() error // see Upgrade
}

type neighbour struct {
	group    string
	log      *history.Log // which the group's workers share
	id       lease.InstanceID
	seq      uint64
	progress lease.TopicProgress
}

// generated is a record that has no offset yet.
type generated struct {
	author *neighbour
	record lease.Record
}

// NewNeighbours creates workers that join the given new groups round-robin. The groups must be in one
// shard. It creates the coordination topic if necessary. Retention then removes nothing until the test
// calls Kfake().ApplyRetention.
func (b *Broker) NewNeighbours(workers int, groups ...string) *Neighbours {
	b.t.Helper()
	if b.Kfake().TopicInfo(Topic) == nil {
		require.NoError(b.t, b.CreateTopic(Topic, lease.Shards, map[string]string{"message.timestamp.type": "LogAppendTime"}))
	}
	n := &Neighbours{broker: b, shard: lease.ShardOf(groups[0]), began: time.Now()}
	start, end, err := b.Offsets(Topic, n.shard)
	require.NoError(b.t, err)
	topicID, tokenBase := b.Kfake().TopicInfo(Topic).TopicID, time.Now().UnixMilli()<<20
	for i := range workers {
		w := &neighbour{group: groups[i%len(groups)]}
		rand.Read(w.id[:])
		if i >= len(groups) {
			w.log = n.workers[i%len(groups)].log
		} else if w.log = history.NewLog(history.Base{World: lease.NewWorld(topicID)}); start > 0 {
			n.add(w, lease.Record{Kind: lease.KindBase, Base: lease.Base{Seen: end - 1, TokenBase: tokenBase}})
		}
		n.join(w, i/len(groups), (workers-1-i%len(groups))/len(groups)+1, tokenBase)
	}
	require.NoError(b.t, n.flush())
	return n
}

// join adds w as worker number place of a group with size workers.
func (n *Neighbours) join(w *neighbour, place, size int, tokenBase int64) {
	n.workers = append(n.workers, w)
	w.log.Own(w.id)
	n.add(w, lease.Record{Kind: lease.KindJoin, Join: lease.Join{
		Client: fmt.Sprint("worker-", place), TTL: 10 * time.Second, MaxVersion: extension.Level,
		TopicID: w.log.World().TopicID(), TokenBase: tokenBase,
		Interests: []lease.Interest{{Topics: []lease.TopicInterest{{Topic: neighbourTopic, Partitions: int32(size * neighbourPartitions)}}}},
	}})
	w.progress.Topic = neighbourTopic
	var claim lease.Claim
	for i := range neighbourPartitions {
		partition := int32(place*neighbourPartitions + i)
		claim.Keys = append(claim.Keys, lease.Key{Topic: neighbourTopic, Partition: partition})
		w.progress.Partitions = append(w.progress.Partitions, partition)
	}
	n.add(w, lease.Record{Kind: lease.KindClaim, Claim: claim})
}

// Age sleeps for span, and spreads the given number of heartbeats evenly over that time. The last ones
// are written at its end.
func (n *Neighbours) Age(span time.Duration, heartbeats int) {
	n.broker.t.Helper()
	steps := max(1, heartbeats/neighbourBatch, min(heartbeats/len(n.workers), int(span/time.Second), 1000))
	for i := range steps {
		time.Sleep(span / time.Duration(steps))
		require.NoError(n.broker.t, n.beat(heartbeats*(i+1)/steps-heartbeats*i/steps))
	}
}

// Run writes heartbeats in the background, until stop is called or the test ends.
func (n *Neighbours) Run(perSecond int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for {
			clock.Sleep(ctx, time.Second)
			if ctx.Err() != nil || !assert.NoError(n.broker.t, n.beat(perSecond)) {
				return
			}
		}
	})
	stop = func() { cancel(); running.Wait() }
	n.broker.t.Cleanup(stop)
	return stop
}

// Leave makes all workers leave their groups.
func (n *Neighbours) Leave() {
	n.broker.t.Helper()
	for _, w := range n.workers {
		n.add(w, lease.Record{Kind: lease.KindLeave})
	}
	require.NoError(n.broker.t, n.flush())
}

// beat writes heartbeats of the workers in turn, and the snapshots that are due.
func (n *Neighbours) beat(heartbeats int) error {
	asked := map[*history.Log]bool{}
	for range heartbeats {
		w := n.workers[n.turn%len(n.workers)]
		n.turn++
		progress := w.progress
		progress.Next = slices.Repeat([]int64{1<<30 + int64(n.turn)}, neighbourPartitions)
		beat := lease.Heartbeat{Topics: []lease.TopicProgress{progress}}
		beat.P, beat.Hash = w.log.Position()
		if !asked[w.log] {
			asked[w.log], beat.Announces = true, w.log.SnapshotDue(time.Since(n.began))
		}
		n.add(w, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: beat})
		if len(n.batch) >= neighbourBatch {
			if err := n.flush(); err != nil {
				return err
			}
		}
	}
	return n.flush()
}

func (n *Neighbours) add(w *neighbour, r lease.Record) {
	if r.Version = lease.WireVersion; r.Kind != lease.KindBase && r.Kind != lease.KindSnapshot {
		w.seq++
		r.Instance, r.Seq = w.id, w.seq
	}
	n.batch = append(n.batch, generated{w, r})
}

// flush writes the batch, and then the snapshots that it has announced.
func (n *Neighbours) flush() error {
	given := len(n.batch)
	for done := 0; done < len(n.batch); {
		var messages []testutil.Message
		// Stay within one record batch, so that the offsets are consecutive.
		for i, size := done, 0; i < len(n.batch) && size < 128<<10; i++ {
			value := wire.AppendRecord(make([]byte, 0, 192), &n.batch[i].record)
			messages = append(messages, testutil.Message{Key: []byte(n.batch[i].author.group), Value: value})
			size += len(value)
		}
		first, err := n.broker.Produce(Topic, n.shard, messages...)
		if err != nil {
			return err
		}
		for i, m := range messages {
			n.apply(&n.batch[done+i], first+int64(i), m.Value)
		}
		done += len(messages)
	}
	snapshots := len(n.batch) > given
	if n.batch = n.batch[:0]; snapshots && n.afterSnapshots != nil {
		return n.afterSnapshots()
	}
	return nil
}

// apply applies a written record to its group's history, as a worker does when it reads the record back.
func (n *Neighbours) apply(g *generated, offset int64, value []byte) {
	w, r := g.author, &g.record
	r.Offset, r.Timestamp = offset, time.Now().UnixMilli()
	n.events, _ = w.log.Take(r, value, n.events[:0])
	if r.Kind == lease.KindClaim {
		w.progress.Epochs = slices.Repeat([]int64{offset}, neighbourPartitions)
	}
	if r.Kind != lease.KindHeartbeat {
		w.log.SnapshotDue(time.Since(n.began)) // starts the timer after a Join or a snapshot
	}
	for _, chunk := range w.log.TakeSnapshot() {
		n.add(w, chunk)
	}
}

// MarkAppendTime marks the batches of a shard as having LogAppendTime timestamps, as a real broker
// does. Without that, a new group waits 30 s on a shard that retention has truncated.
func (b *Broker) MarkAppendTime(shard int32) {
	const maxTimestampAt = 35
	b.OnBatch(Topic, shard, func(batch []byte) []byte {
		return testutil.SetAppendTime(batch, time.UnixMilli(int64(binary.BigEndian.Uint64(batch[maxTimestampAt:]))))
	})
}

// ShardBytes returns the size of the records that a shard retains.
func (b *Broker) ShardBytes(shard int32) int64 { return b.Kfake().PartitionInfo(Topic, shard).NumBytes }
