package kafka

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
)

// While a broker is down, every caller that needs it keeps retrying, in every process of a fleet.
// Together they must not flood it with dials.
func TestDialBackoffAllowsOnlyAFewDialsPerSecond(t *testing.T) {
	gone := errors.New("connection refused")
	for _, c := range []struct {
		err  error
		most int
	}{{gone, 50}, {fmt.Errorf("%w: %w", ErrAuthentication, gone), 25}} {
		synctest.Test(t, func(t *testing.T) {
			s, dials := new(dialHistory), 0
			for range 10_000 { // ten seconds
				if err := s.backoffErr(); err == nil {
					dials++
					s.recordFailure(c.err)
					s.recordFailure(c.err) // a concurrent dial that also fails is not counted again
				} else {
					assert.Equal(t, c.err, err, "the backoff must return the error of the failed dial")
				}
				<-time.After(time.Millisecond)
			}
			assert.Less(t, dials, c.most)
			assert.Greater(t, dials, c.most/5)
			s.recordSuccess()
			assert.NoError(t, s.backoffErr())
			s.recordFailure(gone)
			<-time.After(dialBackoffMin)
			assert.NoError(t, s.backoffErr(), "a success must reset the backoff")
		})
	}
}

// Client.Serves checks whether a broker still leads a topic that stale metadata omits. It is a one-off
// request, so it ignores the dial backoff, unless the backoff is for an authentication failure.
func TestLeadershipCheckIgnoresDialBackoffUnlessAuthenticationFailed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		for _, c := range []struct {
			err     error
			allowed bool
		}{{errors.New("connection refused"), true}, {&ConnError{Op: opConnect, Err: ErrAuthentication}, false}} {
			client := dial(t, sarama.NewConfig(), b.ListenAddrs()...)
			ctx := within(t, 5*time.Second)
			topics, err := client.Topics(ctx, "t")
			require.NoError(t, err)
			leader := topics["t"].Partitions[0].Leader
			addr, _ := client.address(leader)
			s := client.historyOf(addr)
			s.until, s.err = time.Now().Add(time.Minute), c.err

			_, err = client.OpenFetch(ctx, leader, FetchSettings{MaxBytes: 1 << 20})
			require.ErrorIs(t, err, c.err, "a caller that retries must get the backoff error")
			serves, err := client.Serves(ctx, leader, "t", topics["t"].ID, 0)
			assert.Equal(t, c.allowed, serves)
			if !c.allowed {
				assert.ErrorIs(t, err, ErrAuthentication)
			}
		}
	})
}
