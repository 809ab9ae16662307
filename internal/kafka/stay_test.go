package kafka

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRequestsForTheOldClusterFailAfterAClusterChange(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		c, other := k.client, otherCluster(t).ListenAddrs()[0]
		old, release := c.Bind(t.Context())
		defer release()
		producer, writer, transactor := c.NewProducer("t", 0), c.NewWriter(), c.NewTransactor("id")
		misdirect(t, k.ListenAddrs()[0], other, time.Hour)
		require.ErrorIs(t, calls[kmsg.OffsetCommit](within(t, time.Minute), c), ErrClusterChanged, "a commit that is being retried")
		require.NoError(t, retryFor(t, time.Second, func(ctx context.Context) error { return calls[kmsg.Metadata](ctx, c) }))

		for name, ctx := range map[string]context.Context{"old": old, "detached": context.WithoutCancel(old), "never bound": t.Context()} {
			_, err := c.sendTo(ctx, other, &request{msg: kmsg.NewPtrFindCoordinatorRequest(), hi: 3}) // this request has no cluster check of its own
			assert.ErrorIs(t, err, ErrClusterChanged, name)
		}
		current, release := c.Hold(t.Context())
		defer release()
		_, err := producer.Append(current, []Message{{}})
		assert.ErrorIs(t, err, ErrClusterChanged)
		assert.ErrorIs(t, transactor.Reset(current, time.Second), ErrClusterChanged)
		records := []Record{{Topic: "t"}}
		writer.Write(current, records)
		assert.ErrorIs(t, records[0].Err, ErrClusterChanged)
	})
}

func TestClusterChangeStopsWorkBeforeRunningItsCallback(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		c := k.client
		var steps []string
		c.OnMove(func(string) { steps = append(steps, "forget") })
		misdirect(t, k.ListenAddrs()[0], otherCluster(t).ListenAddrs()[0], time.Hour)
		c.OnEachCluster(within(t, time.Minute), func(ctx context.Context) {
			steps = append(steps, "start on "+c.ClusterID())
			if _, err := c.Topics(ctx, "t"); err != nil {
				time.Sleep(time.Second) // the work is slow to stop
				steps = append(steps, "stop")
			}
		})
		assert.Equal(t, []string{"start on kfake", "stop", "forget", "start on other"}, steps)
	})
}
