package once

import (
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/txn"
)

var (
	partition = lease.Key{Topic: "in"}
	topicID   = lease.TopicID{1}
	oldMember = lease.InstanceID{0xff}
)

// change is a few records that reach the coordination topic together.
type change uint8

const (
	newOwner    change = iota // the owner is evicted, and a new instance joins and claims the partition
	seek                      // a member of an older release (feature level 4) seeks to the start of the partition
	oldSnapshot               // a member of an older release announces a snapshot, which omits the offsets of the latest Seeks
)

// log is the state that a reader has derived from the coordination topic's records.
type log struct {
	world     *lease.World
	extension extension.State
	next      [3]logID // the log after each kind of change; 0 until it is needed
}

type logID uint16

// logs interns logs, so that a state can refer to one by a number.
type logs []*log

func newLogs() logs {
	first := &log{world: lease.NewWorld(lease.TopicID{})}
	first.join(oldMember, 4, nil)
	return logs{first}
}

func (ls logs) at(id logID) *log { return ls[id] }

func (ls *logs) after(id logID, c change) logID {
	from := ls.at(id)
	if from.next[c] != 0 {
		return from.next[c]
	}
	l := &log{world: from.world.Clone(), extension: from.extension.Clone()}
	switch c {
	case newOwner:
		if owner := l.world.Instance(l.claim().Instance); owner != nil {
			l.append(oldMember, lease.Record{Kind: lease.KindEvict, Evict: lease.Evict{Targets: []lease.Target{{Instance: owner.ID, Renewed: owner.Renewed}}}})
		}
		owner := lease.InstanceID{1, byte(l.world.Last())}
		l.join(owner, extension.Level, []lease.Interest{{Topics: []lease.TopicInterest{{Topic: partition.Topic, Partitions: 1}}, Options: lease.ExactlyOnce}})
		l.append(owner, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{partition}}})
	case seek:
		l.append(oldMember, lease.Record{Kind: lease.KindDirective, Directive: lease.Directive{Kind: lease.Seek, Key: partition, TopicID: topicID, Epoch: lease.NoEpoch}})
	case oldSnapshot:
		l.append(oldMember, lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}})
	}
	*ls = append(*ls, l)
	from.next[c] = logID(len(*ls) - 1)
	return from.next[c]
}

func (l *log) join(id lease.InstanceID, level uint8, interests []lease.Interest) {
	l.append(id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: id.String(), TTL: time.Second, MaxVersion: level, TokenBase: 1 << 20, Interests: interests}})
}

func (l *log) append(author lease.InstanceID, rec lease.Record) {
	rec.Offset, rec.Version, rec.Instance, rec.Seq = l.world.Last()+1, lease.WireVersion, author, 1
	if in := l.world.Instance(author); in != nil {
		rec.Seq = in.Seq + 1
	}
	l.extension.Apply(l.world, &rec, l.world.Apply(&rec, nil))
}

// claim returns the partition's lease.
func (l *log) claim() txn.Claim {
	held, _ := l.world.Lease(partition)
	return txn.Claim{Partition: partition, Instance: held.Instance, Epoch: held.Epoch}
}
