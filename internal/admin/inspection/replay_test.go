package inspection

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestSeekCountsAsAChangeUnlessThePartitionIsKnownToBeAtItsOffset(t *testing.T) {
	r, key := newReplay(history.Base{World: lease.NewWorld(lease.TopicID{})}), lease.Key{Topic: "t"}
	var n int64
	write := func(rec lease.Record) {
		n++
		rec.Instance, rec.Seq, rec.Offset, rec.Timestamp = lease.InstanceID{1}, uint64(n), n, n
		r.apply(&rec, nil, nil)
	}
	write(lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "a"}})
	for i, c := range []struct {
		partition int32
		next      int64
		changes   bool
	}{
		{0, 0, true}, // as after a snapshot, the replay has seen no offset of the partition
		{0, 0, false},
		{lease.WholeTopic, 5, true},
		{0, 7, true},
		{lease.WholeTopic, 5, true},
	} {
		seek := lease.Directive{Kind: lease.Seek, Key: lease.Key{Topic: key.Topic, Partition: c.partition}, Next: c.next, Epoch: lease.NoEpoch}
		write(lease.Record{Kind: lease.KindDirective, Directive: seek})
		assert.Equal(t, c.changes, r.unchangedSince(key).UnixMilli() == n, "seek %d", i)
	}
}

func TestMessageHasJustArrivedIfARecentQuerySawAnEndBeforeIt(t *testing.T) {
	m := memo{ends: map[lease.Key][]sighting{}}
	for _, c := range []struct {
		second, next, end int64
		want              bool
	}{
		{0, 4, 5, false}, // the first query cannot know
		{1, 5, 5, false},
		{30, 5, 5, false},
		{32, 5, 6, true},
		{44, 5, 9, true},
		{45, 5, 9, false},
		{46, 6, 9, true},
		{47, 6, 9, false},
	} {
		p := diagnose.Partition{Next: c.next, End: c.end}
		m.noteEnd(&p, c.second*1000)
		assert.Equal(t, c.want, p.JustArrived, "%+v", c)
	}
	assert.Len(t, m.ends[lease.Key{}], 1)
}
