package withdraw

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// forwarderEnv is a forwarder and the state of its group.
type forwarderEnv struct {
	Group
	Forwarder
	topics []string
	seq    map[lease.InstanceID]uint64
}

func interest(topics ...string) lease.Interest {
	i := lease.Interest{Options: lease.Forwarder}
	for _, topic := range topics {
		i.Topics = append(i.Topics, lease.TopicInterest{Topic: topic, Partitions: 2000})
	}
	return i
}

var other = lease.InstanceID{2}

// newForwarderEnv returns a forwarder that owns the given number of partitions of each topic.
func newForwarderEnv(held int32, topics ...string) *forwarderEnv {
	s := &forwarderEnv{
		Group:  Group{World: lease.NewWorld(lease.TopicID{}), Extension: new(extension.State), Self: lease.InstanceID{1}},
		topics: topics, seq: map[lease.InstanceID]uint64{},
	}
	s.join(s.Self, interest(topics...))
	var keys []lease.Key
	for _, topic := range topics {
		for p := range held {
			keys = append(keys, lease.Key{Topic: topic, Partition: p})
		}
	}
	s.write(s.Self, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: keys}})
	return s
}

func (s *forwarderEnv) write(author lease.InstanceID, r lease.Record) {
	s.seq[author]++
	r.Instance, r.Seq, r.Offset = author, s.seq[author], s.World.Last()+1
	events := s.World.Apply(&r, nil)
	s.Extension.Apply(s.World, &r, events)
	s.Observe(events, s.Group)
}

func (s *forwarderEnv) join(id lease.InstanceID, interests ...lease.Interest) {
	s.write(id, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: id.String(), MaxVersion: extension.Level, Interests: interests}})
}

// after calls Review for an outage of the service that has lasted d. It returns the topics that the
// forwarder still subscribes to, and the partitions that it pins so that balancing does not move them.
func (s *forwarderEnv) after(d time.Duration, suspects ...lease.Key) (topics []string, pins []lease.Key) {
	s.Review(Service{Err: errors.New("refused"), Connected: true, DownFor: d, Suspects: suspects}, s.topics, s.Group, d)
	w := s.Apply(member.Wanted{Interests: []lease.Interest{interest(s.topics...)}, Readers: []int{1}})
	for _, i := range w.Withdrawn {
		w.Interests[i].Topics = nil
	}
	for _, i := range w.Interests {
		for _, t := range i.Topics {
			topics = append(topics, t.Topic)
		}
	}
	return topics, w.Stalled
}

func TestForwarderWithdrawsOnlyFromTopicsThatOthersCanConsume(t *testing.T) {
	s := newForwarderEnv(1, "bills", "orders", "refunds")
	s.join(other, interest("orders"))
	s.join(lease.InstanceID{3}, interest("bills"), extension.CannotConnectSign(true))
	s.join(lease.InstanceID{4}, lease.Interest{Whole: true, Topics: interest("refunds").Topics})

	topics, pins := s.after(tellAfter - 1)
	assert.Equal(t, s.topics, topics)
	assert.Empty(t, pins)

	topics, pins = s.after(tellAfter)
	assert.Equal(t, []string{"bills", "refunds"}, topics)
	assert.Len(t, pins, 3)

	topics, pins = s.after(handOverAfter)
	assert.Equal(t, []string{"bills", "refunds"}, topics)
	assert.Empty(t, pins)

	s.write(other, lease.Record{Kind: lease.KindLeave})
	topics, _ = s.after(handOverAfter)
	assert.Equal(t, s.topics, topics)
}

// A suspect is a message that may have crashed the service. Its partition stays pinned, so that a
// handover does not reset its count of crashes.
func TestForwarderKeepsOnlyThePartitionOfASuspectMessage(t *testing.T) {
	s, suspect := newForwarderEnv(3, "orders"), lease.Key{Topic: "orders", Partition: 1}
	s.join(other, interest("orders"))
	_, pins := s.after(tellAfter, suspect)
	assert.Len(t, pins, 3)
	for _, d := range []time.Duration{tellAfter + settleTime, 24 * time.Hour} {
		_, pins = s.after(d, suspect)
		assert.Equal(t, []lease.Key{suspect}, pins)
	}
}

func TestForwarderStaysSubscribedIfItsPinnedPartitionsDoNotFitInAJoin(t *testing.T) {
	long := strings.Repeat("o", lease.MaxTopicName)
	s := newForwarderEnv(2000, long)
	s.join(other, interest(long))
	topics, pins := s.after(tellAfter)
	assert.Len(t, topics, 1)
	assert.Empty(t, pins)
	topics, _ = s.after(handOverAfter)
	assert.Empty(t, topics)
}

func TestForwarderNoticesAHandoverFromAPeerThatLostItsService(t *testing.T) {
	s, k := newForwarderEnv(0, "orders"), lease.Key{Topic: "orders"}
	release := func(from, to lease.InstanceID) {
		l, _ := s.World.Lease(k)
		s.write(from, lease.Record{Kind: lease.KindRelease, Release: lease.Release{Keys: []lease.ReleasedKey{{Key: k, Epoch: l.Epoch}}, Successor: to}})
	}
	s.join(other, extension.CannotConnectSign(true))
	s.write(other, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{k}}})
	assert.True(t, s.OthersAreDown())
	release(other, s.Self)
	assert.True(t, s.Inherited(k))

	s.join(other, interest("orders"))
	assert.False(t, s.OthersAreDown())
	release(s.Self, other)
	release(other, s.Self)
	assert.False(t, s.Inherited(k))

	release(s.Self, other)
	s.join(other, extension.CannotConnectSign(false))
	release(other, s.Self)
	assert.False(t, s.Inherited(k), "a forwarder that never connected has sent no message to its service")
}
