package start

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/consume/groupoffsets/offsetstest"
	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// brokersFake extends fake with brokers. They report the ID in the live field as the ID of topic t.
type brokersFake struct {
	*fake
	live       lease.TopicID
	old        bool // the brokers do not fetch by topic ID
	lagging    bool // only the broker that is asked first knows the live ID
	reinstated atomic.Bool
}

func (f *brokersFake) Serves(_ context.Context, _ int32, _ string, id [16]byte, _ int32) (bool, error) {
	if f.old {
		return false, kafka.ErrUnsupportedVersion
	}
	return id == f.live, nil
}

func (f *brokersFake) Topics(context.Context, ...string) (map[string]kafka.Topic, error) {
	return map[string]kafka.Topic{"t": {ID: f.live}}, nil
}

func (f *brokersFake) CheckTopicID(_ context.Context, _ string, id [16]byte) error {
	if f.lagging || id != f.live {
		return kafka.ErrUnknownTopicID
	}
	return nil
}

func (f *brokersFake) Reinstate(ctx context.Context, _ []Partition) error {
	f.reinstated.Store(true)
	<-ctx.Done()
	return ctx.Err()
}

// An owner with stale metadata must not undo the work of one with current metadata. If the world state
// accepts an earlier topic ID again, it erases the offsets stored under the newer ID.
func TestRejectedTopicIDIsAcceptedAgainOnlyIfTheBrokersConfirmIt(t *testing.T) {
	other := lease.TopicID{8}
	for _, old := range []bool{false, true} {
		for _, test := range []struct {
			live          lease.TopicID
			lagging, want bool
		}{{topicID, false, true}, {other, false, false}, {topicID, true, false}} {
			synctest.Test(t, func(t *testing.T) {
				f := &brokersFake{fake: &fake{group: offsetstest.NewGroup()}, live: test.live, old: old, lagging: test.lagging}
				f.group.Claim(key, topicID, 10, "")
				f.group.Release(key)
				f.group.Claim(key, other, 20, "")
				s := New(Config{Client: f, Host: f, Store: f.store(), Reporter: &f.reports, RetryBackoffMin: time.Second, RetryBackoffMax: time.Second})
				go s.RunStarter(t.Context())
				go s.RunResolver(t.Context())
				s.Wake()
				time.Sleep(5 * time.Second)
				assert.Zero(t, f.outcome(), "nothing starts while the world state rejects the ID")
				assert.Equal(t, test.want, f.reinstated.Load(), "old brokers: %v, lagging: %v", old, test.lagging)
			})
		}
	}
}

func TestRecreatedTopicStartsWhileABrokerHasStaleMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &brokersFake{fake: &fake{group: offsetstest.NewGroup()}, live: topicID, lagging: true}
		f.group.Claim(key, lease.TopicID{6}, 10, "")
		s := New(Config{Client: f, Host: f, Store: f.store(), Reporter: &f.reports})
		go s.RunResolver(t.Context())
		go s.RunStarter(t.Context())
		s.Wake()
		assert.True(t, f.outcome().begun)
	})
}
