package diagnose

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestBacklogsAreSharedOnlyIfOneRemedyFits(t *testing.T) {
	type backlog struct {
		partitions int
		limit      Case
	}
	two, third := []lease.Key{first, second}, []lease.Key{{Topic: "orders", Partition: 2}}
	other := []lease.Key{{Topic: "other"}, {Topic: "other", Partition: 1}}
	greedy := func(topic string) lease.Interest {
		return lease.Interest{Greedy: true, Topics: []lease.TopicInterest{{Topic: topic, Partitions: 2}}}
	}
	for name, c := range map[string]struct {
		a, b         lease.Interest
		aOwns, bOwns []lease.Key // in the order of their lag, the lowest first
		want         []backlog
	}{
		"an owner of one partition":    {aOwns: two, bOwns: third, want: []backlog{{3, Plain}}},
		"only owners of one partition": {aOwns: two[:1], bOwns: third, want: []backlog{{2, OnlyPartition}}},
		"a greedy owner":               {aOwns: two, b: greedy("other"), bOwns: other, want: []backlog{{2, Plain}, {2, GreedyPeers}}},
		"forwarders":                   {a: asForwarder, aOwns: two, b: asForwarder, bOwns: third, want: []backlog{{3, Plain}}},
		"a forwarder and a worker":     {a: asForwarder, aOwns: two, bOwns: third, want: []backlog{{2, Plain}, {1, OnlyPartition}}},
	} {
		s := newBuilder()
		s.Join("a", c.a, c.aOwns...)
		s.Join("b", c.b, c.bOwns...)
		var partitions []Partition
		for i, k := range slices.Concat(c.aOwns, c.bOwns) {
			partitions = append(partitions, Partition{Key: k, End: int64(100 + i), Late: true, NewOwner: i == 0})
		}
		var got []backlog
		found := s.group().All(partitions, nil)
		for _, f := range found {
			got = append(got, backlog{f.Backlog.Partitions, f.Backlog.Limit})
		}
		assert.Len(t, got, len(partitions), name)
		assert.Equal(t, c.want, slices.Compact(got), name)
		assert.Equal(t, partitions[c.want[0].partitions-1], *found[0].Backlog.Highest, name)
		assert.Equal(t, partitions[0], *found[0].Backlog.NewOwner, name)
	}
}

func TestLatePartitionIsJudgedByItsOffsetsIfTheOwnerReportsNoCause(t *testing.T) {
	for _, c := range []struct {
		age, unchanged time.Duration
		want           []verdict
	}{
		{16 * time.Second, 16 * time.Second, only(Info, Stalled, Plain, 0)},
		{53 * time.Second, 54 * time.Second, only(Info, Stalled, Plain, 0)},
		{53 * time.Second, time.Second, only(Warning, Behind, Plain, 0)},
		{time.Hour, 30 * time.Second, only(Warning, Behind, Plain, 0)},
		{time.Hour, time.Hour, only(Error, Stuck, Plain, 0)},
	} {
		s := newBuilder()
		s.Heartbeat(s.Owner(), 50)
		found := s.group().One(Partition{Key: first, End: 60, Late: true, Age: c.age, Unchanged: c.unchanged}, "a", nil)
		assert.Equal(t, c.want, verdicts(found), "%+v", c)
	}
}

func TestEveryLatePartitionHasAFinding(t *testing.T) {
	times := []time.Duration{0, time.Second, Patience, 30 * time.Second, 74 * time.Second, 75 * time.Second, 24 * time.Hour}
	for _, inFlight := range []int64{0, 1, 1000} {
		s := newBuilder()
		s.Heartbeat(s.Owner(), inFlight)
		for _, unchanged := range times {
			for _, age := range append([]time.Duration{-1}, times[2:]...) {
				p := Partition{Key: first, End: 60, Late: true, Age: age, Unchanged: unchanged}
				assert.Len(t, s.group().One(p, "a", nil), 1, "%d in flight, %+v", inFlight, p)
			}
		}
	}
}

func TestForwarderAtAnOpenTransactionGetsANoticeUnlessTheTimestampsAreOld(t *testing.T) {
	s := newBuilder()
	s.Join("a", asForwarder, first, second)
	p := Partition{Key: first, Next: 5, End: 60, Late: true, Age: 20 * time.Second, Unchanged: time.Second, Open: true, OpenFrom: 5}
	assert.Equal(t, only(Info, Stalled, Plain, 0), verdicts(s.group().One(p, "a", nil)))
	p.Age = 24 * time.Hour
	assert.Empty(t, s.group().One(p, "a", nil))
	p.Unchanged = Patience
	assert.Equal(t, only(Error, Stuck, Plain, 0), verdicts(s.group().One(p, "a", nil)))
}

func TestMessageThatHasJustArrivedIsNotStalledWhateverItsTimestamp(t *testing.T) {
	s := newBuilder()
	s.Heartbeat(s.Owner(), 2)
	for justArrived, want := range map[bool]Code{true: Behind, false: Stalled} {
		p := Partition{Key: first, End: 2, Late: true, JustArrived: justArrived, Age: time.Minute, Unchanged: 20 * time.Second}
		assert.Equal(t, only(Info, want, Plain, 0), verdicts(s.group().One(p, "a", nil)))
	}
}
